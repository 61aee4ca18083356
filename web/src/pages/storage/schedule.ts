// The backup schedules of a pool, and their descriptions.

import type { Pool, Schema } from "../../api/types";
import { capitalized } from "../../format";
import type { Values } from "../../ui/values";

export type Plan = Schema["BackupPlan"];

/** The name of the schedule in `spec.backups`. The others are in `spec.schedules`. */
export const DEFAULT_SCHEDULE = "default";

export const PERIODS = ["latest", "daily", "weekly", "monthly", "yearly"] as const;

export function schedulesOf({ spec: { backups, schedules = {} } }: Pool): [string, Plan][] {
  return Object.entries({ ...(backups && { [DEFAULT_SCHEDULE]: backups }), ...schedules });
}

/** The part of a pool that has this schedule, or that lacks it. */
export const placed = (
  name: string,
  plan?: Plan,
): { spec: { backups?: Plan; schedules?: Record<string, Plan | undefined> } } => ({
  spec: name === DEFAULT_SCHEDULE ? { backups: plan } : { schedules: { [name]: plan } },
});

export function timesText({
  every_h = 24,
  every_min,
  at = "00:00",
  days = [],
  time_zone,
}: Schema["Timetable"]): string {
  const [time, weekdays] = [`${at} ${time_zone || "UTC"}`, days.map(capitalized).join(", ")];
  if (every_h === 24 && !every_min) return `${weekdays || "daily"} at ${time}`;
  const interval = every_min ? `${every_min} min` : `${every_h} h`;
  return `every ${interval} from ${time}${weekdays && `, on ${weekdays}`}`;
}

export const keepText = ({ keep = {} }: Plan): string =>
  PERIODS.flatMap((period) => (keep[period] ? `${keep[period]} ${period}` : [])).join(", ") || "all";

export const timetableOf = (values: Values, every_min = values.integer("every_min")): Schema["Timetable"] => ({
  // Older clients see only the hours.
  every_h: every_min ? Math.ceil(every_min / 60) : values.integer("every_h"),
  every_min,
  at: values.text("at"),
  time_zone: values.optional("time_zone"),
  days: values.all("days") as Schema["Weekday"][],
});

export const planOf = (values: Values): Plan => ({
  ...timetableOf(values),
  vms: values.optional("vms"),
  copy_from: values.optional("copy_from"),
  bandwidth_mib_s: values.integer("bandwidth_mib_s"),
  keep: Object.fromEntries(PERIODS.map((period) => [period, values.integer(period)])),
});

/** Each VM that a schedule has skipped or whose backup is overdue, with the cause. */
export function missedBackups({ status: { overdue, schedules = {} } }: Pool): [string, string][] {
  const causes = [overdue, ...Object.values(schedules).map(({ skipped }) => skipped)];
  return [...new Map(causes.flatMap((byVm) => Object.entries(byVm ?? {})))];
}
