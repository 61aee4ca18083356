import { useState, type ReactNode } from "react";
import { useProjects } from "../../api/account";
import { messageOf } from "../../api/client";
import { saveEdit } from "../../api/edit";
import { get, list } from "../../api/objects";
import type { Vm } from "../../api/types";
import { FormDialog, Input, NumberInput, Row, Select } from "../../ui/Form";
import { labelsText } from "../../ui/quoting";
import { InputError, type Values } from "../../ui/values";
import { VmChecks } from "../choices";
import { projectOf } from "../vms/facts";
import { DEFAULT_WEIGHT } from "./hostRules";
import { labelOf, nameOf, replaceRule, ruleOf, titleOf, type Rule } from "./rules";

const WANTS = [
  ["apart", "Apart (anti-affinity)"],
  ["together", "Together (affinity)"],
] as const;
const SCOPES = [
  ["host", "Host"],
  ["rack", "Rack"],
  ["zone", "Zone"],
] as const;
const OTHERS = [
  ["", "Each other"],
  ["label", "VMs with a label"],
] as const;

/** Can be repeated, as after a failure in the middle of several VMs. */
export async function saveRule(name: string, removed?: Rule, added?: Rule): Promise<void> {
  const vm = await get("Vm", name);
  await saveEdit(vm, replaceRule(vm), replaceRule(vm, removed, added)).catch((cause: unknown) => {
    throw new Error(`VM ${name}: ${messageOf(cause)}`, { cause });
  });
}

/** Two rules of one name would share their label, and so act as one. */
async function refuseTakenName(rule: Rule, own: string[]): Promise<void> {
  const { items } = await list("Vm", { label_selector: labelOf(rule).join("="), fields: "metadata.name" });
  if (items.some(({ metadata }) => !own.includes(metadata.name)))
    throw new InputError("name", "another rule has this name; edit that rule to add VMs to it");
}

function RuleFields({ rule }: { rule?: Rule }): ReactNode {
  const [isByLabel, setByLabel] = useState(!!rule && !nameOf(rule));
  const [isPreferred, setPreferred] = useState(!!rule?.weight);
  return (
    <>
      <Row>
        <Select name="wants" label="Keep the VMs" options={WANTS} defaultValue={rule?.wants} />
        <Select name="over" label="By" options={SCOPES} defaultValue={rule?.over} />
      </Row>
      <Row>
        <Select
          name="others"
          label="Relative to"
          options={OTHERS}
          value={isByLabel ? "label" : ""}
          onChange={({ target }) => setByLabel(!!target.value)}
        />
        {isByLabel && (
          <Input name="with" label="Label" placeholder="app=db" defaultValue={labelsText(rule?.with)} required />
        )}
        {!isByLabel && (
          <Input
            name="name"
            label="Name of the rule"
            placeholder="databases"
            defaultValue={rule && nameOf(rule)}
            required
          />
        )}
      </Row>
      <Row>
        <Select
          name="strength"
          label="Strength"
          hint={isPreferred ? "A VM starts even if no host fits the rule." : "A VM waits if no host fits the rule."}
          options={["Required", "Preferred"]}
          value={isPreferred ? "Preferred" : "Required"}
          onChange={({ target }) => setPreferred(target.value === "Preferred")}
        />
        {isPreferred && (
          <NumberInput
            name="weight"
            label="Weight"
            hint="1 to 100."
            defaultValue={rule?.weight ?? DEFAULT_WEIGHT}
            required
          />
        )}
      </Row>
    </>
  );
}

/** Edits the rule that `vms` have, or adds one and offers them for it. */
export function RuleDialog({ rule, vms = [] }: { rule?: Rule; vms?: Vm[] }): ReactNode {
  const [projects, [picked, setPicked]] = [useProjects("update", "Vm"), useState(vms[0] && projectOf(vms[0]))];
  const [project, had] = [picked ?? projects[0], vms.map(({ metadata }) => metadata.name)];
  const save = async (values: Values): Promise<string> => {
    const [edited, names] = [ruleOf(values), values.all("vms")];
    const all = [...new Set([...names, ...(rule ? had : [])])];
    if (names.length < (nameOf(edited) ? 2 : 1))
      throw new Error(nameOf(edited) ? "choose at least two VMs" : "choose a VM");
    if (nameOf(edited) && nameOf(edited) !== (rule && nameOf(rule))) await refuseTakenName(edited, all);
    for (const name of all) await saveRule(name, rule, names.includes(name) ? edited : undefined);
    return `Saved the rule ${titleOf(edited)}`;
  };
  return (
    <FormDialog
      title={rule ? `Edit the rule ${titleOf(rule)}` : "Add a placement rule"}
      submit={rule ? "Save" : "Add rule"}
      onSubmit={save}
    >
      <RuleFields rule={rule} />
      {vms.length === 0 && projects.length > 1 && (
        <Select name="project" label="Project" options={projects} onChange={({ target }) => setPicked(target.value)} />
      )}
      <VmChecks
        key={project}
        name="vms"
        label="VMs"
        hint="The rule applies when a VM starts or migrates."
        project={project}
        defaultChecked={had}
      />
    </FormDialog>
  );
}
