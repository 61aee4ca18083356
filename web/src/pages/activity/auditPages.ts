// Divides the audit log into pages. Each controller has its own log, which the API reads from its end, or forwards.

import type { operations } from "../../api/schema";
import type { Schema } from "../../api/types";

export const PAGE_LINES = 100;
/** The most that the API returns at once. */
export const LINES_MAX = 2_000;

type Line = Schema["AuditLine"];
type Query = NonNullable<operations["list_audit"]["parameters"]["query"]>;

export type Read = (query: Query) => Promise<Schema["AuditLog"]>;
export type Filter = Pick<Query, "user" | "verb" | "outcome" | "vm" | "since"> & { until?: string };
/** The number of the last line that was shown, by controller. */
export type Cursor = Record<number, number>;

export interface AuditPage {
  lines: Line[];
  next?: Cursor;
  /** Controllers that did not respond. */
  missing: number[];
  /** There are older lines, which only a period reaches. */
  isCutOff?: boolean;
}

function pageOf(found: Line[], cursor: Cursor, size: number): Pick<AuditPage, "lines" | "next"> {
  const lines = found.slice(0, size);
  const next = { ...cursor, ...Object.fromEntries(lines.map(({ controller, seq }) => [controller, seq])) };
  return { lines, next: found.length > size ? next : undefined };
}

/** Merges by time, but keeps the order within each log: a cursor must not pass a line when a clock has stepped. */
function interleave(lines: Line[], direction: 1 | -1): Line[] {
  const reached = new Map<number, number>();
  return [...lines]
    .sort((a, b) => direction * (a.seq - b.seq))
    .map((line) => {
      const time = Math.max(direction * Date.parse(line.at), reached.get(line.controller) ?? -Infinity);
      reached.set(line.controller, time);
      return { line, time };
    })
    .sort((a, b) => a.time - b.time)
    .map(({ line }) => line);
}

export async function newestFirst(read: Read, filter: Filter, cursor: Cursor): Promise<AuditPage> {
  const limit = Object.keys(cursor).length > 0 ? LINES_MAX : PAGE_LINES + 1;
  const { items, missing, more } = await read({ ...filter, limit });
  const older = items.filter(({ controller, seq }) => seq < (cursor[controller] ?? Infinity));
  const page = pageOf(interleave(older, -1), cursor, PAGE_LINES);
  return { ...page, missing, isCutOff: more && !page.next };
}

export async function oldestFirst(
  read: Read,
  controllers: number[],
  { until, ...filter }: Filter,
  cursor: Cursor,
  size = PAGE_LINES,
): Promise<AuditPage> {
  const logs = await Promise.allSettled(
    controllers.map((controller) => read({ ...filter, controller, after: cursor[controller] ?? 0, limit: size + 1 })),
  );
  const missing = controllers.filter((_, index) => logs[index]?.status === "rejected");
  if (missing.length === logs.length && logs[0]?.status === "rejected") throw logs[0].reason;
  const found = logs
    .flatMap((log) => (log.status === "fulfilled" ? log.value.items : []))
    .filter(({ at }) => !until || Date.parse(at) < Date.parse(until));
  return { ...pageOf(interleave(found, 1), cursor, size), missing };
}

/** All matching entries as JSON lines, one log after the other. It fails if a controller does not respond. */
export async function exportLines(read: Read, controllers: number[], filter: Filter): Promise<string[]> {
  const exported: string[] = [];
  for (const controller of controllers) {
    for (let cursor: Cursor | undefined = {}; cursor;) {
      const page: AuditPage = await oldestFirst(read, [controller], filter, cursor, LINES_MAX - 1);
      exported.push(...page.lines.map((line) => `${JSON.stringify(line)}\n`));
      cursor = page.next;
    }
  }
  return exported;
}

/** The start of a day in the browser's time zone, some days after one such as `2027-01-31`. */
export function dayStart(day: string, daysLater = 0): string | undefined {
  const date = new Date(`${day}T00:00`);
  date.setDate(date.getDate() + daysLater);
  // A year that is being typed passes through 0002 and 0020.
  return date.getTime() > 0 ? date.toISOString() : undefined;
}
