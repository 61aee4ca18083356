import { Server } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { namesOf, useLoads } from "../../api/load";
import type { Host } from "../../api/types";
import { mib, number, percent } from "../../format";
import { Labels, None, ObjectLink, Status, Usage } from "../../ui/display";
import { menuColumn, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import { actionsOf } from "./actions";
import { stateOfHost } from "./summaries";

export function HostList(): ReactNode {
  const [can, listing] = [useCan(), useListing("Host")];
  const hosts = listing.query.data?.items ?? [];
  const loads = useLoads("hosts", { names: namesOf(hosts), limit: hosts.length })?.byName;
  const cpu = (
    {
      metadata,
      status: {
        capabilities: { cpus },
      },
    }: Host,
    load = loads?.get(metadata.name)?.load,
  ): ReactNode =>
    load ? (
      <Usage value={load.cpu_milli} max={cpus * 1000} text={`${percent(load.cpu_milli, cpus * 1000)}% of ${cpus}`} />
    ) : (
      <None />
    );
  const memory = ({
    status: {
      reserved,
      capabilities: { mem_mib },
    },
  }: Host): ReactNode => (
    <Usage value={reserved.mem_mib} max={mem_mib} text={`${percent(reserved.mem_mib, mem_mib)}% of ${mib(mem_mib)}`} />
  );
  return (
    <ObjectList
      noun="hosts"
      listing={listing}
      empty={
        <Empty icon={Server} title="No hosts yet">
          A host is a Linux machine that runs VMs. Adding one takes one command.
        </Empty>
      }
      columns={[
        {
          title: "Name",
          sort: "name",
          cell: ({ metadata }) => (
            <b>
              <ObjectLink kind="Host" name={metadata.name} />
            </b>
          ),
        },
        { title: "State", sort: "phase", cell: (host) => <Status state={stateOfHost(host)} /> },
        { title: "Location", cell: ({ spec }) => [spec.zone, spec.rack].filter(Boolean).join(" / ") || <None /> },
        { title: "VMs", cell: ({ status }) => number(status.reserved.vms) },
        { title: "CPU load", sort: "cpus", cell: cpu },
        { title: "Memory reserved", sort: "memory", cell: memory },
        { title: "Labels", look: "minor", cell: ({ metadata }) => <Labels labels={metadata.labels} /> },
        menuColumn((host: Host) => actionsOf(host, can)),
      ]}
    />
  );
}
