// The power of a host, which controllers switch through its BMC.

import { Activity, Plug, Power, PowerOff, RotateCw, ShieldOff, Unplug, Zap } from "lucide-react";
import type { ReactNode } from "react";
import type { Can } from "../../api/account";
import { startTask } from "../../api/objects";
import { outcomeOf } from "../../api/tasks";
import type { Host, Schema } from "../../api/types";
import { count } from "../../format";
import { dialogAction } from "../../ui/actions";
import { Checkbox, FormDialog } from "../../ui/Form";
import type { Actions } from "../../ui/Menu";
import { Notice } from "../../ui/states";
import { notify, perform } from "../../ui/Toasts";
import type { Values } from "../../ui/values";
import { EditBmc } from "./EditBmc";

const SWITCHES = {
  "Shut down": {
    action: "shutdown",
    icon: PowerOff,
    effect: "Presses the power button, and cuts the power if the host is still on after five minutes.",
  },
  "Power off": { action: "off", icon: Unplug, effect: "Cuts the power at once." },
  "Power cycle": {
    action: "fence",
    icon: RotateCw,
    effect:
      "Cuts the power, then turns it back on. Keep this tab open until then. If this host serves the portal, you have to power it on through another controller.",
  },
  Fence: { action: "fence", icon: Zap, effect: "Cuts the power at once, whatever is running, and leaves it off." },
} as const;

type Switch = keyof typeof SWITCHES;
type Started = Schema["Task"] | undefined;

const startPower = (name: string, action: Schema["PowerAction"], force = false): Promise<Started> =>
  startTask("Host", name, { power: { action, force } });

const report = (name: string, task: Promise<Started>): void =>
  perform(task.then(outcomeOf), ({ message }) => `${name}: ${message}`);

function SwitchOff({ host, label }: { host: Host; label: Switch }): ReactNode {
  const [{ name }, { vms }, { action, effect }] = [host.metadata, host.status.reserved, SWITCHES[label]];
  const run = async (values: Values): Promise<string> => {
    const off = await startPower(name, action, values.flag("force"));
    report(name, label === "Power cycle" ? outcomeOf(off).then(() => startPower(name, "on")) : Promise.resolve(off));
    return `Powering off ${name}`;
  };
  return (
    <FormDialog shape="box" title={`${label} ${name}?`} submit={label} isDangerous onSubmit={run}>
      <p>{effect}</p>
      {vms > 0 && (
        <Notice tone="warning">
          {count(vms, "VM")} will lose power. Those on shared storage restart on other hosts.
        </Notice>
      )}
      {/* Without a quorum, nothing could turn the power back on. */}
      {label !== "Power cycle" && <Checkbox name="force" label="Force, even if the controllers lose their quorum" />}
    </FormDialog>
  );
}

function ConfirmOff({ host: { metadata, status } }: { host: Host }): ReactNode {
  const run = (values: Values): Promise<string> =>
    startTask("Host", metadata.name, values.flag("force") ? "force_confirm_off" : "confirm_off").then(
      () => `Confirmed that ${metadata.name} is off`,
    );
  return (
    <FormDialog shape="box" title={`Is ${metadata.name} powered off?`} submit="It is off" isDangerous onSubmit={run}>
      <p>
        Its VMs on shared storage will start on other hosts. If it is still running them, their disks will be corrupted.
      </p>
      {status.lease?.has_heartbeat && (
        <Checkbox
          name="force"
          label="Force, even though it still has a storage heartbeat"
          hint="Revokes its lease, which freezes its HA guests."
        />
      )}
    </FormDialog>
  );
}

function bmcActions(host: Host): Actions {
  const [{ name }, { phase, reserved }] = [host.metadata, host.status];
  const request = (action: Schema["PowerAction"]) => (): void => {
    notify(`Contacting the BMC of ${name}`);
    report(name, startPower(name, action));
  };
  const actions = [
    { label: "Power on", icon: Power, run: request("on") },
    ...Object.entries(SWITCHES).map(([label, { action, icon }]) => ({
      ...dialogAction(label, icon, <SwitchOff host={host} label={label as Switch} />),
      obstacle: action !== "fence" && phase === "Up" && reserved.vms > 0 ? "must be drained" : undefined,
    })),
    { label: "Test BMC", icon: Activity, run: request("status") },
  ];
  return host.spec.bmc ? actions : [];
}

export const powerActions = (host: Host, can: Can): Actions => [
  ...(can("operate", "Host") ? bmcActions(host) : []),
  can("update", "Host") && dialogAction("Set BMC", Plug, <EditBmc host={host} />),
  can("operate", "Host") &&
    host.status.phase === "Down" &&
    !host.status.standby &&
    dialogAction("Confirm power is off", ShieldOff, <ConfirmOff host={host} />),
];
