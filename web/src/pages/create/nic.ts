// Reads the fields of a network card.

import type { Schema } from "../../api/types";
import { InputError, type Values } from "../../ui/values";

type Nic = Schema["Nic"];
type Network = Schema["Network"];

// Choices that are not names, so that no network can have them.
export const PRIVATE = "";
export const NO_NETWORK = "(none)";
export const TAP = "(tap)";

export const choiceOf = ({ network = "user" }: Nic): string =>
  typeof network === "string" ? PRIVATE : "tap" in network ? TAP : network.network;

export const networkOf = (nic: Nic, networks: Network[]): Network | undefined =>
  networks.find(({ metadata }) => metadata.name === choiceOf(nic));

/** What `PortFields` hold. An address may be typed with its prefix length, which only a static one needs. */
export function portOf(values: Values): Nic {
  const list = (items: string[]): string[] | undefined => (items.length > 0 ? items : undefined);
  const [, ip, length] = /^(.+?)(?:\s*\/\s*(\d+))?$/.exec(values.text("ip")) ?? [];
  return {
    ip,
    prefix_len: length && values.has("prefix_len") ? Number(length) : values.integer("prefix_len"),
    gateway: values.optional("gateway"),
    dns: list(values.list("dns")),
    floating: values.optional("floating"),
    default_route: values.flag("default_route") || undefined,
    groups: list(values.all("groups")),
    publish: list(values.list("publish")),
    vlan: values.integer("vlan"),
    trunk: values.optional("trunk"),
    allow_spoofing: values.flag("allow_spoofing") || undefined,
  };
}

/** `nic` with what `NetworkFields` hold. */
export function connectionOf(values: Values, nic?: Nic): Nic {
  const choice = values.text("network");
  if (nic && choice === choiceOf(nic)) return values.has("ip") ? { ...nic, ...portOf(values) } : nic;
  return { ...nic, network: choice === PRIVATE ? "user" : { network: choice }, ip6: undefined, ...portOf(values) };
}

/** With colons, hyphens, dots or no separators. */
export function macOf(values: Values): string | undefined {
  const digits = values
    .text("mac")
    .toLowerCase()
    .replace(/[\s:.-]/g, "");
  if (/^([\da-f]{12})?$/.test(digits)) return digits.match(/../g)?.join(":");
  throw new InputError("mac", "enter six pairs of hex digits, such as 52:54:00:12:34:56");
}

/** Why a card on this network would not work: on any host, or on that of its VM. */
export function networkWarning({ metadata: { name }, status }: Network, host?: string | null): string | undefined {
  const hosts = (status.hosts ?? {}) as Record<string, Schema["HostNetwork"]>;
  const problems = Object.values(hosts).map(({ problem }) => problem);
  if (problems.length > 0 && problems.every(Boolean)) return `No host has the network ${name}: ${problems[0]}`;
  const problem = host && hosts[host]?.problem;
  return problem ? `This VM's host ${host} lacks the network ${name}: ${problem}` : undefined;
}
