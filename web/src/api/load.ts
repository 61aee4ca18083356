// The load of VMs, hosts and pools. It is no part of the objects, so it is polled.

import { keepPreviousData, useQuery, type UseQueryResult } from "@tanstack/react-query";
import { api, result } from "./client";
import type { operations } from "./schema";
import type { Schema } from "./types";

/** Hosts take a sample about this often. */
const SAMPLE_INTERVAL_MS = 10_000;

export type Measured = "vms" | "hosts" | "pools";
type LoadQuery = NonNullable<operations["list_vm_load"]["parameters"]["query"]>;
export type Loads = Schema["Loads"] & { byName: Map<string, Schema["ObjectLoad"]> };

const withIndex = (loads: Schema["Loads"]): Loads => ({
  ...loads,
  byName: new Map(loads.items.map((item) => [item.name, item])),
});

export function useLoads(of: Measured, query: LoadQuery, intervalMs = SAMPLE_INTERVAL_MS): Loads | undefined {
  return useQuery({
    queryKey: ["load", of, query],
    queryFn: ({ signal }) => result(api.GET(`/v1/load/${of}`, { params: { query }, signal })),
    select: withIndex,
    placeholderData: keepPreviousData,
    refetchInterval: intervalMs,
    enabled: query.names !== "",
  }).data;
}

export const namesOf = (objects: { metadata: { name: string } }[] = []): string =>
  objects.map(({ metadata }) => metadata.name).join(",");

export function useHistory(of: Measured, name: string, span_s: number): UseQueryResult<Schema["LoadHistory"]> {
  return useQuery({
    queryKey: ["history", of, name, span_s],
    queryFn: () => result(api.GET(`/v1/${of}/{name}/load`, { params: { path: { name }, query: { span_s } } })),
    refetchInterval: ({ state: { data } }) =>
      Math.max(SAMPLE_INTERVAL_MS, data?.points.length ? data.step_s * 1000 : 0),
  });
}
