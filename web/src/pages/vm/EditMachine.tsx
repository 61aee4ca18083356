// The vCPUs and the memory of a VM.

import type { ReactNode } from "react";
import type { Fields } from "../../api/edit";
import { plannedSpec } from "../../api/nextStart";
import type { Vm } from "../../api/types";
import { Input, NumberInput, Row } from "../../ui/Form";
import { SizeInput } from "../../ui/SizeInput";
import type { Values } from "../../ui/values";
import { EditVmDialog } from "./EditVmDialog";

const read = (values: Values): Fields<Vm> => ({
  spec: {
    cpus: values.integer("cpus"),
    mem_mib: values.mib("mem_mib"),
    hotplug: { max_cpus: values.integer("max_cpus"), max_mem_mib: values.mib("max_mem_mib") },
    cpu_tune: { shares: values.integer("shares"), limit_milli: values.milli("limit_milli") },
    topology: { sockets: values.integer("sockets"), threads: values.integer("threads") },
    cpu_model: values.optional("cpu_model"),
    cpu_affinity: values.list("cpu_affinity").join() || undefined,
  },
});

export const CpuModelInput = ({ value }: { value?: string }): ReactNode => (
  <Input
    name="cpu_model"
    label="CPU model"
    placeholder="Automatic"
    hint="Such as x86-64-v3 or host."
    defaultValue={value}
  />
);

export function EditMachine({ vm }: { vm: Vm }): ReactNode {
  const { cpus, mem_mib, hotplug, cpu_tune, topology, cpu_model, cpu_affinity } = plannedSpec(vm);
  return (
    <EditVmDialog title={`CPU and memory of ${vm.metadata.name}`} {...{ vm, read }}>
      <Row>
        <NumberInput name="cpus" label="vCPUs" defaultValue={cpus} required />
        <SizeInput name="mem_mib" label="Memory" defaultMib={mem_mib} required />
      </Row>
      <Row>
        <NumberInput
          name="max_cpus"
          label="Hot-plug CPUs up to"
          placeholder="Off"
          hint="Up to this, no restart is needed."
          defaultValue={hotplug?.max_cpus || ""}
        />
        <SizeInput
          name="max_mem_mib"
          label="Hot-plug RAM up to"
          placeholder="Off"
          hint="In steps of 128 MiB."
          defaultMib={hotplug?.max_mem_mib || undefined}
        />
      </Row>
      <Row>
        <NumberInput
          name="shares"
          label="CPU shares"
          placeholder="100 for each vCPU"
          defaultValue={cpu_tune?.shares || ""}
        />
        <Input
          name="limit_milli"
          label="CPU limit"
          placeholder="In CPUs, as in 1.5"
          inputMode="decimal"
          defaultValue={(cpu_tune?.limit_milli ?? 0) / 1000 || ""}
        />
      </Row>
      <Row>
        <NumberInput name="sockets" paths="topology" label="Sockets" placeholder="1" defaultValue={topology?.sockets} />
        <NumberInput name="threads" label="Threads per core" placeholder="1" defaultValue={topology?.threads} />
      </Row>
      <Row>
        <CpuModelInput value={cpu_model} />
        <Input
          name="cpu_affinity"
          label="CPU affinity"
          placeholder="All CPUs of the host"
          hint="Such as 0-3,8."
          defaultValue={cpu_affinity}
        />
      </Row>
    </EditVmDialog>
  );
}
