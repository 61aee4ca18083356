// The placement rules of all VMs.

import { Pencil, SearchX, Server, Split, Trash2 } from "lucide-react";
import type { ReactNode } from "react";
import { ANYWHERE, currentProject, useCan } from "../api/account";
import { useAll } from "../api/objects";
import type { Vm } from "../api/types";
import { count } from "../format";
import { useStore } from "../store";
import { AddButton } from "../ui/AddButton";
import { confirm } from "../ui/confirm";
import { openDialog } from "../ui/Dialog";
import { ObjectLink } from "../ui/display";
import { Menu, type Actions } from "../ui/Menu";
import { SearchBox } from "../ui/ObjectList";
import { Page, Panel } from "../ui/Page";
import { Empty, Loaded } from "../ui/states";
import { Table } from "../ui/Table";
import { useParam } from "../url";
import { EditHostRules } from "./rules/EditHostRules";
import { RuleDialog, saveRule } from "./rules/RuleDialog";
import { goalText, hostRuleTexts, sharedRules, strengthText, titleOf, type SharedRule } from "./rules/rules";
import { RuleState } from "./rules/RuleState";
import { EditButton } from "./vm/EditButton";

const QUERY = {
  field_selector: "spec.placement",
  fields: "kind,metadata,spec.project,spec.placement,status.phase,status.host_name",
};
/** VMs in the row of a rule. The others are counted. */
const VMS_SHOWN = 8;
/** The state of each rule takes a request. */
const ROWS_SHOWN = 30;

function actionsOf({ rule, vms }: SharedRule): Actions {
  const remove = (): void =>
    confirm({
      title: `Delete the rule ${titleOf(rule)}?`,
      submit: "Delete",
      consequence: `It is removed from ${count(vms.length, "VM")}. No VM moves because of that.`,
      run: async () => {
        for (const { metadata } of vms) await saveRule(metadata.name, rule);
      },
    });
  return [
    { label: "Edit", icon: Pencil, run: () => openDialog(<RuleDialog {...{ rule, vms }} />) },
    { label: "Delete", icon: Trash2, isDangerous: true, run: remove },
  ];
}

const Members = ({ vms }: { vms: Vm[] }): ReactNode => (
  <span className="tags">
    {vms.slice(0, VMS_SHOWN).map(({ metadata: { name } }) => (
      <span key={name}>
        <ObjectLink kind="Vm" name={name} />
      </span>
    ))}
    {vms.length > VMS_SHOWN && <span>and {vms.length - VMS_SHOWN} more</span>}
  </span>
);

function AmongVms({ rules }: { rules: SharedRule[] }): ReactNode {
  const can = useCan();
  if (rules.length === 0)
    return (
      <Empty icon={Split} title="No rules yet">
        Keep VMs apart so that one failure cannot stop them all, or together if they exchange much data.
      </Empty>
    );
  return (
    <Table
      label="Rules among VMs"
      rows={rules}
      keyOf={({ key }) => key}
      columns={[
        { title: "Name or label", cell: ({ rule }) => <b>{titleOf(rule)}</b> },
        rules.some(({ project }) => project !== rules[0]?.project) && {
          title: "Project",
          cell: ({ project }) => project,
        },
        { title: "Placement", cell: ({ rule }) => goalText(rule) },
        { title: "Strength", cell: ({ rule }) => strengthText(rule) },
        { title: "Matches", cell: ({ isProjectOnly }) => (isProjectOnly ? "Its project" : "All projects") },
        { title: "VMs", look: "text", cell: ({ vms }) => <Members vms={vms} /> },
        { title: "State", cell: (shared) => <RuleState shared={shared} /> },
        {
          title: "Actions",
          look: "end",
          cell: (shared) =>
            can("update", "Vm", shared.project) && (
              <Menu label={`Actions for ${titleOf(shared.rule)}`} actions={actionsOf(shared)} />
            ),
        },
      ]}
    />
  );
}

function AboutHosts({ vms }: { vms: Vm[] }): ReactNode {
  if (vms.length === 0)
    return (
      <Empty icon={Server} title="No VM is limited to certain hosts">
        Use “Choose hosts” on the summary of a VM.
      </Empty>
    );
  return (
    <Table
      label="Rules about hosts"
      rows={vms}
      keyOf={({ metadata }) => metadata.name}
      columns={[
        {
          title: "VM",
          cell: ({ metadata }) => (
            <b>
              <ObjectLink kind="Vm" name={metadata.name} />
            </b>
          ),
        },
        { title: "Rules", look: "text", cell: ({ spec }) => hostRuleTexts(spec.placement).join(". ") },
        {
          title: "Actions",
          look: "end",
          cell: (vm) => <EditButton vm={vm} form={EditHostRules} what={`hosts for ${vm.metadata.name}`} />,
        },
      ]}
    />
  );
}

const Rest = ({ total }: { total: number }): ReactNode =>
  total > ROWS_SHOWN && (
    <p className="pager">
      {ROWS_SHOWN} of {total} are shown. Search to find the others.
    </p>
  );

function Lists({ vms }: { vms: Vm[] }): ReactNode {
  const search = useParam("search")[0].trim().toLowerCase();
  const matches = (vms: Vm[], texts: string[]): boolean =>
    texts.length > 0 &&
    [...texts, ...vms.map(({ metadata }) => metadata.name)].some((text) => text.toLowerCase().includes(search));
  const rules = sharedRules(vms).filter(({ rule, vms }) => matches(vms, [titleOf(rule)]));
  const limited = vms.filter((vm) => matches([vm], hostRuleTexts(vm.spec.placement)));
  const noMatch = search && <Empty icon={SearchX} title="No rules match" />;
  return (
    <>
      {vms.length > 0 && <SearchBox label="Search rules and VMs" />}
      <Panel title="Among VMs" isFlush>
        {(rules.length === 0 && noMatch) || <AmongVms rules={rules.slice(0, ROWS_SHOWN)} />}
        <Rest total={rules.length} />
      </Panel>
      <Panel title="About hosts" isFlush>
        {(limited.length === 0 && noMatch) || <AboutHosts vms={limited.slice(0, ROWS_SHOWN)} />}
        <Rest total={limited.length} />
      </Panel>
    </>
  );
}

export default function Rules(): ReactNode {
  const query = useAll("Vm", { ...QUERY, project: useStore(currentProject) });
  const add = useCan()("update", "Vm", ANYWHERE) && <AddButton dialog={<RuleDialog />}>Add rule</AddButton>;
  return (
    <Page title="Placement rules" actions={add}>
      <Loaded query={query}>{(vms) => <Lists vms={vms} />}</Loaded>
    </Page>
  );
}
