import { useId, useState, type ComponentProps, type ReactNode } from "react";
import { Input, Options } from "./Form";

/** A list separated by commas, whose last item the browser completes. */
export function SuggestingInput({
  suggestions,
  ...input
}: ComponentProps<typeof Input> & { suggestions: string[] }): ReactNode {
  const [id, [finished, setFinished]] = [useId(), useState("")];
  return (
    <>
      <Input {...input} list={id} onChange={({ target }) => setFinished(/^.*,\s*/.exec(target.value)?.[0] ?? "")} />
      <datalist id={id}>
        <Options options={suggestions.map((item) => finished + item)} />
      </datalist>
    </>
  );
}
