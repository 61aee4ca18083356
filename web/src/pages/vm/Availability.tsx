// Whether a VM is restarted when its host fails, and how soon.

import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { useCan } from "../../api/account";
import { api, result } from "../../api/client";
import type { Fields } from "../../api/edit";
import { named } from "../../api/objects";
import type { Vm } from "../../api/types";
import { Button } from "../../ui/Button";
import { closeDialog, openDialog } from "../../ui/Dialog";
import { Status } from "../../ui/display";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, Input } from "../../ui/Form";
import { Panel } from "../../ui/Page";
import { Notice } from "../../ui/states";
import type { Values } from "../../ui/values";
import { VmChecks } from "../choices";
import { isOwned, projectOf } from "../vms/facts";
import { EditButton } from "./EditButton";
import { Sentences } from "./Placement";
import { EditStartup } from "./Startup";
import { TrustLocks } from "./TrustLocks";

function EditAvailability({ vm }: { vm: Vm }): ReactNode {
  const { metadata, spec } = vm;
  const local = (spec.disks ?? [])
    .filter((disk) => disk.pool === "local" || (!disk.pool && isOwned(disk)))
    .map(({ name }) => name);
  const read = (values: Values): Fields<Vm> => ({
    spec: { ha: values.flag("ha") ? { priority: values.integer("priority"), after: values.all("after") } : undefined },
  });
  return (
    <EditDialog title={`High availability of ${metadata.name}`} object={vm} read={read}>
      <Checkbox
        name="ha"
        paths="none"
        label="Restart on another host when its own fails"
        hint="All disks have to be in shared storage."
        defaultChecked={!!spec.ha}
      />
      {local.length > 0 && (
        <Notice tone="warning">
          Only its host has {local.join(", ")}.{" "}
          <Link href={`/vms/${metadata.name}/hardware`} onClick={closeDialog}>
            Move its disks to a shared pool
          </Link>{" "}
          first.
        </Notice>
      )}
      <TrustLocks disks={spec.disks} />
      <Input
        name="priority"
        label="Priority"
        hint="0 to 100. Higher ones are restarted first."
        inputMode="numeric"
        defaultValue={spec.ha?.priority ?? 50}
      />
      <VmChecks
        name="after"
        label="Start after"
        hint="VMs that have to run first."
        project={projectOf(vm)}
        hasShortNames
        except={metadata.name}
        defaultChecked={spec.ha?.after}
      />
    </EditDialog>
  );
}

export function Availability({ vm }: { vm: Vm }): ReactNode {
  const [{ name }, { ha }] = [vm.metadata, vm.spec];
  const { data } = useQuery({
    queryKey: ["forecast", name, vm.status.phase, ha],
    queryFn: () => result(api.GET("/v1/vms/{name}/forecast", named(vm.metadata.uid))),
    meta: { kinds: ["Vm", "Host", "Pool"], costly: true },
    enabled: !!ha,
  });
  const forecast = data?.vms[0];
  const [state, verdict] = !ha
    ? ["Disabled", "Off. If its host fails, this VM stays down."]
    : forecast?.bound_s
      ? ["Fine", `If its host fails, it runs again within ${forecast.bound_s} s.`]
      : ["Warning", "On, but not protected now."];
  const storage = forecast?.storage_bound_s && `${forecast.storage_bound_s} s if its host loses only its storage`;
  const details = [forecast?.why, storage, ...(data?.notes ?? [])].filter((text) => typeof text === "string");
  const change = useCan()("update", "Vm", projectOf(vm)) && (
    <Button aria-label="Change high availability" onClick={() => openDialog(<EditAvailability vm={vm} />)}>
      Change
    </Button>
  );
  return (
    <Panel
      title="High availability"
      actions={
        <>
          <EditButton vm={vm} form={EditStartup}>
            Start order
          </EditButton>
          {change}
        </>
      }
    >
      <p className="verdict">
        <Status state={state} isIconOnly />
        {verdict}
      </p>
      {ha && <Sentences items={details} vm={name} />}
    </Panel>
  );
}
