import { Network as NetworkIcon } from "lucide-react";
import type { ReactNode } from "react";
import { useCan, type Can } from "../../api/account";
import type { Schema } from "../../api/types";
import { AddButton } from "../../ui/AddButton";
import { deletion } from "../../ui/confirm";
import { None, ObjectLink, Status } from "../../ui/display";
import type { Actions } from "../../ui/Menu";
import { menuColumn, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import { NewNetwork } from "./NewNetwork";

export type Network = Schema["Network"];

export function kindOf({ spec }: Network): string {
  if (spec.host_defined) return "Defined by agents";
  const lan = spec.bridge ?? spec.uplink;
  if (lan) return `${spec.vlan ? `VLAN ${spec.vlan}` : "LAN"} on ${lan}`;
  return spec.isolated ? "Isolated overlay" : "Overlay with NAT";
}

export function stateOf({ status }: Network): string {
  return Object.values(status.hosts ?? {}).some(({ problem, warning }) => problem || warning) ? "Warning" : "Ready";
}

export function hostsOf({ status }: Network): string {
  const hosts = Object.values(status.hosts ?? {});
  return `${hosts.filter(({ problem }) => !problem).length} of ${hosts.length}`;
}

export const actionsOf = (network: Network, can: Can): Actions => [
  !network.spec.host_defined &&
    can("delete", "Network", network.spec.project) && {
      ...deletion(network, "Its settings are lost."),
      obstacle: network.status.nics ? "is in use" : undefined,
    },
];

export function NetworkList(): ReactNode {
  const can = useCan();
  const tools = can("create", "Network") && can("operate", "Host") && (
    <AddButton dialog={<NewNetwork />}>Create network</AddButton>
  );
  return (
    <ObjectList
      noun="networks"
      listing={useListing("Network")}
      tools={tools}
      empty={
        <Empty icon={NetworkIcon} title="No networks yet" action={tools}>
          A network connects VMs across all hosts, or to your LAN.
        </Empty>
      }
      columns={[
        { title: "Name", sort: "name", cell: ({ metadata }) => <ObjectLink kind="Network" name={metadata.name} /> },
        { title: "State", cell: (network) => <Status state={stateOf(network)} /> },
        { title: "Kind", cell: kindOf },
        {
          title: "Subnet",
          cell: ({ spec }) => (spec.subnet ? <span className="address">{spec.subnet}</span> : <None />),
        },
        { title: "Project", look: "minor", cell: ({ spec }) => spec.project ?? "all" },
        { title: "Cards", look: "minor", cell: ({ spec, status }) => (spec.host_defined ? <None /> : status.nics) },
        { title: "Hosts", look: "minor", cell: hostsOf },
        menuColumn((network: Network) => actionsOf(network, can)),
      ]}
    />
  );
}
