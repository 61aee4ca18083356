// The menu of a host.

import { Ban, CircleCheck, LogOut, Pencil, Plug, Power, PowerOff, Wrench } from "lucide-react";
import type { ReactNode } from "react";
import type { Can } from "../../api/account";
import { saveEdit, type Fields } from "../../api/edit";
import { startTask } from "../../api/objects";
import type { Host } from "../../api/types";
import { count } from "../../format";
import { confirm, deletion } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { EditDialog } from "../../ui/EditDialog";
import { Input, Row } from "../../ui/Form";
import type { Action, Actions } from "../../ui/Menu";
import { labelsText } from "../../ui/quoting";
import { perform } from "../../ui/Toasts";
import type { Values } from "../../ui/values";
import { Drain } from "./Drain";
import { EditBmc } from "./EditBmc";
import { Maintain } from "./Maintain";

function EditHost({ host }: { host: Host }): ReactNode {
  const { metadata, spec } = host;
  const read = (values: Values): Fields<Host> => ({
    metadata: { labels: values.labels("labels") },
    spec: { zone: values.optional("zone"), rack: values.optional("rack") },
  });
  return (
    <EditDialog title={`Edit ${metadata.name}`} object={host} read={read}>
      <Row>
        <Input name="zone" label="Zone" defaultValue={spec.zone ?? ""} />
        <Input name="rack" label="Rack" defaultValue={spec.rack ?? ""} />
      </Row>
      <Input name="labels" label="Labels" placeholder="disk=ssd" defaultValue={labelsText(metadata.labels)} />
    </EditDialog>
  );
}

export const drainAction = ({ metadata: { name } }: Host): Action => ({
  label: "Drain",
  icon: LogOut,
  run: () => openDialog(<Drain host={name} />),
});

function cordonAction(host: Host): Action {
  const [{ name }, { cordoned }] = [host.metadata, host.spec];
  const run = (): void =>
    perform(
      saveEdit(host, { spec: { cordoned } }, { spec: { cordoned: !cordoned } }),
      cordoned ? `${name} takes VMs again` : `${name} takes no new VMs`,
    );
  return cordoned ? { label: "Uncordon", icon: CircleCheck, run } : { label: "Cordon", icon: Ban, run };
}

function confirmOffAction({ metadata: { name } }: Host): Action {
  const consequence =
    "Its VMs on shared storage start on other hosts. If the host still runs them, their disks are destroyed. Check that it has no power.";
  const run = (): void =>
    confirm({
      title: `Is ${name} switched off?`,
      submit: "It is off",
      consequence,
      run: () => startTask("Host", name, "confirm_off"),
    });
  return { label: "Confirm that it is off", icon: PowerOff, run };
}

function fenceAction({ metadata: { name } }: Host): Action {
  const run = (): void =>
    confirm({
      title: `Cut the power of ${name}?`,
      submit: "Cut the power",
      consequence: "Its guests end at once. Those on shared storage start on other hosts.",
      run: () => startTask("Host", name, { power: { action: "fence" } }),
    });
  return { label: "Cut the power", icon: PowerOff, isDangerous: true, run };
}

export function actionsOf(host: Host, can: Can): Actions {
  const [
    { name },
    {
      reserved: { vms },
      standby,
    },
  ] = [host.metadata, host.status];
  const hasBmc = Boolean(host.spec.bmc);
  const switchOn = (): void => perform(startTask("Host", name, { power: { action: "on" } }), `Switching ${name} on`);
  const removal = deletion(
    host,
    "The host leaves the cluster, and its certificate is revoked. It needs a new token to join again.",
  );
  return [
    can("operate", "Host") && drainAction(host),
    can("operate", "Host") && { label: "Maintain", icon: Wrench, run: () => openDialog(<Maintain host={name} />) },
    can("operate", "Host") &&
      hasBmc &&
      host.status.phase === "Down" && { label: "Switch on", icon: Power, run: switchOn },
    can("operate", "Host") && hasBmc && !standby && fenceAction(host),
    can("update", "Host") && cordonAction(host),
    can("update", "Host") && { label: "Edit", icon: Pencil, run: () => openDialog(<EditHost host={host} />) },
    can("update", "Host") && { label: "Set BMC", icon: Plug, run: () => openDialog(<EditBmc host={host} />) },
    can("delete", "Host") && host.status.phase === "Down" && !standby && confirmOffAction(host),
    can("delete", "Host") && { ...removal, obstacle: vms > 0 ? `has ${count(vms, "VM")}` : undefined },
  ];
}
