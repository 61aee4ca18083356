// The rules of a role as a table of kinds and verbs.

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
