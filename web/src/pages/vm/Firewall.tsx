// The rules of the security groups that a VM's cards are in.

import { Network, Plus, Shield, ShieldOff, Trash2 } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { saveEdit } from "../../api/edit";
import { isAmong, shortName } from "../../api/names";
import type { Schema, Vm } from "../../api/types";
import { capitalized, count } from "../../format";
import { confirm } from "../../ui/confirm";
import { DialogButton } from "../../ui/DialogButton";
import type { Actions } from "../../ui/Menu";
import { Panel } from "../../ui/Page";
import { Empty, Loaded } from "../../ui/states";
import { Table } from "../../ui/Table";
import { useSecurityGroups } from "../choices";
import { useNetworks } from "../create/network";
import { peerText, securityRuleText, trafficText, type SecurityRule } from "../networks/securityRules";
import { projectOf } from "../vms/facts";
import { AddFirewallRule } from "./AddFirewallRule";
import { networkText } from "./devices";
import { deviceMenu } from "./deviceTable";
import { EditButton } from "./EditButton";
import { AddNic, EditNic } from "./nicForms";

type Group = Schema["SecurityGroup"];

interface Entry {
  group: Group;
  rule: SecurityRule;
}

function actionsOf({ group, rule }: Entry): Actions {
  const run = (): void =>
    confirm({
      title: `Remove the rule ${securityRuleText(rule)}?`,
      submit: "Remove",
      consequence: `This changes the group ${group.metadata.name}, which has ${count(group.status.vms ?? 0, "VM")}. Open connections stay open.`,
      run: () => saveEdit(group, { spec: { rules: [rule] } }, { spec: { rules: [] } }),
    });
  return [{ label: "Remove", icon: Trash2, run }];
}

function Card({ vm, nic, groups }: { vm: Vm; nic: Schema["Nic"]; groups: Group[] }): ReactNode {
  const can = useCan();
  const mayEdit = can("update", "Vm", projectOf(vm)) && can("update", "SecurityGroup", projectOf(vm));
  const entries = groups
    .filter((group) => isAmong(group, nic.groups))
    .flatMap((group) => (group.spec.rules ?? []).map((rule) => ({ group, rule })));
  const actions = mayEdit && (
    <>
      <DialogButton dialog={<EditNic {...{ vm, nic }} />}>Choose groups</DialogButton>
      <DialogButton icon={Plus} dialog={<AddFirewallRule {...{ vm, nic, groups }} />}>
        Add rule
      </DialogButton>
    </>
  );
  const empty = nic.groups?.length ? (
    <Empty icon={Shield} title="All inbound connections are blocked">
      The card's security groups have no rules.
    </Empty>
  ) : (
    <Empty icon={ShieldOff} title="All connections are allowed">
      The first rule turns the firewall on.
    </Empty>
  );
  return (
    <Panel title={`Card ${nic.mac} (${networkText(nic)})`} actions={actions} isFlush>
      {entries.length === 0 ? (
        empty
      ) : (
        <Table
          label={`Rules for ${nic.mac}`}
          rows={entries}
          keyOf={({ group, rule }) => `${group.metadata.name} ${securityRuleText(rule)}`}
          columns={[
            { title: "Allows", cell: ({ rule }) => <b>{trafficText(rule)}</b> },
            { title: "Direction", cell: ({ rule }) => capitalized(rule.direction ?? "inbound") },
            { title: "Other end", cell: ({ rule }) => peerText(rule) },
            { title: "Security group", cell: ({ group }) => shortName(group) },
            mayEdit && deviceMenu<Entry>(({ rule }) => securityRuleText(rule), actionsOf),
          ]}
        />
      )}
    </Panel>
  );
}

export function Firewall({ vm }: { vm: Vm }): ReactNode {
  const [query, { nics = [] }] = [useSecurityGroups(projectOf(vm)), vm.spec];
  // So that the dialogs have them when they open.
  useNetworks();
  if (nics.length === 0)
    return (
      <div className="panel">
        <Empty
          icon={Network}
          title="No network cards"
          action={
            <EditButton vm={vm} form={AddNic}>
              Add card
            </EditButton>
          }
        />
      </div>
    );
  return (
    <Loaded query={query}>{(groups) => nics.map((nic) => <Card key={nic.mac} {...{ vm, nic, groups }} />)}</Loaded>
  );
}
