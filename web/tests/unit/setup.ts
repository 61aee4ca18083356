// What modules of the portal expect of a browser when they are loaded. Import this before them.

import type { Vm } from "../../src/api/types";
import { Values } from "../../src/ui/values";

Object.assign(globalThis, {
  location: new URL("https://portal.test/"),
  localStorage: { getItem: () => null, setItem: () => undefined },
  addEventListener: () => undefined,
});

/** A form with these controls. A checked box is `"on"`, and a list is several controls of one name. */
export function form(controls: Record<string, string | string[]>) {
  const data = new FormData();
  for (const [name, values] of Object.entries(controls)) for (const value of [values].flat()) data.append(name, value);
  return new Values(data);
}

/** A running VM, with only the fields that a test needs. */
export const vmWith = (spec: object, status = {}, metadata = {}) =>
  ({
    metadata: { name: "web", ...metadata },
    spec: { mem_mib: 128, ...spec },
    status: { phase: "Running", ...status },
  }) as Vm;
