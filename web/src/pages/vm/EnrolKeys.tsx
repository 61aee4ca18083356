import type { ReactNode } from "react";
import { saveVmEdit } from "../../api/edit";
import { plannedSpec } from "../../api/nextStart";
import type { Vm } from "../../api/types";
import { FormDialog } from "../../ui/Form";

export function EnrolKeys({ vm }: { vm: Vm }): ReactNode {
  const save = async (): Promise<string> => {
    await saveVmEdit(vm, { spec: { enrol_keys: plannedSpec(vm).enrol_keys } }, { spec: { enrol_keys: true } });
    return `${vm.metadata.name} gets the keys of 2023 at its next start`;
  };
  return (
    <FormDialog shape="box" title={`Enrol keys in ${vm.metadata.name}`} submit="Enrol" onSubmit={save}>
      <p>
        The secure boot keys of 2023 from Microsoft are added at the next start. Suspend BitLocker first, since new keys
        change what the TPM measures.
      </p>
    </FormDialog>
  );
}
