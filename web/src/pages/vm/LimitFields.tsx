// The limits of a disk or a network card. `units` are by the names of the fields.

import type { ReactNode } from "react";
import { NumberInput, Row } from "../../ui/Form";
import type { Values } from "../../ui/values";
import type { Limits } from "./devices";

export function limitsOf(units: Record<string, string>, values: Values): Limits | undefined {
  const limits = Object.keys(units).map((field) => [field, values.integer(field)]);
  return limits.some(([, limit]) => limit) ? Object.fromEntries(limits) : undefined;
}

export function LimitFields({ units, limits }: { units: Record<string, string>; limits?: Limits }): ReactNode {
  return (
    <Row>
      {Object.entries(units).map(([field, unit]) => (
        <NumberInput
          key={field}
          name={field}
          label={`Limit, ${unit}`}
          placeholder="None"
          defaultValue={limits?.[field] || ""}
        />
      ))}
    </Row>
  );
}
