// Rules that keep VMs apart or together. Each VM has its own, and names the other VMs by a label.

import type { Fields } from "../../api/edit";
import type { Schema, Vm } from "../../api/types";
import { labelsText } from "../../ui/quoting";
import { InputError, type Values } from "../../ui/values";

export type Rule = Schema["Rule"];
type Placement = Schema["Placement"];

/** The VMs of a named rule get a label with this prefix and its name. */
const LABEL_PREFIX = "rule.";
const MEMBER = "member";

/** The same rule on several VMs of a project. */
export interface SharedRule {
  key: string;
  project: string;
  /** VMs of other projects do not count, even if they have the label. */
  isProjectOnly?: boolean;
  rule: Rule;
  vms: Vm[];
}

export const labelOf = (rule: Rule): [string, string] => Object.entries(rule.with)[0] ?? ["", ""];

export function nameOf(rule: Rule): string | undefined {
  const [key, value] = labelOf(rule);
  return key.startsWith(LABEL_PREFIX) && value === MEMBER ? key.slice(LABEL_PREFIX.length) : undefined;
}

export const titleOf = (rule: Rule): string => nameOf(rule) ?? labelsText(rule.with);

const keyOf = (rule: Rule): string => JSON.stringify([rule.wants, labelOf(rule), rule.over ?? "host", rule.weight]);

const apartFrom = ([key, value]: [string, string]): Rule => ({ wants: "apart", with: { [key]: value }, over: "host" });

/** Including those in the short form `apart_from`. */
export const rulesOf = ({ rules = [], apart_from = {} }: Placement = {}): Rule[] => [
  ...rules,
  ...Object.entries(apart_from).map(apartFrom),
];

export function goalText({ wants, over = "host" }: Rule): string {
  return `${over === "host" ? "On" : "In"} ${wants === "apart" ? `different ${over}s` : `the same ${over}`}`;
}

export const strengthText = ({ weight }: Rule): string => (weight ? `Preferred, weight ${weight}` : "Required");

export function ruleText(rule: Rule): string {
  const { wants, over = "host", weight } = rule;
  const how = wants === "apart" ? (weight ? "Preferably not" : "Never") : weight ? "Preferably" : "Always";
  const others = nameOf(rule) ? "the other VMs of the rule" : "VMs with the label";
  return `${how} ${over === "host" ? "on" : "in"} the same ${over} as ${others} ${titleOf(rule)}`;
}

/** What a VM demands of its host, a sentence for each. */
export function hostRuleTexts(placement: Placement = {}): string[] {
  const { host, host_labels, prefers = {}, tolerates, resources = {} } = placement;
  return [
    host && `Runs only on ${host}`,
    host_labels && `Runs only on hosts with ${labelsText(host_labels)}`,
    ...Object.entries(prefers).map(([label, weight]) => `Prefers hosts with ${label} (weight ${weight})`),
    tolerates && `Tolerates ${labelsText(tolerates)}`,
    ...Object.entries(resources).map(([name, amount]) => `Needs ${amount} × ${name}`),
    placement.no_balancing && "Excluded from balancing",
    placement.shut_down_for_maintenance && "Shut down for maintenance if it cannot migrate",
  ].filter((text) => typeof text === "string");
}

export function sharedRules(vms: Vm[]): SharedRule[] {
  const shared = new Map<string, SharedRule>();
  for (const vm of vms) {
    const { project = "default", placement } = vm.spec;
    const isProjectOnly = placement?.project_only;
    for (const rule of rulesOf(placement)) {
      const key = `${titleOf(rule)} ${project} ${isProjectOnly} ${keyOf(rule)}`;
      const entry = shared.get(key) ?? { key, project, isProjectOnly, rule, vms: [] };
      if (entry.vms.at(-1) !== vm) entry.vms.push(vm);
      shared.set(key, entry);
    }
  }
  return [...shared.values()].sort((a, b) => a.key.localeCompare(b.key));
}

/** A VM that runs where the rule does not want it. `placeOf` gives the host, rack or zone of a host. */
export function violator({ rule, vms }: SharedRule, labelled: Vm[], placeOf: (host: string) => string): Vm | undefined {
  return vms.find(({ metadata: { name }, status: { host_name } }) => {
    const hosts = labelled.flatMap(({ metadata, status }) => (metadata.name !== name && status.host_name) || []);
    if (!host_name || hosts.length === 0) return false;
    return hosts.some((host) => placeOf(host) === placeOf(host_name)) === (rule.wants === "apart");
  });
}

/** The fields of a VM with `added` in place of `removed`. The label of a named rule comes and goes with it. */
export function replaceRule({ metadata, spec }: Vm, removed?: Rule, added?: Rule): Fields<Vm> {
  const stays = (rule: Rule): boolean => ![removed, added].some((other) => other && keyOf(other) === keyOf(rule));
  const rules = [...(spec.placement?.rules ?? []).filter(stays), ...(added ? [added] : [])];
  const apart = Object.entries(spec.placement?.apart_from ?? {}).filter((label) => stays(apartFrom(label)));
  const isUnused = removed && nameOf(removed) && !rules.some((rule) => nameOf(rule) === nameOf(removed));
  const labels = {
    ...metadata.labels,
    ...(isUnused && { [labelOf(removed)[0]]: undefined }),
    ...(added && nameOf(added) && added.with),
  };
  return { metadata: { labels }, spec: { placement: { rules, apart_from: Object.fromEntries(apart) } } };
}

function othersOf(values: Values): Rule["with"] {
  if (values.has("with")) {
    const label = values.labels("with");
    if (Object.keys(label).length === 1) return label;
    throw new InputError("with", "enter one label, such as app=db");
  }
  const name = values.text("name").replace(/\s+/g, "-");
  if (/^[\w.-]+$/.test(name)) return { [LABEL_PREFIX + name]: MEMBER };
  throw new InputError("name", "use only letters, digits, dots and hyphens");
}

export const ruleOf = (values: Values): Rule => ({
  wants: values.text("wants") as Rule["wants"],
  over: values.text("over") as Rule["over"],
  with: othersOf(values),
  weight: values.integer("weight"),
});
