// Adds a rule for a VM in one step: it creates a security group if needed, and puts the card into it.

import { useState, type ReactNode } from "react";
import { hasCode } from "../../api/client";
import { append, saveEdit } from "../../api/edit";
import { isAmong, shortName } from "../../api/names";
import { create, remove } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { count } from "../../format";
import { FormDialog, Select, type Option } from "../../ui/Form";
import { Notice } from "../../ui/states";
import type { Values } from "../../ui/values";
import { useNetworks } from "../create/network";
import { networkOf } from "../create/nic";
import { SecurityRuleFields } from "../networks/SecurityRuleFields";
import { securityRuleOf, securityRuleText, type SecurityRule } from "../networks/securityRules";
import { projectOf } from "../vms/facts";
import { networkText } from "./devices";

type Group = Schema["SecurityGroup"];

/** A new group is named after its VM, with a number up to this if the name is taken. */
const NAME_TRIES = 9;

async function createGroup(vm: Vm, rule: SecurityRule, number = 1): Promise<Group> {
  const name = shortName(vm) + (number > 1 ? `-${number}` : "");
  try {
    return await create("SecurityGroup", { metadata: { name }, spec: { project: projectOf(vm), rules: [rule] } });
  } catch (error) {
    if (number < NAME_TRIES && hasCode(error, "already_exists")) return createGroup(vm, rule, number + 1);
    throw error;
  }
}

async function allow(vm: Vm, nic: Schema["Nic"], existing: Group | undefined, values: Values): Promise<string> {
  const [rule, network] = [securityRuleOf(values), values.optional("network")];
  const isSame = (other: SecurityRule): boolean => securityRuleText(other) === securityRuleText(rule);
  if (existing) await append(existing, "rules", ({ spec }) => (spec.rules?.some(isSame) ? [] : [rule]));
  const group = existing ?? (await createGroup(vm, rule));
  const groups = isAmong(group, nic.groups) ? nic.groups : [...(nic.groups ?? []), shortName(group)];
  const card = { ...nic, groups, ...(network && { network: { network } }) };
  await saveEdit(vm, { spec: { nics: [nic] } }, { spec: { nics: [card] } }).catch(async (error: unknown) => {
    if (!existing) await Promise.allSettled([remove("SecurityGroup", group.metadata.uid)]);
    throw error;
  });
  return `Allowed ${securityRuleText(rule)}`;
}

/** `groups` are those of the VM's project. */
export function AddFirewallRule({ vm, nic, groups }: { vm: Vm; nic: Schema["Nic"]; groups: Group[] }): ReactNode {
  const project = projectOf(vm);
  const networks = useNetworks().filter(
    ({ spec }) => !spec.host_defined && !spec.no_subnet && (spec.project ?? project) === project,
  );
  const own = groups.find((one) => isAmong(one, nic.groups) && one.status.vms === 1);
  const [name, setName] = useState(own?.metadata.name ?? "");
  const group = groups.find(({ metadata }) => metadata.name === name);
  const options = groups.map(({ metadata: { name }, status }): Option => [
    name,
    `${name} (${count(status.vms ?? 0, "VM")})`,
  ]);
  return (
    <FormDialog
      title={`Add a firewall rule for ${vm.metadata.name}`}
      submit="Allow"
      onSubmit={(values) => allow(vm, nic, group, values)}
    >
      <SecurityRuleFields project={project} />
      <Select
        name="into"
        label="Security group"
        hint="The rule applies to all VMs in the group."
        options={[["", "A new one, for this VM only"], ...options]}
        value={name}
        onChange={({ target }) => setName(target.value)}
      />
      {networks.length > 0 && !networkOf(nic, networks) && (
        <Select
          name="network"
          label="Move the card to"
          hint={`Its network (${networkText(nic)}) has no firewall. The guest gets another address.`}
          options={networks.map(({ metadata }) => metadata.name)}
          defaultValue="default"
        />
      )}
      {!nic.groups?.length && (
        <Notice tone="warning">
          This turns the card's firewall on. It then blocks inbound connections that no rule allows, including SSH.
        </Notice>
      )}
    </FormDialog>
  );
}
