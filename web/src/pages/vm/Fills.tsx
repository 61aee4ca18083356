// Disks that are copied from their backups while the VM runs.

import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { startTask } from "../../api/objects";
import type { Vm } from "../../api/types";
import { Prose } from "../../remedies/Prose";
import { DialogButton } from "../../ui/DialogButton";
import { Status, Usage } from "../../ui/display";
import { FormDialog } from "../../ui/Form";
import type { Values } from "../../ui/values";
import { BandwidthField } from "../storage/volumeForms";
import { projectOf } from "../vms/facts";

function LimitFill({ vm: { metadata }, initial }: { vm: Vm; initial?: number }): ReactNode {
  const limit = async (values: Values): Promise<string> => {
    await startTask("Vm", metadata.uid, { limit_fill: { bandwidth_mib_s: values.integer("bandwidth_mib_s") ?? 0 } });
    return `Changed the limit of ${metadata.name}`;
  };
  return (
    <FormDialog shape="box" title={`Limit the copy for ${metadata.name}`} submit="Save" onSubmit={limit}>
      <p>The limit is for each disk. The guest's own reads are not limited.</p>
      <BandwidthField initial={initial} />
    </FormDialog>
  );
}

function SkipDamage({ vm: { metadata } }: { vm: Vm }): ReactNode {
  const skip = async (): Promise<string> => {
    await startTask("Vm", metadata.uid, "skip_damage");
    return `The copy for ${metadata.name} skips damaged data`;
  };
  return (
    <FormDialog shape="box" title={`Skip damaged data for ${metadata.name}`} submit="Skip" isDangerous onSubmit={skip}>
      <p>Wherever the backup is damaged, the disks get zeros. The guest's files there are lost.</p>
    </FormDialog>
  );
}

export function Fills({ vm }: { vm: Vm }): ReactNode {
  const mayLimit = useCan()("update", "Vm", projectOf(vm));
  return Object.entries(vm.status.fills ?? {}).map(([disk, { from, progress, bandwidth_mib_s }]) => (
    <div key={disk} className="panel progress">
      <Status state={progress?.problem ? "Warning" : vm.status.phase === "Running" ? "Copying" : "Pending"} />
      <Usage value={progress?.percent ?? 0} max={100} isProgress />
      <span className="muted grow">
        Disk {disk} is copied from backup {from.name} while the VM runs
        {bandwidth_mib_s ? `, at up to ${bandwidth_mib_s} MiB/s` : ""}.{" "}
        {progress?.problem && <Prose text={progress.problem} />}
      </span>
      {mayLimit && <DialogButton dialog={<LimitFill vm={vm} initial={bandwidth_mib_s} />}>Set limit</DialogButton>}
      {mayLimit && progress?.problem && <DialogButton dialog={<SkipDamage vm={vm} />}>Skip damage</DialogButton>}
    </div>
  ));
}
