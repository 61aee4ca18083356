// Splits a message of the server into text, code, and the remedies that the portal can offer in place of commands.

import type { Kind, Verb } from "../api/types";
import { pathOf } from "../url";
import { EQUIVALENTS, type Equivalent, type SubjectKind } from "./commands";

/** The object that a message is about. Commands often leave its name out. */
export interface Subject {
  kind: Kind;
  name: string;
}

export interface Remedy {
  label: string;
  command: string;
  path: string;
  /** With it the remedy is a button, without it a link. */
  action?: { kind: SubjectKind; name: string; label: string };
}

export type Part = string | { code: string } | { manual: string } | Remedy;

type IsAllowed = (verb: Verb, kind: Kind) => boolean;

/** Code is between backticks, but a command that ends a sentence after a colon has none. */
const CODE = /`([^`]+)`|(?<=: )(dunlin [a-z][^;`]*?)(?=;|\. |\.?$)/;
const MANUAL = /^dunlin manual ([a-z-]+)$/;
const PLACEHOLDER = /^(NAME|VM|HOST|POOL|VOLUME)$/;

function lookUp(words: string[]): { equivalent: Equivalent; name?: string } | undefined {
  for (const [key, equivalent] of Object.entries(EQUIVALENTS)) {
    const [verb = "", flag] = key.split(/ (?=--)/);
    if (!`${words.join(" ")} `.startsWith(`${verb} `) || (flag && !words.includes(flag))) continue;
    const name = words[Math.max(2, verb.split(" ").length)];
    return { equivalent, name: name?.startsWith("-") || PLACEHOLDER.test(name ?? "") ? undefined : name };
  }
}

function remedyOf(command: string, about: Subject | undefined, isAllowed: IsAllowed): Remedy | undefined {
  const [program, ...words] = command.split(/\s+/);
  const found = program === "dunlin" ? lookUp(words) : undefined;
  if (!found || !isAllowed(...found.equivalent.right)) return undefined;
  const { label, page, kind, tab, isAction } = found.equivalent;
  if (kind === "Cluster") return { label, command, path: page, action: { kind, name: "", label } };
  const implied = about?.kind === kind ? about?.name : undefined;
  // A command may have the subject's name in its project, which to somebody with other projects means another object.
  const short = kind === "Vm" ? found.name?.split("/").at(-1) : found.name;
  const name = !short || `.${implied}`.endsWith(`.${short}`) ? implied : found.name;
  if (!kind || !name) return { label: label + recommendedNumbers(command), command, path: page };
  return {
    label: name === implied ? label : `${label} (${name})`,
    command,
    path: [pathOf(kind, name) ?? page, tab].filter(Boolean).join("/"),
    action: isAction ? { kind, name, label } : undefined,
  };
}

/** The values in a command are part of the advice, so the link keeps them. */
function recommendedNumbers(command: string): string {
  const settings = command.match(/(?<=--)[a-z-]+ \d+(?= |$)/g);
  return settings ? ` (${settings.join(", ").replaceAll("-", " ").replaceAll(" mib ", " MiB ")})` : "";
}

/** One runs a command, but not a button or a page. */
const leadingTo = ({ action }: Remedy, text: string): string =>
  action
    ? text.replace(/\brun $/, "").replace(/\bruns $/, "uses ")
    : text.replace(/\brun(s?) $/, "open$1 ").replace(/\bwith $/, "under ");

export function partsOf(text: string, about?: Subject, isAllowed: IsAllowed = () => true): Part[] {
  const match = CODE.exec(text);
  if (!match) return text ? [text] : [];
  const [before, code] = [text.slice(0, match.index), match[1] ?? match[2] ?? ""];
  const remedy = remedyOf(code, about, isAllowed);
  const rest = partsOf(text.slice(match.index + match[0].length), about, isAllowed);
  const [, manual] = MANUAL.exec(code) ?? [];
  const part = remedy ?? (manual ? { manual } : { code });
  return [remedy ? leadingTo(remedy, before) : before, part, ...rest].filter(Boolean);
}

/** Reads the `about` of a finding, such as `host h1`. */
export function subjectOf(about: string): Subject | undefined {
  const [, noun, name] = /^(?:storage )?(\S+) (\S+)$/.exec(about) ?? [];
  const kinds = ["Vm", "Host", "Pool", "Volume", "Network", "Alarm", "Directory"] as const;
  const kind = kinds.find((one) => one.toLowerCase() === noun?.toLowerCase());
  return kind && name ? { kind, name } : undefined;
}
