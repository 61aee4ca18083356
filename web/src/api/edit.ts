// The only ways in which the portal changes a stored object. None can undo somebody else's change.

import { api, hasCode, result } from "./client";
import { difference, merge } from "./merge";
import { plannedSpec, specFor } from "./nextStart";
import { get, member, named } from "./objects";
import type { AnyObject, Schema, Vm, VmSpec } from "./types";

/** A write between reading and writing is rare, so a second try is nearly always the last. */
const TRIES_MAX = 3;

type Part<T> = T extends (infer Item)[] ? Part<Item>[] : T extends object ? { [F in keyof T]?: Part<T[F]> } : T;

/** Some fields of an object. A list of devices needs only the items in question, each with its name or MAC address. */
export type Fields<T extends AnyObject> = Part<Pick<T, "metadata" | "spec">>;

/** A patch replaces whole lists, so it is made from the object as it is now, and sent with that revision. */
async function update<T extends AnyObject>(
  object: T,
  change: (current: T) => unknown,
  tries = TRIES_MAX,
): Promise<void> {
  const { kind, metadata } = object;
  const current = (await get(kind, metadata.uid)) as T;
  const patch = difference(current, change(current)) as Schema["MergePatch"] | undefined;
  if (!patch) return;
  const body = { ...patch, metadata: { ...patch.metadata, revision: current.metadata.revision } };
  const headers = { "Content-Type": "application/merge-patch+json" };
  try {
    // eslint-disable-next-line no-restricted-syntax -- the one place
    await result(api.PATCH(member(kind), { ...named(metadata.uid), body, headers }));
  } catch (error) {
    if (tries > 1 && hasCode(error, "stale_revision")) return update(object, change, tries - 1);
    throw error;
  }
}

/** Stores what differs between `before` and `after`. Throws a `Conflict` if that has changed since `opened` was read. */
export function saveEdit<T extends AnyObject>(opened: T, before: Fields<T>, after: Fields<T>): Promise<void> {
  return update(opened, (current) => merge({ opened, before, after, current }));
}

/** Adds items to a list of the spec. They are made from the object as it is now, so that their names can be free ones. */
export function append<T extends AnyObject, List extends keyof T["spec"]>(
  object: T,
  list: List,
  itemsFor: (current: T) => NonNullable<T["spec"][List]> & unknown[],
): Promise<void> {
  return update(object, (current) => {
    const spec: T["spec"] = current.spec;
    return { ...current, spec: { ...spec, [list]: [...((spec[list] ?? []) as unknown[]), ...itemsFor(current)] } };
  });
}

const planned = (vm: Vm): Vm => ({ ...vm, spec: plannedSpec(vm) });

function updatePlanned(vm: Vm, change: (current: Vm) => Vm): Promise<void> {
  return update(vm, (current) => {
    const wanted = change(planned(current));
    return { ...wanted, spec: specFor(current, wanted.spec) };
  });
}

/** Like `saveEdit`, for the planned spec of a VM: what it cannot take now is stored for its next start. */
export const saveVmEdit = (vm: Vm, before: Fields<Vm>, after: Fields<Vm>): Promise<void> =>
  updatePlanned(vm, (current) => merge({ opened: planned(vm), before, after, current }) as Vm);

/** Like `append`, in the same way. */
export function addDevice<List extends "disks" | "cdroms" | "nics">(
  vm: Vm,
  list: List,
  deviceFor: (current: Vm) => NonNullable<VmSpec[List]>[number],
): Promise<void> {
  return updatePlanned(vm, (current) => ({
    ...current,
    spec: { ...current.spec, [list]: [...(current.spec[list] ?? []), deviceFor(current)] },
  }));
}
