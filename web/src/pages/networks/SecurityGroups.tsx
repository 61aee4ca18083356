import { Minus, Plus, Shield } from "lucide-react";
import { useState, type ReactNode } from "react";
import { ANYWHERE, currentProject, useCan, type Can } from "../../api/account";
import { append, saveEdit } from "../../api/edit";
import { create } from "../../api/objects";
import type { Schema } from "../../api/types";
import { useStore } from "../../store";
import { AddButton } from "../../ui/AddButton";
import { deletion } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { Tags } from "../../ui/display";
import { FormDialog, Input, Row, Select } from "../../ui/Form";
import type { Actions } from "../../ui/Menu";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import type { Values } from "../../ui/values";
import { ProjectSelect } from "../choices";

type Group = Schema["SecurityGroup"];
type Rule = Schema["SecurityRule"];

/** Rules in a row of the list. The others are counted. */
const RULES_SHOWN = 12;

/** As the command line writes it. */
const textOf = ({ direction, protocol, protocol_number, ports, group, subnet }: Rule): string =>
  `${protocol === "other" ? `proto/${protocol_number}` : protocol}${ports ? `/${ports}` : ""} ${direction === "outbound" ? "to" : "from"} ${group ? `group ${group}` : (subnet ?? "anywhere")}`;

const rulesOf = ({ spec }: Group): string[] => [...new Set(spec.rules?.map(textOf))];

function NewGroup(): ReactNode {
  const save = async (values: Values): Promise<string> => {
    await create("SecurityGroup", {
      metadata: { name: values.text("name") },
      spec: { project: values.text("project") },
    });
    return `Created security group ${values.text("name")}`;
  };
  return (
    <FormDialog shape="box" title="Create a security group" submit="Create group" onSubmit={save}>
      <Input name="name" label="Name" hint="Cards in it accept no connection until you add a rule." required />
      <ProjectSelect kind="SecurityGroup" />
    </FormDialog>
  );
}

function AddRule({ group }: { group: Group }): ReactNode {
  const [protocol, setProtocol] = useState("tcp");
  const save = async (values: Values): Promise<string> => {
    const peer = values.optional("peer");
    const rule: Rule = {
      direction: values.text("direction") as Rule["direction"],
      protocol: values.text("protocol") as Rule["protocol"],
      ports: values.optional("ports"),
      protocol_number: values.integer("protocol_number"),
      [/[/:]|^[\d.]+$/.test(peer ?? "") ? "subnet" : "group"]: peer,
    };
    await append(group, "rules", () => [rule]);
    return `Changed ${group.metadata.name}`;
  };
  return (
    <FormDialog shape="box" title={`Add a rule to ${group.metadata.name}`} submit="Allow" onSubmit={save}>
      <Select
        name="direction"
        label="Direction"
        options={["inbound", "outbound"]}
        hint="The first outbound rule forbids all other outbound connections."
      />
      <Row>
        <Select
          name="protocol"
          label="Protocol"
          options={["tcp", "udp", "icmp", "any", "other"]}
          onChange={({ target }) => setProtocol(target.value)}
        />
        {protocol === "other" ? (
          <Input name="protocol_number" label="Protocol number" inputMode="numeric" required />
        ) : (
          <Input name="ports" label="Ports" placeholder="All" />
        )}
      </Row>
      <Input
        name="peer"
        paths="group subnet"
        label="Other end"
        placeholder="Anywhere"
        hint="A security group or a subnet."
      />
    </FormDialog>
  );
}

function RemoveRule({ group }: { group: Group }): ReactNode {
  const save = async (values: Values): Promise<string> => {
    const rules = group.spec.rules?.filter((rule) => textOf(rule) === values.text("rule"));
    await saveEdit(group, { spec: { rules } }, { spec: { rules: [] } });
    return `Changed ${group.metadata.name}`;
  };
  return (
    <FormDialog shape="box" title={`Remove a rule of ${group.metadata.name}`} submit="Remove" onSubmit={save}>
      <Select name="rule" label="Rule" options={rulesOf(group)} hint="Connections that are open stay so." />
    </FormDialog>
  );
}

function actionsOf(group: Group, can: Can): Actions {
  const mayEdit = can("update", "SecurityGroup", group.spec.project);
  return [
    mayEdit && { label: "Add rule", icon: Plus, run: () => openDialog(<AddRule group={group} />) },
    mayEdit && {
      label: "Remove rule",
      icon: Minus,
      obstacle: group.spec.rules ? undefined : "has none",
      run: () => openDialog(<RemoveRule group={group} />),
    },
    can("delete", "SecurityGroup", group.spec.project) && {
      ...deletion(group, "Its rules are lost."),
      obstacle: group.status.vms ? "is in use" : undefined,
    },
  ];
}

function Rules({ group }: { group: Group }): ReactNode {
  const rules = rulesOf(group);
  return (
    <Tags
      items={
        rules.length > RULES_SHOWN ? [...rules.slice(0, RULES_SHOWN), `and ${rules.length - RULES_SHOWN} more`] : rules
      }
    />
  );
}

export function SecurityGroups(): ReactNode {
  const can = useCan();
  const tools = can("create", "SecurityGroup", ANYWHERE) && <AddButton dialog={<NewGroup />}>Create group</AddButton>;
  return (
    <ObjectList
      noun="security groups"
      listing={useListing("SecurityGroup", { project: useStore(currentProject) })}
      tools={tools}
      empty={
        <Empty icon={Shield} title="No security groups yet" action={tools}>
          A security group is a firewall for the network cards in it.
        </Empty>
      }
      columns={[
        NAME,
        { title: "Project", look: "minor", cell: ({ spec }) => spec.project },
        { title: "VMs", cell: ({ status }) => status.vms },
        { title: "Allows", look: "text", cell: (group) => <Rules group={group} /> },
        menuColumn((group: Group) => actionsOf(group, can)),
      ]}
    />
  );
}
