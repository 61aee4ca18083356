// The settings of high availability, and its suspension.

import { Pause, Pencil, Play } from "lucide-react";
import type { ReactNode } from "react";
import { saveEdit, type Fields } from "../../api/edit";
import type { Schema } from "../../api/types";
import { duration } from "../../format";
import { dialogAction } from "../../ui/actions";
import { EditDialog } from "../../ui/EditDialog";
import { FormDialog, Input, Select } from "../../ui/Form";
import type { Action } from "../../ui/Menu";
import { perform } from "../../ui/Toasts";
import type { Values } from "../../ui/values";
import { isSuspended } from "./forecast";

type Cluster = Schema["Cluster"];

const SUSPENSIONS_S = [900, 1_800, 3_600, 7_200, 14_400, 28_800, 43_200];

const suspendUntil = (cluster: Cluster, suspended_until?: string): Promise<void> =>
  saveEdit(
    cluster,
    { spec: { ha: { suspended_until: cluster.spec.ha?.suspended_until } } },
    { spec: { ha: { suspended_until } } },
  );

function Suspend({ cluster }: { cluster: Cluster }): ReactNode {
  const suspend = async (values: Values): Promise<string> => {
    await suspendUntil(cluster, new Date(Date.now() + Number(values.text("seconds")) * 1000).toISOString());
    return "Suspended high availability";
  };
  return (
    <FormDialog shape="box" title="Suspend high availability?" submit="Suspend" isDangerous onSubmit={suspend}>
      <p>No host is fenced, so the VMs of a failed host stay down. Use this while you work on the network.</p>
      <Select
        name="seconds"
        label="Resume automatically after"
        options={SUSPENSIONS_S.map((seconds) => [`${seconds}`, duration(seconds)])}
        defaultValue={7_200}
      />
    </FormDialog>
  );
}

function EditHaSettings({ cluster }: { cluster: Cluster }): ReactNode {
  const read = (values: Values): Fields<Cluster> => ({
    spec: { spare_hosts: values.integer("spare_hosts"), ha: { lease_s: values.integer("lease_s") } },
  });
  return (
    <EditDialog title="HA settings" object={cluster} read={read} onSaved={() => "Changed the settings"}>
      <Input
        name="spare_hosts"
        label="Spare hosts"
        inputMode="numeric"
        hint="Placement keeps enough capacity free for this many hosts to fail."
        defaultValue={cluster.spec.spare_hosts ?? 0}
      />
      <Input
        name="lease_s"
        label="Lease, seconds"
        inputMode="numeric"
        hint="How long an isolated host may keep running HA VMs, from 6 to 120. A shorter lease fails over sooner."
        defaultValue={cluster.spec.ha?.lease_s ?? 15}
      />
    </EditDialog>
  );
}

export const haActions = (cluster: Cluster): Action[] => [
  dialogAction("Edit HA settings", Pencil, <EditHaSettings cluster={cluster} />),
  isSuspended(cluster.spec, Date.now())
    ? { label: "Resume HA", icon: Play, run: () => perform(suspendUntil(cluster), "Resumed high availability") }
    : dialogAction("Suspend HA", Pause, <Suspend cluster={cluster} />),
];
