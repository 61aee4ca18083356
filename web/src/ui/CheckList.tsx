import { useState, type ReactNode } from "react";

interface Props {
  name: string;
  label: string;
  hint?: string;
  /** They may arrive later, or change with a search. */
  options: string[];
  defaultChecked?: string[];
  /** Stands above the boxes. */
  children?: ReactNode;
}

/** Boxes that `Values.all` reads. Those that are checked stay in the list, whatever the options are. */
export function CheckList({ name, label, hint, options, defaultChecked = [], children }: Props): ReactNode {
  const [checked, setChecked] = useState(defaultChecked);
  const toggle = (value: string): void =>
    setChecked(checked.includes(value) ? checked.filter((other) => other !== value) : [...checked, value]);
  return (
    <fieldset className="check-list">
      <legend>{label}</legend>
      {children}
      <div>
        {[...new Set([...defaultChecked, ...options, ...checked])].map((value) => (
          <label key={value}>
            <input
              type="checkbox"
              {...{ name, value }}
              checked={checked.includes(value)}
              onChange={() => toggle(value)}
            />
            {value}
          </label>
        ))}
      </div>
      {hint && <small>{hint}</small>}
    </fieldset>
  );
}
