import { Minus, Plus, Shield } from "lucide-react";
import type { ReactNode } from "react";
import { ANYWHERE, currentProject, useCan, type Can } from "../../api/account";
import { append, saveEdit } from "../../api/edit";
import { create } from "../../api/objects";
import type { Schema } from "../../api/types";
import { useStore } from "../../store";
import { AddButton } from "../../ui/AddButton";
import { deletion } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { Tags } from "../../ui/display";
import { FormDialog, Input, Select } from "../../ui/Form";
import type { Actions } from "../../ui/Menu";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import type { Values } from "../../ui/values";
import { ProjectSelect } from "../choices";
import { projectOf } from "../vms/facts";
import { SecurityRuleFields } from "./SecurityRuleFields";
import { securityRuleOf, securityRuleText } from "./securityRules";

type Group = Schema["SecurityGroup"];

/** Rules in a row of the list. The others are counted. */
const RULES_SHOWN = 12;

const rulesOf = ({ spec }: Group): string[] => [...new Set(spec.rules?.map(securityRuleText))];

function NewGroup(): ReactNode {
  const save = async (values: Values): Promise<string> => {
    const { metadata } = await create("SecurityGroup", {
      metadata: { name: values.text("name") },
      spec: { project: values.text("project") },
    });
    return `Created security group ${metadata.name}`;
  };
  return (
    <FormDialog shape="box" title="Create a security group" submit="Create group" onSubmit={save}>
      <Input name="name" label="Name" hint="Cards in it accept no connection until you add a rule." required />
      <ProjectSelect kind="SecurityGroup" />
    </FormDialog>
  );
}

function AddRule({ group }: { group: Group }): ReactNode {
  const save = async (values: Values): Promise<string> => {
    await append(group, "rules", () => [securityRuleOf(values)]);
    return `Changed ${group.metadata.name}`;
  };
  return (
    <FormDialog shape="box" title={`Add a rule to ${group.metadata.name}`} submit="Allow" onSubmit={save}>
      <SecurityRuleFields project={projectOf(group)} />
    </FormDialog>
  );
}

function RemoveRule({ group }: { group: Group }): ReactNode {
  const save = async (values: Values): Promise<string> => {
    const rules = group.spec.rules?.filter((rule) => securityRuleText(rule) === values.text("rule"));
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
