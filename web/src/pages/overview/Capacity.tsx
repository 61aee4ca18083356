// The meters of the whole cluster, or those of projects against their quotas.

import type { ReactNode } from "react";
import { ANYWHERE, useCan } from "../../api/account";
import { useLoads } from "../../api/load";
import { useAll } from "../../api/objects";
import type { Schema } from "../../api/types";
import { count, mib, number, percent } from "../../format";
import { Meter } from "../../ui/display";
import { Panel } from "../../ui/Page";
import { useHostSummaries } from "../hosts/summaries";

type Phases = Record<string, number>;

const sum = <T,>(items: T[], value: (item: T) => number | null | undefined): number =>
  items.reduce((total, item) => total + (value(item) ?? 0), 0);

function VmMeter({ phases }: { phases: Phases }): ReactNode {
  const [running, all] = [phases.Running ?? 0, sum(Object.values(phases), Number)];
  return (
    <Meter
      label="VMs running"
      figure={number(running)}
      detail={`of ${count(all, "VM")}`}
      value={running}
      max={all}
      isProgress
    />
  );
}

export function Capacity({ phases }: { phases: Phases }): ReactNode {
  const hosts = useHostSummaries().data ?? [];
  const pools = useAll("Pool", { fields: "status.room" }).data?.map(({ status }) => status?.room ?? {}) ?? [];
  const { cpu_milli = 0, mem_mib = 0 } = useLoads("hosts", { limit: 1 })?.total ?? {};
  const up = hosts.filter(({ status }) => status.phase === "Up").map(({ status }) => status);
  const [cpus, memory] = [sum(up, (host) => host.capabilities.cpus), sum(up, (host) => host.capabilities.mem_mib)];
  const [vcpus, reserved] = [sum(up, (host) => host.reserved.cpus), sum(up, (host) => host.reserved.mem_mib)];
  const [used, space] = [sum(pools, (room) => room.used_mib), sum(pools, (room) => room.total_mib)];
  return (
    <div className="meters tiles">
      <VmMeter phases={phases} />
      <Meter
        label="Hosts up"
        figure={number(up.length)}
        detail={`of ${count(hosts.length, "host")}`}
        value={up.length}
        max={hosts.length}
        isProgress
      />
      <Meter
        label="CPU"
        figure={`${percent(cpu_milli, cpus * 1000)}%`}
        detail={`${count(vcpus, "vCPU")} on ${count(cpus, "CPU")}`}
        value={cpu_milli}
        max={cpus * 1000}
      />
      <Meter
        label="Memory"
        figure={`${percent(mem_mib, memory)}%`}
        detail={`${mib(reserved)} of ${mib(memory)} reserved`}
        value={mem_mib}
        promised={reserved}
        max={memory}
      />
      <Meter
        label="Storage"
        figure={`${percent(used, space)}%`}
        detail={`${mib(used)} of ${mib(space)} used`}
        value={used}
        promised={sum(pools, (room) => room.promised_mib)}
        max={space}
      />
    </div>
  );
}

export const QUOTAS = [
  { field: "vms", label: "VMs", format: number },
  { field: "vcpus", label: "vCPUs", format: number },
  { field: "mem_mib", label: "Memory", format: mib },
  { field: "storage_mib", label: "Storage", format: mib },
] as const;

function QuotaMeters({ project: { spec, status } }: { project: Schema["Project"] }): ReactNode {
  const meters = [
    ...QUOTAS.map(({ field, ...rest }) => ({ ...rest, used: status.used?.[field], limit: spec.quota?.[field] })),
    ...Object.entries(spec.quota?.pools_mib ?? {}).map(([pool, limit]) => ({
      label: `Storage in ${pool}`,
      format: mib,
      used: status.used?.pools_mib?.[pool],
      limit,
    })),
  ];
  return meters.map(({ label, format, used = 0, limit }) => (
    <Meter
      key={label}
      label={label}
      figure={format(used)}
      detail={typeof limit === "number" ? `of ${format(limit)}` : "no quota"}
      value={used}
      max={limit ?? 0}
    />
  ));
}

export function Quotas({ project, phases }: { project: string; phases: Phases }): ReactNode {
  const all = useAll("Project", {}, useCan()("read", "Project", ANYWHERE)).data ?? [];
  const shown = all.filter(({ metadata }) => !project || metadata.name === project);
  if (shown.length === 0)
    return (
      <div className="meters tiles">
        <VmMeter phases={phases} />
      </div>
    );
  return shown.map((one) => (
    <Panel key={one.metadata.uid} title={`Project ${one.metadata.name}`}>
      <div className="meters">
        <QuotaMeters project={one} />
      </div>
    </Panel>
  ));
}
