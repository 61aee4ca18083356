import { Trash2 } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { messageOf } from "../../api/client";
import { refreshAll } from "../../api/live";
import { remove } from "../../api/objects";
import type { Vm } from "../../api/types";
import { count } from "../../format";
import { Button } from "../../ui/Button";
import { confirm } from "../../ui/confirm";
import { Menu, type Action } from "../../ui/Menu";
import { notify } from "../../ui/Toasts";
import { Losses } from "./actions";
import { projectOf } from "./facts";
import { applies, MIGRATE, POWER, SHUT_DOWN, START, type Operation } from "./operations";

/** Errors in one message. */
const ERRORS_MAX = 3;

const orderOf = ({ spec }: Vm): number => spec.start_order?.order ?? 0;

/**
 * A page has at most a hundred VMs, so all of one start order are sent at once. Lower orders go first, because a VM
 * waits only for those that have been asked to start. One that fails does not stop the others.
 */
async function each(vms: Vm[], doing: string, run: (vm: Vm) => Promise<unknown>): Promise<void> {
  const errors: string[] = [];
  const attempt = (vm: Vm): Promise<unknown> =>
    run(vm).catch((error: unknown) => errors.push(`${vm.metadata.name}: ${messageOf(error)}`));
  for (const order of new Set(vms.map(orderOf).toSorted((a, b) => a - b)))
    await Promise.all(vms.filter((vm) => orderOf(vm) === order).map(attempt));
  if (errors.length < vms.length) notify(`${doing} ${count(vms.length - errors.length, "VM")}`);
  if (errors.length > 0)
    notify([`${count(errors.length, "VM")} failed:`, ...errors.slice(0, ERRORS_MAX)].join("\n"), true);
  refreshAll();
}

export function BulkActions({ vms, onDone }: { vms: Vm[]; onDone: () => void }): ReactNode {
  const can = useCan();
  const [operable, deletable] = [
    vms.filter((vm) => can("operate", "Vm", projectOf(vm))),
    vms.filter((vm) => can("delete", "Vm", projectOf(vm)) && !vm.spec.protected),
  ];
  const actionOf = (operation: Operation): Action => {
    const [{ label, icon, loss, doing }, targets] = [operation, operable.filter((vm) => applies(operation, vm))];
    const run = (): Promise<void> => each(targets, doing, ({ metadata }) => operation.run(metadata.name)).then(onDone);
    const question = { title: `${label} ${count(targets.length, "VM")}?`, submit: label, consequence: loss, run };
    return {
      label,
      icon,
      obstacle: targets.length === 0 ? "applies to none" : undefined,
      run: () => (loss ? confirm(question) : void run()),
    };
  };
  const deleteAll = (): Promise<void> =>
    each(deletable, "Deleted", ({ metadata }) => remove("Vm", metadata.uid)).then(onDone);
  const askToDelete = (): void =>
    confirm({
      title: `Delete ${count(deletable.length, "VM")}?`,
      submit: "Delete",
      consequence: <Losses vms={deletable} />,
      run: deleteAll,
    });
  const [common, others] =
    operable.length > 0
      ? [
          [START, SHUT_DOWN],
          [...POWER.slice(2), MIGRATE],
        ]
      : [[], []];
  return (
    <>
      <span className="muted">{vms.length} selected</span>
      {common.map(actionOf).map(({ label, icon, obstacle, run }) => (
        <Button key={label} icon={icon} disabled={!!obstacle} title={obstacle} onClick={run}>
          {label}
        </Button>
      ))}
      <Menu
        label="More for the selected VMs"
        actions={[
          ...others.map(actionOf),
          deletable.length > 0 && { label: "Delete", icon: Trash2, isDangerous: true, run: askToDelete },
        ]}
      >
        More
      </Menu>
    </>
  );
}
