import { useRef, type ComponentProps, type ReactNode } from "react";
import { exactSize, SIZE_UNITS, typedUnit, type SizeUnit } from "../format";
import { Field, Options, type FieldProps } from "./Form";
import { unitField } from "./values";

interface Props extends FieldProps, Pick<ComponentProps<"input">, "placeholder" | "required" | "disabled"> {
  defaultMib?: number | null;
  /** The unit of a field that begins empty or at zero. */
  unit?: SizeUnit;
}

/** A number with its unit beside it, which `Values.mib` reads. Typing `512M` sets the unit too. */
export function SizeInput({ name, label, hint, paths, defaultMib, unit = "GiB", ...input }: Props): ReactNode {
  const units = useRef<HTMLSelectElement>(null);
  const [amount, shownUnit] = defaultMib ? exactSize(defaultMib) : [defaultMib ?? "", unit];
  const followUnit = (text: string): void => {
    const [, typed] = typedUnit(text) ?? [];
    if (typed && units.current) units.current.value = typed;
  };
  return (
    <Field {...{ name, label, hint, paths }}>
      {(control) => (
        <div className="size">
          <input
            autoComplete="off"
            inputMode="decimal"
            defaultValue={amount}
            onChange={({ target }) => followUnit(target.value)}
            onBlur={({ target }) => (target.value = typedUnit(target.value)?.[0] ?? target.value)}
            {...input}
            {...control}
          />
          <select
            ref={units}
            name={unitField(name)}
            aria-label="Unit"
            defaultValue={shownUnit}
            disabled={input.disabled}
          >
            <Options options={SIZE_UNITS} />
          </select>
        </div>
      )}
    </Field>
  );
}
