import { useState, type ReactNode } from "react";
import { ANYWHERE, useCan } from "../../api/account";
import { useAll } from "../../api/objects";
import type { Schema } from "../../api/types";
import { Checkbox, Input, Row, Select, type Option } from "../../ui/Form";
import type { Values } from "../../ui/values";

/** Not a name, so that no network can have it. */
export const PRIVATE = "";
export const NO_NETWORK = "(none)";
const DEFAULT_NETWORK = "default";

export function nicsOf(values: Values): Schema["Nic"][] {
  const network = values.text("network");
  return network === NO_NETWORK ? [] : [{ network: network === PRIVATE ? "user" : { network }, ...portOf(values) }];
}

/** What `PortFields` hold. */
export function portOf(values: Values): Schema["Nic"] {
  const list = (name: string): string[] | undefined => (values.text(name) ? values.list(name) : undefined);
  return {
    ip: values.optional("ip"),
    prefix_len: values.integer("prefix_len"),
    gateway: values.optional("gateway"),
    dns: list("dns"),
    floating: values.optional("floating"),
    default_route: values.flag("default_route") || undefined,
    groups: list("groups"),
    publish: list("publish"),
    vlan: values.integer("vlan"),
    trunk: values.optional("trunk"),
    allow_spoofing: values.flag("allow_spoofing") || undefined,
  };
}

export function useNetworks(): Schema["Network"][] {
  return useAll("Network", { fields: "metadata.name,spec" }, useCan()("read", "Network", ANYWHERE)).data ?? [];
}

/** Whoever sees no networks, as in a cluster below feature level 4, types the name. */
export function NetworkSelect({ mayBeNone }: { mayBeNone?: boolean }): ReactNode {
  const [networks, [picked, setPicked]] = [useNetworks(), useState<string>()];
  if (networks.length === 0)
    return (
      <Input
        name="network"
        label="Network"
        placeholder="Private, with NAT"
        hint="Your admin knows the names of other networks."
        defaultValue={DEFAULT_NETWORK}
      />
    );
  const options: Option[] = [
    [PRIVATE, "Private, with NAT"],
    ...networks.map(({ metadata, spec }): Option => [
      metadata.name,
      spec.project ? `${metadata.name} (only for ${spec.project})` : metadata.name,
    ]),
    ...(mayBeNone ? [[NO_NETWORK, "None"] as const] : []),
  ];
  const hasDefault = networks.some(({ metadata }) => metadata.name === DEFAULT_NETWORK);
  const name = picked ?? (hasDefault ? DEFAULT_NETWORK : PRIVATE);
  const chosen = networks.find(({ metadata }) => metadata.name === name)?.spec;
  return (
    <>
      <Select
        name="network"
        label="Network"
        options={options}
        value={name}
        onChange={({ target }) => setPicked(target.value)}
      />
      {chosen && !chosen.host_defined && <PortFields network={chosen} />}
    </>
  );
}

const StaticFields = ({ nic }: { nic: Schema["Nic"] }): ReactNode => (
  <>
    <Row>
      <Input
        name="prefix_len"
        label="Prefix length"
        inputMode="numeric"
        placeholder="DHCP"
        hint="cloud-init sets a static address at the next start."
        defaultValue={nic.prefix_len ?? ""}
      />
      <Input name="gateway" label="Router" defaultValue={nic.gateway ?? ""} />
    </Row>
    <Input name="dns" label="DNS servers" defaultValue={nic.dns?.join(", ")} />
  </>
);

/** The settings of a card that its managed network offers. */
export function PortFields({ network, nic = {} }: { network: Schema["NetworkSpec"]; nic?: Schema["Nic"] }): ReactNode {
  const isLan = !!(network.bridge ?? network.uplink);
  return (
    <>
      <Row>
        <Input
          name="ip"
          label="IPv4 address"
          placeholder="Automatic"
          hint={nic.mac ? "A running guest is cut off until it renews its lease or restarts." : undefined}
          defaultValue={nic.ip ?? ""}
        />
        <Input
          name="groups"
          label="Security groups"
          placeholder="None: all is allowed"
          defaultValue={nic.groups?.join(", ")}
        />
      </Row>
      {!network.subnet && <StaticFields nic={nic} />}
      {!isLan && !network.isolated && !network.no_subnet && (
        <Row>
          <Input
            name="floating"
            label="Floating address"
            placeholder="None"
            hint="auto, or an address of the cluster's range."
            defaultValue={nic.floating ?? ""}
          />
          <Input
            name="publish"
            label="Published ports"
            placeholder="30080:80"
            hint="Ports of the VM's host that lead to the guest."
            defaultValue={nic.publish?.join(", ")}
          />
        </Row>
      )}
      {isLan && !network.vlan && (
        <Row>
          <Input name="vlan" label="VLAN" inputMode="numeric" defaultValue={nic.vlan ?? ""} />
          <Input name="trunk" label="Tagged VLANs" placeholder="10,20-29" defaultValue={nic.trunk} />
        </Row>
      )}
      <Checkbox
        name="default_route"
        label="Has the default route"
        hint="Otherwise the first card with a router has it."
        defaultChecked={nic.default_route}
      />
      <Checkbox
        name="allow_spoofing"
        label="May send with other addresses"
        hint="For routers and keepalived."
        defaultChecked={nic.allow_spoofing}
      />
    </>
  );
}
