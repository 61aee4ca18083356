// Pools in Ceph and on a SAN: what is pasted from their own tools, and their health.

import type { Pool, Schema } from "../../api/types";
import type { Values } from "../../ui/values";

/** An empty key stays as it is. */
const loginOf = (values: Values, prefix: string): Schema["DiskAuth"] => ({
  user: values.text(`${prefix}_user`).replace(/^client\./, ""),
  password: values.optional(`${prefix}_key`)?.replace(/^key\s*=\s*/, ""),
});

/** Also reads `mon_host` of ceph.conf, where a monitor is `[v2:ADDRESS/0,v1:ADDRESS/0]`. */
const monitorsOf = (text: string): string[] =>
  text
    .replace(/^mon[_ ]host\s*=/, "")
    .replace(/\[(v[12]:[^,\s]+)(,v[12]:[^,\s]+)?\]/g, "$1")
    .split(/[\s,;]+/)
    .filter(Boolean)
    .map((monitor) => monitor.replace(/^v[12]:|\/\d+$/g, ""));

export const cephOf = (values: Values): Pool["spec"]["ceph"] => ({
  monitors: monitorsOf(values.text("monitors")),
  pool: values.text("pool"),
  data_pool: values.optional("data_pool"),
  namespace: values.optional("namespace"),
  auth: loginOf(values, "agent"),
  guest_auth: loginOf(values, "guest"),
});

/** The WWID as multipath has it, from the same spellings that `dunlin pool create --san` takes. */
export function canonicalWwid(typed: string): string {
  const digits = typed
    .toLowerCase()
    .replace(/^(\/dev\/mapper\/|\/dev\/disk\/by-id\/|dm-uuid-mpath-|scsi-|wwn-|naa\.|0x)+/, "")
    .replace(/[:\- ]/g, "");
  if (!/^[0-9a-f]+$/.test(digits)) return typed;
  // An NAA identifier lacks the digit for its type.
  return [16, 32].includes(digits.length) ? `3${digits}` : digits;
}

/** Each warning once, with the hosts that report it. */
export function warningsOf({ status }: Pool): [string, string[]][] {
  const hosts = new Map<string, string[]>();
  for (const [host, { warnings = [] }] of Object.entries(status.hosts ?? {}))
    for (const warning of warnings) hosts.set(warning, [...(hosts.get(warning) ?? []), host]);
  return [...hosts];
}

/** In Ceph's own terms, if a host reaches it. */
export function cephHealthOf(pool: Pool): string {
  if (pool.spec.maintenance || Object.values(pool.status.hosts ?? {}).every(({ problem }) => problem)) return "Unknown";
  const isReported = (health: string): boolean => warningsOf(pool).some(([warning]) => warning.includes(health));
  return ["HEALTH_ERR", "HEALTH_WARN"].find(isReported) ?? "HEALTH_OK";
}
