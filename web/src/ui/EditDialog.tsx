// The form for every change of an existing object.

import type { ReactNode } from "react";
import { saveEdit, type Fields } from "../api/edit";
import { difference } from "../api/merge";
import type { AnyObject } from "../api/types";
import type { DialogProps } from "./Dialog";
import { FormDialog } from "./Form";
import type { Values } from "./values";

interface Props<T extends AnyObject> extends DialogProps {
  /** What the controls were filled from. They need their values in the first render. */
  object: T;
  /** Turns the values of the controls into fields of the object; `undefined` removes a field. */
  read: (values: Values) => Fields<T>;
  submit?: string;
  /** Returns a message about the result. */
  onSaved?: (values: Values) => string;
}

/**
 * Reads the form twice, as it was opened and as it is sent, and saves the difference. So a stored value that a control
 * cannot show exactly stays as it is, unless the user changes that control.
 */
export function EditDialog<T extends AnyObject>({
  object,
  read,
  submit = "Save",
  onSaved,
  ...dialog
}: Props<T>): ReactNode {
  const save = async (values: Values, initial: Values): Promise<string> => {
    const [before, after] = [read(initial), read(values)];
    if (!difference(before, after)) return "Nothing was changed";
    await saveEdit(object, before, after);
    return onSaved?.(values) ?? `Changed ${object.metadata.name}`;
  };
  return <FormDialog {...dialog} submit={submit} onSubmit={save} />;
}
