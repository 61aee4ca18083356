import { useState, type ReactNode } from "react";
import { useProjects } from "../../api/account";
import { create } from "../../api/objects";
import { Checkbox, FormDialog, Input, Row, Select } from "../../ui/Form";
import type { Values } from "../../ui/values";

const KINDS = [
  ["overlay", "Overlay across all hosts"],
  ["bridge", "LAN, on a bridge"],
  ["uplink", "LAN, on an interface"],
] as const;

const OverlayFields = (): ReactNode => (
  <>
    <Row>
      <Input name="subnet" label="Subnet" placeholder="10.90.0.0/24" required />
      <Input name="subnet6" label="IPv6 subnet" placeholder="A unique local one" />
    </Row>
    <Checkbox name="isolated" label="Isolated" hint="Guests reach only each other." />
    <Checkbox name="no_ipv6" label="No IPv6" />
  </>
);

const LanFields = ({ kind }: { kind: string }): ReactNode => (
  <>
    <Input name={kind} label={kind === "bridge" ? "Bridge" : "Interface"} hint="Its name on every host." required />
    <Row>
      <Input name="vlan" label="VLAN" inputMode="numeric" placeholder="None" />
      <Input name="trunk" label="Or VLANs that cards may choose" placeholder="10,20-29" />
    </Row>
    <Checkbox name="filter" label="Filter" hint="Guests can only send with their own addresses." />
    <Row>
      <Input name="subnet" label="Subnet" placeholder="No DHCP" />
      <Input name="range" label="Addresses to assign" placeholder="First-last" />
    </Row>
    <Row>
      <Input name="gateway" label="Router" placeholder="First of the subnet" />
      <Input name="dns" label="DNS servers" />
    </Row>
  </>
);

async function save(values: Values): Promise<string> {
  const texts = ["project", "bridge", "uplink", "trunk", "subnet", "subnet6", "range", "gateway"];
  const spec = {
    ...Object.fromEntries(texts.map((name) => [name, values.optional(name)])),
    ...Object.fromEntries(["isolated", "no_ipv6", "filter"].map((name) => [name, values.flag(name)])),
    vlan: values.integer("vlan"),
    mtu: values.integer("mtu"),
    dns: values.list("dns"),
  };
  await create("Network", { metadata: { name: values.text("name") }, spec });
  return `Created network ${values.text("name")}`;
}

export function NewNetwork(): ReactNode {
  const [kind, setKind] = useState("overlay");
  return (
    <FormDialog title="Create a network" submit="Create network" onSubmit={save}>
      <Row>
        <Input name="name" label="Name" required />
        <Select name="project" label="Project" options={[["", "All projects"], ...useProjects("create", "Network")]} />
      </Row>
      <Row>
        <Select name="kind" label="Kind" options={KINDS} onChange={({ target }) => setKind(target.value)} />
        <Input name="mtu" label="MTU" inputMode="numeric" placeholder="Automatic" />
      </Row>
      {kind === "overlay" ? <OverlayFields /> : <LanFields kind={kind} />}
    </FormDialog>
  );
}
