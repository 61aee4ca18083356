// The hardware of a VM, including the changes that wait for its next start.

import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { plannedSpec } from "../../api/nextStart";
import type { Vm, VmSpec } from "../../api/types";
import { count, mib } from "../../format";
import { Facts } from "../../ui/display";
import { Panel } from "../../ui/Page";
import { projectOf } from "../vms/facts";
import { Counters } from "./Counters";
import { bootOrder } from "./devices";
import { Disks, KeptDisks } from "./Disks";
import { Drives } from "./Drives";
import { EditBootOrder } from "./EditBootOrder";
import { EditButton } from "./EditButton";
import { EditFirmware } from "./EditFirmware";
import { EditMachine } from "./EditMachine";
import { EditHostHardware } from "./HostHardware";
import { Nics } from "./Nics";
import { firmwareText, labelOf, runningSpec } from "./pending";
import { EnrolKeys } from "./EnrolKeys";
import { ResetFirmware } from "./ResetFirmware";

const BUILT_IN = ["vnc", "guest_agent", "tpm", "watchdog", "rng", "generation_id"] as const;

type Texts = Record<string, string | number | undefined>;

const sizeFacts = ({ cpus, mem_mib, hotplug, topology, cpu_tune, cpu_model, cpu_affinity }: VmSpec): Texts => ({
  vCPUs: hotplug?.max_cpus ? `${cpus}, hot-plug up to ${hotplug.max_cpus}` : cpus,
  Memory: mib(mem_mib) + (hotplug?.max_mem_mib ? `, hot-plug up to ${mib(hotplug.max_mem_mib)}` : ""),
  Topology: `${count(topology?.sockets ?? 1, "socket")}, ${count(topology?.threads ?? 1, "thread")} per core`,
  "CPU model": cpu_model || "automatic",
  "CPU shares": cpu_tune?.shares || undefined,
  "CPU limit": (cpu_tune?.limit_milli ?? 0) / 1000 || undefined,
  "CPU affinity": cpu_affinity,
});

const firmwareFacts = (spec: VmSpec): Texts => ({
  Machine: `${spec.machine}, ${spec.arch}, by ${spec.driver}`,
  Firmware: firmwareText(spec),
  "Boots from":
    typeof spec.boot === "object"
      ? "a kernel"
      : bootOrder(spec)
          .map((id) => (id.includes(":") ? "the network" : id))
          .join(", then "),
  Devices:
    BUILT_IN.filter((field) => spec[field])
      .map(labelOf)
      .join(", ") || "none",
});

const hostFacts = ({ dedicated_cpus, huge_pages, numa_nodes, devices }: VmSpec): Texts => ({
  CPUs: dedicated_cpus ? "dedicated" : "shared",
  "Huge pages": huge_pages ?? undefined,
  "NUMA nodes": numa_nodes,
  "Host devices": devices?.map((device) => device.class).join(", ") || "none",
});

const assignedFacts = ({ status: { host, pinning, devices } }: Vm): Texts => ({
  "Pinned to": pinning
    ?.find((one) => one.host === host)
    ?.nodes.map(({ node, cpus }) => `node ${node}${cpus ? ` (CPUs ${cpus.join(", ")})` : ""}`)
    .join(", "),
  "Assigned devices": devices
    ?.map(({ address, vgpu_type }) => (vgpu_type ? `${vgpu_type} on ${address}` : address))
    .join(", "),
});

function PlannedFacts({ vm, factsOf }: { vm: Vm; factsOf: (spec: VmSpec) => Texts }): ReactNode {
  const running = factsOf(runningSpec(vm));
  const facts = Object.entries(factsOf(plannedSpec(vm))).map(([name, text]) => [
    name,
    text === running[name] ? (
      text
    ) : (
      <>
        {text ?? "none"} <span className="muted">(pending)</span>
      </>
    ),
  ]);
  return <Facts facts={Object.fromEntries(facts)} />;
}

export function Hardware({ vm }: { vm: Vm }): ReactNode {
  const props = { vm, mayEdit: useCan()("update", "Vm", projectOf(vm)) };
  const firmwareActions = (
    <>
      {typeof vm.spec.boot !== "object" && (
        <EditButton vm={vm} form={EditBootOrder}>
          Boot order
        </EditButton>
      )}
      {(vm.spec.uefi || vm.spec.tpm) && (
        <EditButton vm={vm} form={ResetFirmware}>
          Reset firmware
        </EditButton>
      )}
      {vm.spec.uefi?.secure_boot && (
        <EditButton vm={vm} form={EnrolKeys}>
          Enrol keys
        </EditButton>
      )}
      <EditButton vm={vm} form={EditFirmware} what="firmware and devices" />
    </>
  );
  return (
    <>
      <div className="columns">
        <Panel title="CPU and memory" actions={<EditButton vm={vm} form={EditMachine} what="CPU and memory" />}>
          <PlannedFacts vm={vm} factsOf={sizeFacts} />
        </Panel>
        <Panel title="Firmware and devices" actions={firmwareActions}>
          <PlannedFacts vm={vm} factsOf={firmwareFacts} />
        </Panel>
      </div>
      <Disks {...props} />
      <KeptDisks {...props} />
      <Nics {...props} />
      <Drives {...props} />
      <Panel title="Host hardware" actions={<EditButton vm={vm} form={EditHostHardware} what="host hardware" />}>
        <PlannedFacts vm={vm} factsOf={(spec) => ({ ...hostFacts(spec), ...assignedFacts(vm) })} />
      </Panel>
      {vm.spec.driver === "qemu" && vm.status.phase === "Running" && <Counters vm={vm} />}
    </>
  );
}
