// Sorts the forecast of high availability by what needs attention.

import type { Schema } from "../../api/types";

type VmForecast = Schema["VmForecast"];

export const PROTECTIONS = ["Unprotected", "Protected", "HA off"] as const;

export const protectionOf = ({ priority, bound_s }: VmForecast): (typeof PROTECTIONS)[number] =>
  typeof priority !== "number" ? "HA off" : bound_s ? "Protected" : "Unprotected";

/** The VMs whose name or host contains the text: unprotected ones first, then by priority. */
export function ranked(vms: VmForecast[], search: string): VmForecast[] {
  const rank = (vm: VmForecast): number => PROTECTIONS.indexOf(protectionOf(vm));
  return vms
    .filter(({ vm, host }) => `${vm} ${host}`.toLowerCase().includes(search.trim().toLowerCase()))
    .sort((a, b) => rank(a) - rank(b) || (b.priority ?? 0) - (a.priority ?? 0));
}

/** The end of a suspension stays in the spec after it has passed. */
export const isSuspended = ({ ha }: Schema["ClusterSpec"], nowMs: number): boolean =>
  Date.parse(ha?.suspended_until ?? "") > nowMs;
