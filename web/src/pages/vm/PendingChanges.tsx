import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { saveEdit } from "../../api/edit";
import type { Vm } from "../../api/types";
import { Button } from "../../ui/Button";
import { Notice } from "../../ui/states";
import { perform } from "../../ui/Toasts";
import { actionOf } from "../vms/actions";
import { projectOf } from "../vms/facts";
import { applies, REBOOT } from "../vms/operations";
import { pendingChanges, runningSpec } from "./pending";

export function PendingChanges({ vm }: { vm: Vm }): ReactNode {
  const [can, changes] = [useCan(), pendingChanges(vm)];
  const discard = (): void =>
    perform(saveEdit(vm, { spec: vm.spec }, { spec: runningSpec(vm) }), "Discarded the pending changes");
  if (changes.length === 0) return null;
  return (
    <Notice tone="info">
      <b>These changes take effect at the next start</b>
      <ul className="sentences" aria-label="Pending changes">
        {changes.map((change) => (
          <li key={change}>{change}</li>
        ))}
      </ul>
      <div className="buttons">
        {can("operate", "Vm", projectOf(vm)) && applies(REBOOT, vm) && (
          <Button icon={REBOOT.icon} onClick={actionOf(REBOOT, vm).run}>
            Reboot now
          </Button>
        )}
        {can("update", "Vm", projectOf(vm)) && <Button onClick={discard}>Discard changes</Button>}
      </div>
    </Notice>
  );
}
