// The rules of a role as a table of kinds and verbs, and the names of bindings.

import type { Kind, Schema, Verb } from "../../api/types";

type Rule = Schema["RoleRule"];

export const verbsOn = (rules: Rule[], kind: Kind): Verb[] =>
  rules.flatMap(({ kinds, verbs }) => (kinds?.includes(kind) ? verbs : []));

/** Rules that allow exactly these verbs on a kind. Those that need no change stay as they were written. */
export function withVerbs(rules: Rule[], kind: Kind, wanted: Verb[]): Rule[] {
  const kept = rules.flatMap((rule): Rule[] => {
    const { kinds = [], verbs } = rule;
    if (!kinds.includes(kind) || verbs.every((verb) => wanted.includes(verb))) return [rule];
    return kinds.length > 1 ? [{ ...rule, kinds: kinds.filter((other) => other !== kind) }] : [];
  });
  const missing = wanted.filter((verb) => !verbsOn(kept, kind).includes(verb));
  if (missing.length === 0) return kept;
  const own = kept.find(({ kinds }) => kinds?.length === 1 && kinds[0] === kind);
  return own
    ? kept.map((rule) => (rule === own ? { ...own, verbs: [...own.verbs, ...missing] } : rule))
    : [...kept, { kinds: [kind], verbs: missing }];
}

/** Leaves room for a number within the 63 characters of a name. */
const STEM_LENGTH_MAX = 56;

/** A free name for a binding. It leaves the role out, which is what an edit most often changes. */
export function bindingName({ users = [], groups = [], project }: Schema["BindingSpec"], taken: string[]): string {
  const text = `${project ?? "cluster"} ${users[0] ?? groups[0] ?? ""}`.toLowerCase().slice(0, STEM_LENGTH_MAX);
  const stem = text
    .split(/[^a-z0-9]+/)
    .filter(Boolean)
    .join("-");
  let name = stem;
  for (let number = 2; taken.includes(name); number++) name = `${stem}-${number}`;
  return name;
}
