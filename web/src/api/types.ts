// Short names for the types that `npm run types` generates from the OpenAPI description.

import type { components, operations } from "./schema";

export type Schema = components["schemas"];
export type Kind = Schema["Kind"];
export type Verb = Schema["Verb"];
export type Vm = Schema["Vm"];
export type VmSpec = Schema["VmSpec"];
export type Host = Schema["Host"];
export type Pool = Schema["Pool"];
export type Load = Schema["Load"];
export type AnyObject = Schema[Kind];
export type ListQuery = NonNullable<operations["list_vm"]["parameters"]["query"]>;
export type List<K extends Kind> = Omit<Schema["VmList"], "items"> & { items: Schema[K][] };
