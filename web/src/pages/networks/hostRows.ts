// What each host reports about a network, and what a check has found there.

import type { Schema } from "../../api/types";

/** Rows in the table of hosts. Those with a finding come first. */
const HOSTS_MAX = 100;

export function rowsOf({ status }: Schema["Network"], check?: Schema["NetworkCheck"]) {
  const rows = Object.entries(status.hosts ?? {}).map(([host, { problem, warning }]) => {
    const probed = check?.hosts[host];
    const failure =
      problem ??
      probed?.problem ??
      (probed?.blocked && `guests get no ${probed.blocked.join(", no ")}`) ??
      (probed?.missing && `nothing arrives from ${probed.missing.join(", ")}`);
    const small = check && probed?.mtu && probed.mtu < check.mtu && `packets of ${check.mtu} bytes are lost`;
    const remedies = probed?.remedies?.map((command) => `as root, run: ${command}`) ?? [];
    const findings = [failure, small, !probed?.blocked && warning, ...(probed?.firewall ?? []), ...remedies]
      .filter(Boolean)
      .join("; ");
    return { host, probed, findings, state: failure ? "Failed" : findings ? "Warning" : "Ready" };
  });
  return rows.sort((a, b) => Number(!a.findings) - Number(!b.findings)).slice(0, HOSTS_MAX);
}
