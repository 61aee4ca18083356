// The counters of each vCPU, disk and NIC. The VM's host reads them on request.

import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, messageOf, result } from "../../api/client";
import { named } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { bytes, capitalized, count, duration, number } from "../../format";
import { Button } from "../../ui/Button";
import { Facts } from "../../ui/display";
import { Panel } from "../../ui/Page";
import { Notice } from "../../ui/states";

const io = (counters: Schema["IoCounters"]): string =>
  `${bytes(counters.bytes)} in ${count(counters.requests, "request")}`;

const traffic = (counters: Schema["PacketCounters"]): string =>
  `${bytes(counters.bytes)} in ${count(counters.packets, "packet")} (${number(counters.dropped)} dropped)`;

const factsOf = ({ vcpus, disks, nics }: Schema["GuestStatistics"]): Record<string, string> =>
  Object.fromEntries([
    ...vcpus.map(({ cpu_ms, host_cpu }, index) => [
      `vCPU ${index}`,
      `${duration(Math.round(cpu_ms / 1000))}, last on CPU ${host_cpu}`,
    ]),
    ...Object.entries(disks).map(([name, { read, write }]) => [`Disk ${name}`, `Read ${io(read)}, wrote ${io(write)}`]),
    ...nics.map(({ index, received, sent }) => [
      `NIC ${index}`,
      `Received ${traffic(received)}, sent ${traffic(sent)}`,
    ]),
  ]);

export function Counters({ vm: { metadata, status } }: { vm: Vm }): ReactNode {
  const { data, error, refetch } = useQuery({
    queryKey: ["counters", metadata.uid, status.incarnation],
    queryFn: () => result(api.GET("/v1/vms/{name}/counters", named(metadata.uid))),
    enabled: false,
    retry: false,
  });
  return (
    <Panel title="Counters" actions={<Button onClick={() => void refetch()}>Read counters</Button>}>
      <p className="muted">Totals since the start or the last migration.</p>
      {error ? (
        <Notice tone="warning">{capitalized(messageOf(error))}</Notice>
      ) : (
        data && <Facts facts={factsOf(data)} />
      )}
    </Panel>
  );
}
