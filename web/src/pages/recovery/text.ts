// Recovery plans and their reports in words.

import type { Schema } from "../../api/types";
import { count, mib, relativeTime } from "../../format";

export type RecoveryPlan = Schema["RecoveryPlan"];

export const missedText = ({ status }: RecoveryPlan): string => count(status.missed?.length ?? 0, "VM");

export function drillText({ status }: RecoveryPlan): string {
  const drills = Object.values(status.drills ?? {});
  const last = drills
    .map(({ at }) => at)
    .sort()
    .at(-1);
  const failed = drills.filter(({ took_s }) => typeof took_s !== "number").length;
  return last ? `${relativeTime(last, Date.now())}, ${failed} of ${drills.length} failed` : "Never";
}

/** To the second, because it is compared with the tolerated loss. */
export const lossText = (loss_s: number): string => `${Math.floor(loss_s / 60)} min ${loss_s % 60} s`;

export function startText(vm: Schema["SiteVm"], action: Schema["SiteAction"]): string | undefined {
  if (vm.problem) return "No";
  if (typeof vm.took_s === "number") return `After ${vm.took_s} s`;
  if (!vm.backup || action !== "forecast") return undefined;
  return vm.copy_first_mib ? `After ${mib(vm.copy_first_mib)} are copied` : "At once";
}
