// When a VM starts and restarts by itself.

import type { ReactNode } from "react";
import type { Fields } from "../../api/edit";
import { plannedSpec } from "../../api/nextStart";
import type { Schema, Vm } from "../../api/types";
import { Facts } from "../../ui/display";
import { Checkbox, NumberInput, Row, Select } from "../../ui/Form";
import { Panel } from "../../ui/Page";
import { InputError, type Values } from "../../ui/values";
import { EditButton } from "./EditButton";
import { EditVmDialog } from "./EditVmDialog";

const AFTER_CRASH = { on_crash: "Restart the VM", never: "Leave it off" };
const ON_REBOOT = { restart: "Restart the VM", destroy: "Stop the VM" };

function read(values: Values): Fields<Vm> {
  const [order, delay_s = 0] = [values.integer("order"), values.integer("delay_s")];
  if (order === undefined && delay_s > 0) throw new InputError("order", "a delay needs a start order");
  return {
    spec: {
      autostart: values.flag("autostart"),
      start_order: order === undefined ? undefined : { order, delay_s },
      restart: values.text("restart") as Schema["RestartPolicy"],
      on_reboot: values.text("on_reboot") === "destroy" ? "destroy" : undefined,
    },
  };
}

export function EditStartup({ vm }: { vm: Vm }): ReactNode {
  const { autostart, start_order, restart, on_reboot } = plannedSpec(vm);
  return (
    <EditVmDialog title={`Startup of ${vm.metadata.name}`} {...{ vm, read }}>
      <Checkbox
        name="autostart"
        label="Autostart"
        hint="Starts again when its host is back after a failure."
        defaultChecked={autostart}
      />
      <Row>
        <NumberInput
          name="order"
          label="Start order"
          hint="Of VMs that start together, lower numbers go first."
          defaultValue={start_order?.order}
        />
        <NumberInput
          name="delay_s"
          label="Delay, s"
          hint="How long the next ones wait once it runs."
          defaultValue={start_order?.delay_s}
        />
      </Row>
      <Row>
        <Select name="restart" label="After a crash" options={Object.entries(AFTER_CRASH)} defaultValue={restart} />
        <Select
          name="on_reboot"
          label="When the guest reboots"
          options={Object.entries(ON_REBOOT)}
          defaultValue={on_reboot}
        />
      </Row>
    </EditVmDialog>
  );
}

export function Startup({ vm }: { vm: Vm }): ReactNode {
  const { autostart, start_order, restart = "on_crash", on_reboot = "restart" } = plannedSpec(vm);
  const facts = {
    Autostart: autostart ? "Yes" : "No",
    "Start order": start_order ? `${start_order.order}, then a delay of ${start_order.delay_s ?? 0} s` : "None",
    "After a crash": AFTER_CRASH[restart],
    "On a guest reboot": ON_REBOOT[on_reboot],
  };
  return (
    <Panel title="Startup" actions={<EditButton vm={vm} form={EditStartup} what="startup" />}>
      <Facts facts={facts} />
    </Panel>
  );
}
