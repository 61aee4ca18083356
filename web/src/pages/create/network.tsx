import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { useList } from "../../api/objects";
import type { Schema } from "../../api/types";
import { Input, Select, type Option } from "../../ui/Form";

/** Hosts whose networks are offered. Nearly always all hosts have the same. */
const HOSTS_READ = 200;
/** Not a name, so that no network can have it. */
export const PRIVATE = "";
export const NO_NETWORK = "(none)";

export function nicsOf(network: string): Schema["Nic"][] {
  return network === NO_NETWORK ? [] : [{ network: network === PRIVATE ? "user" : { network } }];
}

/** Networks are known only to hosts, so whoever cannot see those types the name. */
export function NetworkSelect({ mayBeNone }: { mayBeNone?: boolean }): ReactNode {
  const seesHosts = useCan()("read", "Host");
  const hosts =
    useList("Host", { fields: "status.capabilities.networks", limit: HOSTS_READ }, seesHosts).data?.items ?? [];
  if (!seesHosts)
    return (
      <Input
        name="network"
        paths="nics"
        label="Network"
        placeholder="Private, with NAT"
        hint="Or the name of a network, which your admin knows."
      />
    );
  const names = new Set(hosts.flatMap(({ status }) => Object.keys(status?.capabilities?.networks ?? {})));
  const options: Option[] = [
    [PRIVATE, "Private, with NAT"],
    ...names,
    ...(mayBeNone ? [[NO_NETWORK, "None"] as const] : []),
  ];
  return <Select name="network" paths="nics" label="Network" options={options} />;
}
