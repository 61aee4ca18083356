import { Archive, Camera, Split, Tag, Trash2, type LucideIcon } from "lucide-react";
import type { ComponentType, ReactNode } from "react";
import { useCan, type Can } from "../../api/account";
import { messageOf } from "../../api/client";
import { remove } from "../../api/objects";
import type { Kind, Verb, Vm } from "../../api/types";
import { count } from "../../format";
import { Button } from "../../ui/Button";
import { confirm } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { Menu, type Action, type Actions } from "../../ui/Menu";
import { notify } from "../../ui/Toasts";
import { RuleDialog } from "../rules/RuleDialog";
import { Losses } from "./actions";
import { BulkBackup, BulkLabels, BulkSnapshot, each } from "./bulkDialogs";
import { projectOf } from "./facts";
import { applies, MIGRATE, POWER, SHUT_DOWN, START, type Operation } from "./operations";

/** The actions that ask for more, each for those of the VMs for which the user has the right. */
function formActions(vms: Vm[], can: Can): Actions {
  const offer = (
    label: string,
    icon: LucideIcon,
    [verb, kind]: [Verb, Kind],
    Form: ComponentType<{ vms: Vm[] }>,
  ): Action | false => {
    const allowed = vms.filter((vm) => can(verb, kind, projectOf(vm)));
    return allowed.length > 0 && { label, icon, run: () => openDialog(<Form vms={allowed} />) };
  };
  return [
    offer("Take snapshots", Camera, ["create", "Snapshot"], BulkSnapshot),
    offer("Back up", Archive, ["create", "Backup"], BulkBackup),
    offer("Edit labels", Tag, ["update", "Vm"], BulkLabels),
    new Set(vms.map(projectOf)).size === 1 && offer("Keep apart or together", Split, ["update", "Vm"], RuleDialog),
  ];
}

export function BulkActions({ vms, onDone }: { vms: Vm[]; onDone: () => void }): ReactNode {
  const can = useCan();
  const [operable, deletable] = [
    vms.filter((vm) => can("operate", "Vm", projectOf(vm))),
    vms.filter((vm) => can("delete", "Vm", projectOf(vm)) && !vm.spec.protected),
  ];
  const actionOf = (operation: Operation): Action => {
    const [{ label, icon, loss, doing }, targets] = [operation, operable.filter((vm) => applies(operation, vm))];
    const run = (): Promise<void> => each(targets, doing, ({ metadata }) => operation.run(metadata.uid)).then(onDone);
    const question = { title: `${label} ${count(targets.length, "VM")}?`, submit: label, consequence: loss, run };
    return {
      label,
      icon,
      obstacle: targets.length === 0 ? "applies to none" : undefined,
      run: () => (loss ? confirm(question) : void run().catch((error: unknown) => notify(messageOf(error), true))),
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
          ...formActions(vms, can),
          deletable.length > 0 && { label: "Delete", icon: Trash2, isDangerous: true, run: askToDelete },
        ]}
      >
        More
      </Menu>
    </>
  );
}
