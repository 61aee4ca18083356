// The menu of a host.

import { Ban, CircleCheck, KeyRound, LogOut, Pencil, Trash2, Wrench } from "lucide-react";
import type { ReactNode } from "react";
import type { Can } from "../../api/account";
import { api, result } from "../../api/client";
import { saveEdit, type Fields } from "../../api/edit";
import { remove } from "../../api/objects";
import type { Host } from "../../api/types";
import { count } from "../../format";
import { dialogAction } from "../../ui/actions";
import { confirm } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, FormDialog, Input, Row } from "../../ui/Form";
import type { Action, Actions } from "../../ui/Menu";
import { labelsText } from "../../ui/quoting";
import { perform } from "../../ui/Toasts";
import type { Values } from "../../ui/values";
import { Drain } from "./Drain";
import { Maintain } from "./Maintain";
import { powerActions } from "./power";

function EditHost({ host }: { host: Host }): ReactNode {
  const { metadata, spec } = host;
  const read = (values: Values): Fields<Host> => ({
    metadata: { labels: values.labels("labels") },
    spec: {
      zone: values.optional("zone"),
      rack: values.optional("rack"),
      taints: values.labels("taints"),
      resources: values.amounts("resources"),
    },
  });
  return (
    <EditDialog title={`Edit ${metadata.name}`} object={host} read={read}>
      <Row>
        <Input name="zone" label="Zone" defaultValue={spec.zone ?? ""} />
        <Input name="rack" label="Rack" defaultValue={spec.rack ?? ""} />
      </Row>
      <Input name="labels" label="Labels" placeholder="disk=ssd" defaultValue={labelsText(metadata.labels)} />
      <Input
        name="taints"
        label="Taints"
        placeholder="dedicated=db"
        hint="Only VMs that tolerate all of them are placed here."
        defaultValue={labelsText(spec.taints)}
      />
      <Input
        name="resources"
        label="Resources"
        placeholder="device/gpu=2, licence/windows=10"
        hint="Countable things that VMs can request."
        defaultValue={labelsText(spec.resources)}
      />
    </EditDialog>
  );
}

export const drainAction = ({ metadata: { name } }: Host): Action => ({
  label: "Drain",
  icon: LogOut,
  run: () => openDialog(<Drain host={name} />),
});

export function cordonAction(host: Host): Action {
  const [{ name }, { cordoned }] = [host.metadata, host.spec];
  const run = (): void =>
    perform(
      saveEdit(host, { spec: { cordoned } }, { spec: { cordoned: !cordoned } }),
      cordoned ? `${name} takes VMs again` : `${name} takes no new VMs`,
    );
  return cordoned ? { label: "Uncordon", icon: CircleCheck, run } : { label: "Cordon", icon: Ban, run };
}

function revokeAction({ metadata: { name } }: Host): Action {
  const run = (): void =>
    confirm({
      title: `Revoke the certificates of ${name}?`,
      submit: "Revoke",
      consequence:
        "The host is disconnected at once, and needs a new token to rejoin. Until then you cannot manage its VMs.",
      run: () => result(api.POST("/v1/certificates/revoke", { body: { role: "host", name } })),
      done: `Revoked the certificates of ${name}`,
    });
  return { label: "Revoke certificates", icon: KeyRound, isDangerous: true, run };
}

function RemoveHost({ host: { metadata, status } }: { host: Host }): ReactNode {
  const run = (values: Values): Promise<string> =>
    remove("Host", metadata.uid, { force: values.flag("force") }).then(() => `Removed host ${metadata.name}`);
  return (
    <FormDialog shape="box" title={`Remove host ${metadata.name}?`} submit="Remove" isDangerous onSubmit={run}>
      <p>The host leaves the cluster, and its certificates are revoked. It needs a new token to rejoin.</p>
      {status.phase !== "Up" && (
        <Checkbox
          name="force"
          label="The machine is permanently off: remove it even if it has VMs"
          hint="Its VMs can then start elsewhere. Anything stored only on this host is lost."
        />
      )}
    </FormDialog>
  );
}

export function otherActions(host: Host, can: Can): Actions {
  const { phase, reserved } = host.status;
  return [
    can("operate", "Host") && dialogAction("Maintain", Wrench, <Maintain host={host.metadata.name} />),
    can("update", "Host") && cordonAction(host),
    can("update", "Host") && dialogAction("Edit", Pencil, <EditHost host={host} />),
    can("delete", "Host") && revokeAction(host),
    can("delete", "Host") && {
      ...dialogAction("Remove", Trash2, <RemoveHost host={host} />),
      isDangerous: true,
      obstacle: phase === "Up" && reserved.vms > 0 ? `has ${count(reserved.vms, "VM")}` : undefined,
    },
  ];
}

export const actionsOf = (host: Host, can: Can): Actions => [
  can("operate", "Host") && drainAction(host),
  ...powerActions(host, can),
  ...otherActions(host, can),
];
