import type { UseQueryResult } from "@tanstack/react-query";
import { useCan } from "../../api/account";
import { useAll } from "../../api/objects";
import type { Host } from "../../api/types";

const FIELDS =
  "metadata.name,metadata.uid,spec.zone,spec.rack,spec.cordoned,status.phase,status.standby,status.reserved,status.capabilities.cpus,status.capabilities.mem_mib";

/** A host with only those fields. `spec` is left out if it has none of them. */
export type HostSummary = Pick<Host, "metadata" | "status"> & Partial<Pick<Host, "spec">>;

/** All hosts, small enough to read thousands of them. */
export function useHostSummaries(): UseQueryResult<HostSummary[]> {
  return useAll("Host", { fields: FIELDS }, useCan()("read", "Host"));
}

export const stateOfHost = ({ spec, status }: HostSummary): string =>
  status.standby ? "Standby" : status.phase === "Up" && spec?.cordoned ? "Cordoned" : status.phase;
