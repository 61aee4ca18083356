import { Pencil } from "lucide-react";
import type { ComponentType, ReactNode } from "react";
import { useCan } from "../../api/account";
import type { Vm } from "../../api/types";
import { DialogButton } from "../../ui/DialogButton";
import { projectOf } from "../vms/facts";

interface Props {
  vm: Vm;
  form: ComponentType<{ vm: Vm }>;
  /** Tells the buttons "Edit" of a page apart, for screen readers. */
  what?: string;
  /** In place of "Edit". */
  children?: string;
}

/** Opens a form, for those who may change the VM. */
export function EditButton({ vm, form: Form, what, children }: Props): ReactNode {
  if (!useCan()("update", "Vm", projectOf(vm))) return null;
  return (
    <DialogButton icon={children ? undefined : Pencil} aria-label={what && `Edit ${what}`} dialog={<Form vm={vm} />}>
      {children ?? "Edit"}
    </DialogButton>
  );
}
