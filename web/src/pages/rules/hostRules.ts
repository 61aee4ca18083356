// Reads what a VM demands of its host.

import type { Schema } from "../../api/types";
import { namesText } from "../../ui/quoting";
import { InputError, type Values } from "../../ui/values";

/** The middle of the range. */
export const DEFAULT_WEIGHT = 50;

export const preferencesText = (items: Record<string, number> = {}): string =>
  namesText(Object.entries(items).map((item) => item.join(":")));

function preference(item: string): [string, number] {
  const [, key, value, weight = DEFAULT_WEIGHT] = /^(.+?)\s*=\s*(.*?)(?:\s*:\s*(\d+))?$/s.exec(item) ?? [];
  if (!key) throw new InputError("prefers", `write “${item}” as a label with a weight, such as disk=ssd:60`);
  return [`${key}=${value}`, Number(weight)];
}

export const hostRulesOf = (values: Values): Schema["Placement"] => ({
  host: values.optional("host"),
  host_labels: values.labels("host_labels"),
  prefers: Object.fromEntries(values.names("prefers").map(preference)),
  tolerates: values.labels("tolerates"),
  resources: values.amounts("resources"),
  project_only: values.flag("project_only"),
  no_balancing: values.flag("no_balancing"),
  shut_down_for_maintenance: values.flag("shut_down_for_maintenance"),
});
