import type { Schema } from "../../api/types";
import { count } from "../../format";

type Finding = Schema["Finding"];

/** One finding for all that have the same remedy, errors first. */
export function merged(findings: Finding[]): Finding[] {
  const isLike = (a: Finding) => (b: Finding) => a.check === b.check && a.grade === b.grade && a.advice === b.advice;
  const firsts = findings.filter((finding) => findings.find(isLike(finding)) === finding);
  return firsts
    .sort((a, b) => a.grade.localeCompare(b.grade))
    .map((first) => {
      const others = findings.filter(isLike(first)).length - 1;
      return others > 0 ? { ...first, about: `${first.about} and ${count(others, "other")}` } : first;
    });
}
