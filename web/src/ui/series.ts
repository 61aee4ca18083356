import type { Load, Schema } from "../api/types";
import type { ChartProps } from "./Chart";

/** Adds a gap wherever samples are missing, so that no line crosses the time in which a VM was off. */
export function dataOf({ points, step_s }: Schema["LoadHistory"], fields: (keyof Load)[]): ChartProps["data"] {
  const samples = points.map(({ at, load }) => ({ time: Date.parse(at) / 1000, load: load as Load | undefined }));
  const all = samples.flatMap((sample, index) => {
    const isLast = (samples[index + 1]?.time ?? 0) - sample.time > 2.5 * step_s;
    return isLast ? [sample, { time: sample.time + step_s, load: undefined }] : [sample];
  });
  return [all.map(({ time }) => time), ...fields.map((field) => all.map(({ load }) => load?.[field] ?? null))];
}
