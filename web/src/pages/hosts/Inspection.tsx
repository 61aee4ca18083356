// What the agent finds on its host right now: disks, network interfaces and logs.

import { useQuery, type UseQueryResult } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, result } from "../../api/client";
import type { Schema } from "../../api/types";
import { bytes, number } from "../../format";
import { None, Status, Usage } from "../../ui/display";
import { SearchBox } from "../../ui/ObjectList";
import { Segments } from "../../ui/Page";
import { Loaded } from "../../ui/states";
import { Table, type Columns } from "../../ui/Table";
import { useParam } from "../../url";

/** Each request runs a program on the host. */
const REFRESH_INTERVAL_MS = 10_000;
/** Enough to search, and quick to draw. */
const LOG_LINES = 1000;

const LOGS = { log: "Dunlin", journal: "System journal" };
type Part = "disks" | "interfaces" | keyof typeof LOGS;

function useDetails(name: string, part: Part): UseQueryResult<Schema["HostDetails"]> {
  const query = part in LOGS ? { lines: LOG_LINES } : {};
  return useQuery({
    queryKey: ["host", name, part],
    queryFn: ({ signal }) => result(api.GET(`/v1/hosts/{name}/${part}`, { params: { path: { name }, query }, signal })),
    refetchInterval: REFRESH_INTERVAL_MS,
  });
}

const DISK_COLUMNS: Columns<Schema["BlockDevice"]> = [
  { title: "Device", cell: ({ name, parent }) => (parent ? name : <strong>{name}</strong>) },
  { title: "Type", cell: ({ kind, parent }) => (parent ? `${kind} on ${parent}` : kind) },
  { title: "Size", cell: ({ size_bytes }) => bytes(size_bytes) },
  {
    title: "Used",
    cell: ({ used_bytes: used, size_bytes }) =>
      used ? <Usage value={used} max={size_bytes} text={bytes(used)} /> : <None />,
  },
  { title: "File system", cell: ({ file_system }) => file_system || <None /> },
  { title: "Mounted on", cell: ({ mount_point }) => mount_point || <None /> },
  { title: "Model", look: "text", cell: ({ model }) => model || <None /> },
  { title: "Serial number", look: "minor", cell: ({ serial }) => serial || <None /> },
];

export function Disks({ host }: { host: string }): ReactNode {
  return (
    <Loaded query={useDetails(host, "disks")}>
      {({ disks }) => (
        <section className="panel">
          <Table label="Disks" columns={DISK_COLUMNS} rows={disks} keyOf={({ parent, name }) => `${parent}/${name}`} />
        </section>
      )}
    </Loaded>
  );
}

const INTERFACE_COLUMNS: Columns<Schema["HostInterface"]> = [
  { title: "Interface", cell: ({ name }) => <strong>{name}</strong> },
  { title: "Link", cell: ({ up }) => <Status state={up ? "Up" : "Down"} /> },
  { title: "Type", cell: ({ kind, master }) => (master ? `${kind} in ${master}` : kind) },
  { title: "Speed", cell: ({ speed_mbps }) => (speed_mbps ? `${number(speed_mbps)} Mbit/s` : <None />) },
  { title: "MTU", look: "minor", cell: ({ mtu }) => mtu },
  { title: "MAC address", look: "minor", cell: ({ mac }) => mac || <None /> },
  { title: "Addresses", look: "text", cell: ({ addresses }) => addresses.join(", ") || <None /> },
];

export function Interfaces({ host }: { host: string }): ReactNode {
  return (
    <Loaded query={useDetails(host, "interfaces")}>
      {({ interfaces }) => (
        <section className="panel">
          <Table label="Interfaces" columns={INTERFACE_COLUMNS} rows={interfaces} keyOf={({ name }) => name} />
        </section>
      )}
    </Loaded>
  );
}

export function Log({ host }: { host: string }): ReactNode {
  const [[source, setSource], [search]] = [useParam("source", "log"), useParam("search")];
  const part = source === "journal" ? source : "log";
  const matches = (line: string): boolean => line.toLowerCase().includes(search.trim().toLowerCase());
  return (
    <section className="panel">
      <div className="toolbar">
        <SearchBox label="Filter lines" />
        <Segments label="Source" options={Object.entries(LOGS)} value={part} onChange={setSource} />
      </div>
      <Loaded query={useDetails(host, part)}>
        {({ log }) => (
          <div className="log" role="group" aria-label="Log lines" tabIndex={0}>
            <pre>{log.filter(matches).join("\n") || "No matching lines"}</pre>
          </div>
        )}
      </Loaded>
    </section>
  );
}
