// Divides an edit of a VM between its spec and `spec.next`, which holds what cannot change while the VM has a process.

import { FIELD_CLASSES } from "./fields";
import { isSame, merge } from "./merge";
import type { Vm, VmSpec } from "./types";

export type SpecField = keyof VmSpec;

/** A VM has only one version of these: the API ignores them in `next`. */
const isSingle = (field: SpecField): boolean => ["policy", "identity"].includes(FIELD_CLASSES[field]);

export function changedFields(one: VmSpec, other: VmSpec): SpecField[] {
  const fields = Object.keys({ ...one, ...other }) as SpecField[];
  return fields.filter((field) => !isSame(one[field], other[field]));
}

const pick = (spec: VmSpec, fields: SpecField[]): Partial<VmSpec> =>
  Object.fromEntries(fields.map((field) => [field, spec[field]]));

/** A process, or the saved memory of one. */
export const hasProcess = ({ status }: Vm): boolean =>
  ["Starting", "Running", "Paused"].includes(status.phase) || !!status.saved;

function waits(vm: Vm, wanted: VmSpec, field: SpecField): boolean {
  if (!hasProcess(vm) || isSingle(field) || FIELD_CLASSES[field] === "live") return false;
  // Only the channel is hardware, not what it may be used for.
  if (field === "guest_agent") return !vm.spec.guest_agent !== !wanted.guest_agent;
  // A number of vCPUs has to fit its topology, so the two change together.
  if (["cpus", "hotplug"].includes(field) && !isSame(vm.spec.topology, wanted.topology)) return true;
  return FIELD_CLASSES[field] !== "hot_plug" || !!vm.status.saved;
}

/** The fields of `wanted` that the VM can get only at its next start. */
export const deferredFields = (vm: Vm, wanted: VmSpec): SpecField[] =>
  changedFields(vm.spec, wanted).filter((field) => waits(vm, wanted, field));

/** The fields that `spec.next` will change. */
export const nextFields = ({ spec }: Vm): SpecField[] =>
  changedFields(spec, spec.next ?? spec).filter((field) => !isSingle(field));

/** The spec that forms show and edit: the current one, with the changes that had to wait. */
export function plannedSpec(vm: Vm): VmSpec {
  const next = vm.spec.next ?? vm.spec;
  return { ...vm.spec, ...pick(next, deferredFields(vm, next)) };
}

/** The spec to store, so that `wanted` becomes the planned one. */
export function specFor(vm: Vm, wanted: VmSpec): VmSpec {
  const [planned, deferred] = [plannedSpec(vm), deferredFields(vm, wanted)];
  const spec = { ...wanted, ...pick(vm.spec, deferred) };
  const changed = changedFields(planned, wanted);
  // The API itself repeats a change in a next spec that is sent back unchanged.
  if (![...deferred, ...deferredFields(vm, planned)].some((field) => changed.includes(field))) return spec;
  const current = vm.spec.next ?? vm.spec;
  const next = merge({ opened: current, before: planned, after: wanted, current }, "spec") as VmSpec;
  return { ...spec, next: { ...next, next: undefined } };
}
