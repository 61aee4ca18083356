// What is under way or wrong with a VM, above all of its tabs.

import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { useList } from "../../api/objects";
import type { Vm } from "../../api/types";
import { Prose } from "../../remedies/Prose";
import { Notice } from "../../ui/states";
import { MigrationNotice } from "../activity/Migrations";
import { TaskNotices } from "../activity/Tasks";
import { projectOf } from "../vms/facts";

export function Notices({ vm, isOnSummary }: { vm: Vm; isOnSummary: boolean }): ReactNode {
  const { phase, message, halted, needs_restart, migration } = vm.status;
  const isExplained = isOnSummary && phase === "Pending";
  const mayRead = useCan()("read", "Migration", projectOf(vm));
  const last = useList(
    "Migration",
    { field_selector: `spec.vm=${vm.metadata.uid}`, sort: "-created", limit: 1 },
    !!migration && mayRead,
  );
  const current = last.data?.items.find(({ metadata }) => metadata.uid === migration);
  return (
    <>
      {message && phase !== "Stopped" && !isExplained && (
        <Notice tone={phase === "Failed" ? "bad" : "warning"}>
          <Prose text={message} />
        </Notice>
      )}
      {halted && halted.message !== message && (
        <Notice tone="bad">
          <Prose text={halted.message} />
        </Notice>
      )}
      {!!needs_restart?.length && (
        <Notice tone="info">These changes take effect when you reboot the VM: {needs_restart.join(", ")}.</Notice>
      )}
      {vm.spec.next && (
        <Notice tone="info">
          Another definition takes effect at the next start. See <code>next</code> on the YAML tab.
        </Notice>
      )}
      {vm.spec.transient && <Notice tone="warning">This VM is transient: it is deleted when its guest stops.</Notice>}
      {current && <MigrationNotice migration={current} />}
      <TaskNotices about={vm} />
    </>
  );
}
