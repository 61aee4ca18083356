import { Archive, ArchiveRestore, Copy, FolderOpen } from "lucide-react";
import { useState, type ReactNode } from "react";
import { navigate } from "wouter/use-browser-location";
import { currentProject, useCan } from "../../api/account";
import { api, result } from "../../api/client";
import { create, named } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { bytes, datedName } from "../../format";
import { useStore } from "../../store";
import { Button } from "../../ui/Button";
import { deletion } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { None, Status, Time } from "../../ui/display";
import { Checkbox, FormDialog, Input, Select } from "../../ui/Form";
import type { Actions } from "../../ui/Menu";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty, Notice } from "../../ui/states";
import { perform } from "../../ui/Toasts";
import type { Values } from "../../ui/values";
import { PoolSelect } from "../choices";
import { BackupDialog } from "../vms/dialogs";
import { projectOf } from "../vms/facts";
import { START } from "../vms/operations";
import { BandwidthField } from "./volumeForms";

type Backup = Schema["Backup"];

function Restore({
  backup: {
    metadata,
    spec: { vm_name },
    status,
  },
}: {
  backup: Backup;
}): ReactNode {
  const [isInPlace, setInPlace] = useState(false);
  const [isInstant, setInstant] = useState(false);
  const restore = async (values: Values): Promise<string> => {
    const body = {
      backup: metadata.name,
      name: values.optional("name"),
      pool: values.optional("pool"),
      ...(isInstant && { instant: true, bandwidth_mib_s: values.integer("bandwidth_mib_s") }),
    };
    const { name, uid } = (await result(api.POST("/v1/vms/{name}/restore", { ...named(vm_name), body }))).metadata;
    navigate(`/vms/${name}`);
    if (isInstant || values.flag("start")) perform(START.run(uid), `Starting ${name}`);
    return `Restored ${name}. Its disks are written ${isInstant ? "while it runs" : "when it starts"}.`;
  };
  return (
    <FormDialog title={`Restore ${metadata.name}`} submit="Restore" onSubmit={restore} isDangerous={isInPlace}>
      <Select
        name="how"
        label="Restore it"
        options={[
          ["new", "As a new VM"],
          ["in-place", `In place of ${vm_name}`],
        ]}
        onChange={({ target }) => setInPlace(target.value !== "new")}
      />
      {isInPlace ? (
        <Notice tone="warning">
          Everything that {vm_name} has written since this backup was taken, <Time at={status.taken} />, is lost for
          good. The VM has to be stopped.
        </Notice>
      ) : (
        <Input name="name" label="Name" defaultValue={`${vm_name}-restored`} required />
      )}
      <PoolSelect none="Where its disks were" />
      <Checkbox
        name="instant"
        label="Start at once"
        hint="Its disks are copied from the backup while it runs."
        onChange={({ target }) => setInstant(target.checked)}
      />
      {isInstant ? <BandwidthField /> : <Checkbox name="start" label="Start it after the restore" />}
    </FormDialog>
  );
}

function CopyBackup({ backup: { metadata, spec } }: { backup: Backup }): ReactNode {
  const copy = async (values: Values): Promise<string> => {
    await create("Backup", {
      metadata: { name: values.text("name") },
      spec: { vm_name: spec.vm_name, description: spec.description, pool: values.text("pool"), copy_of: metadata.name },
    });
    return `Copying ${metadata.name}`;
  };
  return (
    <FormDialog title={`Copy ${metadata.name}`} submit="Copy" onSubmit={copy}>
      <Input name="name" label="Name of the copy" defaultValue={datedName(`${spec.vm_name}-copy`)} required />
      <PoolSelect verb="backups" />
    </FormDialog>
  );
}

function noteOf({ spec, status }: Backup): string {
  const lost =
    status.lost_project && `Of the lost project ${status.lost_project}: only admins see it until its VM is back`;
  return [status.message || spec.description, lost].filter(Boolean).join(". ");
}

/** Of one VM, or of all. */
export function Backups({ vm }: { vm?: Vm }): ReactNode {
  const [can, project] = [useCan(), useStore(currentProject)];
  const listing = useListing("Backup", {
    sort: "-created",
    ...(vm ? { field_selector: `spec.vm_name=${vm.metadata.name}` } : { project }),
  });
  const backUp = vm && can("create", "Backup", projectOf(vm)) && (
    <Button icon={Archive} onClick={() => openDialog(<BackupDialog vm={vm} />)}>
      Back up now
    </Button>
  );
  const actionsOf = (backup: Backup, { project: own, phase } = backup.status): Actions => [
    can("update", "Backup", own) &&
      can("create", "Vm", own) && {
        label: "Restore",
        icon: ArchiveRestore,
        obstacle: phase === "Ready" ? undefined : "is not ready",
        run: () => openDialog(<Restore backup={backup} />),
      },
    can("update", "Backup", own) && {
      label: "Browse files",
      icon: FolderOpen,
      obstacle: phase === "Ready" || phase === "Damaged" ? undefined : "is not ready",
      run: () => navigate(`/backups/${backup.metadata.name}`),
    },
    can("create", "Backup") && {
      label: "Copy",
      icon: Copy,
      obstacle: phase === "Ready" ? undefined : "is not ready",
      run: () => openDialog(<CopyBackup backup={backup} />),
    },
    can("delete", "Backup", own) &&
      deletion(
        backup,
        `${backup.spec.vm_name} can no longer be restored to this point. Its other backups stay complete.`,
      ),
  ];
  return (
    <ObjectList
      noun="backups"
      listing={listing}
      tools={backUp}
      empty={
        <Empty icon={Archive} title="No backups" action={backUp}>
          A backup keeps a VM's disks and settings in a storage pool, even after the VM is deleted.
        </Empty>
      }
      columns={[
        NAME,
        !vm && { title: "VM", cell: ({ spec }) => spec.vm_name },
        { title: "State", sort: "phase", cell: ({ status }) => <Status state={status.phase} /> },
        { title: "Taken", sort: "created", cell: ({ status }) => <Time at={status.taken} /> },
        { title: "Data", cell: ({ status }) => bytes(status.data_bytes ?? 0) },
        { title: "Pool", cell: ({ spec }) => spec.pool },
        { title: "Note", look: "text", cell: (backup) => noteOf(backup) || <None /> },
        menuColumn(actionsOf),
      ]}
    />
  );
}
