// The forms that add and change a recovery plan.

import type { ReactNode } from "react";
import { navigate } from "wouter/use-browser-location";
import { create, useAll } from "../../api/objects";
import { EditDialog } from "../../ui/EditDialog";
import { FormDialog, Input, NumberInput, Select } from "../../ui/Form";
import { labelsText } from "../../ui/quoting";
import type { Values } from "../../ui/values";
import { BandwidthField } from "../storage/volumeForms";
import type { RecoveryPlan } from "./text";

type Settings = Omit<RecoveryPlan["spec"], "pool">;

/** As with `dunlin site create`. */
const DEFAULT_RPO_MIN = 60;

const settingsOf = (values: Values): Settings => ({
  vms: values.optional("vms"),
  rpo_min: values.integer("rpo_min") ?? DEFAULT_RPO_MIN,
  networks: values.labels("networks"),
  pools: values.labels("pools"),
  bandwidth_mib_s: values.integer("bandwidth_mib_s"),
});

const SettingsFields = ({ vms, rpo_min, networks, pools, bandwidth_mib_s }: Settings): ReactNode => (
  <>
    <Input
      name="vms"
      label="VMs with these labels"
      placeholder="All VMs"
      hint="Such as tier=prod."
      defaultValue={vms}
    />
    <NumberInput
      name="rpo_min"
      label="Tolerated loss, minutes"
      hint="An older backup raises an event."
      defaultValue={rpo_min}
      required
    />
    <Input
      name="networks"
      label="Network map"
      placeholder="there=here, …"
      hint="Other networks keep their names, and overlays are created."
      defaultValue={labelsText(networks)}
    />
    <Input
      name="pools"
      label="Pool map"
      placeholder="there=here, …"
      hint="Other pools keep their names. The hosts' own storage is called local."
      defaultValue={labelsText(pools)}
    />
    <BandwidthField initial={bandwidth_mib_s} />
  </>
);

export function AddPlan(): ReactNode {
  const followed = useAll("Pool").data?.filter(({ spec }) => spec.follow);
  const add = async (values: Values): Promise<string> => {
    const spec = { pool: values.text("pool"), ...settingsOf(values) };
    const { name } = (await create("RecoveryPlan", { metadata: { name: values.text("name") }, spec })).metadata;
    navigate(`/recovery/${name}`);
    return `Added plan ${name}`;
  };
  return (
    <FormDialog title="Add a recovery plan" submit="Add plan" onSubmit={add}>
      <Input name="name" label="Name" required />
      <Select
        name="pool"
        label="Pool with the backups"
        options={followed?.map(({ metadata }) => metadata.name) ?? []}
        hint="A pool that only reads the backups of another cluster, and allows failovers. Add one under Storage."
        required
      />
      <SettingsFields rpo_min={DEFAULT_RPO_MIN} />
    </FormDialog>
  );
}

export function EditPlan({ plan }: { plan: RecoveryPlan }): ReactNode {
  return (
    <EditDialog title={`Edit ${plan.metadata.name}`} object={plan} read={(values) => ({ spec: settingsOf(values) })}>
      <SettingsFields {...plan.spec} />
    </EditDialog>
  );
}
