import { useState, type ReactNode } from "react";
import { saveVmEdit, type Fields } from "../../api/edit";
import { difference, merge } from "../../api/merge";
import { plannedSpec } from "../../api/nextStart";
import type { Vm, VmSpec } from "../../api/types";
import type { DialogProps } from "../../ui/Dialog";
import { FormDialog } from "../../ui/Form";
import { InputError, Values } from "../../ui/values";
import { labelOf, restartFields } from "./pending";

interface Props extends DialogProps {
  vm: Vm;
  read: (values: Values) => Fields<Vm>;
  submit?: string;
}

/** An `EditDialog` for hardware, filled from `plannedSpec`. What needs a restart is offered for the next start. */
export function EditVmDialog({ vm, read, submit = "Save", ...dialog }: Props): ReactNode {
  const [waiting, setWaiting] = useState("");
  const predict = (form: HTMLFormElement, initial: Values): void => {
    try {
      const [current, before, after] = [plannedSpec(vm), read(initial).spec, read(new Values(form)).spec];
      const wanted = merge({ opened: current, before, after, current }, "spec") as VmSpec;
      setWaiting(restartFields(vm, wanted).map(labelOf).join(", "));
    } catch (error) {
      // A half-typed value is reported when the form is sent.
      if (!(error instanceof InputError)) throw error;
    }
  };
  const save = async (values: Values, initial: Values): Promise<string> => {
    const [before, after] = [read(initial), read(values)];
    if (!difference(before, after)) return "Nothing was changed";
    await saveVmEdit(vm, before, after);
    return `Changed ${vm.metadata.name}`;
  };
  return (
    <FormDialog
      {...dialog}
      submit={waiting ? "Save for the next start" : submit}
      note={waiting && `Needs a restart: ${waiting}. Saving does not restart the VM.`}
      onInput={predict}
      onSubmit={save}
    />
  );
}
