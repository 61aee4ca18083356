import type { ReactNode } from "react";
import { saveVmEdit } from "../../api/edit";
import { plannedSpec } from "../../api/nextStart";
import type { Vm } from "../../api/types";
import { Checkbox, FormDialog } from "../../ui/Form";
import type { Values } from "../../ui/values";

export function ResetFirmware({ vm }: { vm: Vm }): ReactNode {
  const { uefi, tpm, uefi_reset, tpm_reset } = plannedSpec(vm);
  const save = async (values: Values): Promise<string> => {
    if (!values.flag("uefi") && !values.flag("tpm")) throw new Error("Choose what to reset.");
    // Only a later time resets, and the last one may be from a clock that is ahead.
    const earlier = [uefi_reset, tpm_reset, vm.status.firmware_reset].map((time) => (time ? Date.parse(time) + 1 : 0));
    const now = new Date(Math.max(Date.now(), ...earlier)).toISOString();
    const after = {
      uefi_reset: values.flag("uefi") ? now : uefi_reset,
      tpm_reset: values.flag("tpm") ? now : tpm_reset,
    };
    await saveVmEdit(vm, { spec: { uefi_reset, tpm_reset } }, { spec: after });
    return `${vm.metadata.name} gets new firmware state at its next start`;
  };
  return (
    <FormDialog
      shape="box"
      title={`Reset the firmware of ${vm.metadata.name}`}
      submit="Reset"
      isDangerous
      onSubmit={save}
    >
      <p>What you choose is discarded at the next start.</p>
      {uefi && <Checkbox name="uefi" label="UEFI variables" hint="Boot entries, settings and enrolled keys." />}
      {tpm && (
        <Checkbox name="tpm" label="TPM" hint="Disks that are encrypted with it then need their recovery keys." />
      )}
    </FormDialog>
  );
}
