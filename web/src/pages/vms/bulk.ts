// Work on several VMs at once.

import { messageOf } from "../../api/client";
import type { Vm } from "../../api/types";

const orderOf = ({ spec }: Vm): number => spec.start_order?.order ?? 0;

/**
 * Returns the errors: a VM that fails does not stop the others. A page has at most a hundred VMs, so all of one start
 * order are sent at once. Lower orders go first, because a VM waits only for those that have been asked to start.
 */
export async function runInOrder(vms: Vm[], run: (vm: Vm) => Promise<unknown>): Promise<string[]> {
  const errors: string[] = [];
  const attempt = (vm: Vm): Promise<unknown> =>
    run(vm).catch((error: unknown) => errors.push(`${vm.metadata.name}: ${messageOf(error)}`));
  for (const order of new Set(vms.map(orderOf).sort((a, b) => a - b)))
    await Promise.all(vms.filter((vm) => orderOf(vm) === order).map(attempt));
  return errors;
}

export function relabelled({ metadata }: Vm, set: Record<string, string>, removed: string[]): Record<string, string> {
  return {
    ...Object.fromEntries(Object.entries(metadata.labels ?? {}).filter(([key]) => !removed.includes(key))),
    ...set,
  };
}
