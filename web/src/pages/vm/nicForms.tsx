import type { ReactNode } from "react";
import { addDevice, type Fields } from "../../api/edit";
import { plannedSpec } from "../../api/nextStart";
import type { Schema, Vm } from "../../api/types";
import { FormDialog, Input, Row, Select } from "../../ui/Form";
import type { Values } from "../../ui/values";
import { NetworkFields, useNetworkList } from "../create/network";
import { connectionOf, macOf } from "../create/nic";
import { projectOf } from "../vms/facts";
import { NIC_LIMITS, NIC_MODELS } from "./devices";
import { EditVmDialog } from "./EditVmDialog";
import { LimitFields, limitsOf } from "./LimitFields";

type Nic = Schema["Nic"];

const nicOf = (values: Values, nic?: Nic): Nic => ({
  ...connectionOf(values, nic),
  mac: macOf(values),
  model: values.text("model") as Nic["model"],
  limits: limitsOf(NIC_LIMITS, values),
});

const NicFields = ({ vm, nic }: { vm: Vm; nic?: Nic }): ReactNode => (
  <>
    <NetworkFields project={projectOf(vm)} host={vm.status.host_name} nic={nic} />
    <Row>
      <Select name="model" label="Model" options={NIC_MODELS} defaultValue={(nic ?? vm.spec.nics?.[0])?.model} />
      <Input name="mac" label="MAC address" placeholder="Automatic" defaultValue={nic?.mac ?? ""} required={!!nic} />
    </Row>
    <LimitFields units={NIC_LIMITS} limits={nic?.limits} />
  </>
);

export function AddNic({ vm }: { vm: Vm }): ReactNode {
  const save = (values: Values): Promise<string> =>
    addDevice(vm, "nics", () => nicOf(values)).then(() => `Added a network card to ${vm.metadata.name}`);
  return (
    <FormDialog title="Add a network card" submit="Add card" onSubmit={save}>
      <NicFields vm={vm} />
    </FormDialog>
  );
}

export function EditNic({ vm, nic }: { vm: Vm; nic: Nic }): ReactNode {
  // All cards, so that one with a new MAC address keeps its place among them.
  const read = (values: Values): Fields<Vm> => ({
    spec: { nics: plannedSpec(vm).nics?.map((one) => (one.mac === nic.mac ? nicOf(values, nic) : one)) },
  });
  // The fields depend on the network, and need their values in the first render.
  if (useNetworkList().isLoading) return null;
  return (
    <EditVmDialog title={`Edit the card ${nic.mac}`} {...{ vm, read }}>
      <NicFields {...{ vm, nic }} />
    </EditVmDialog>
  );
}
