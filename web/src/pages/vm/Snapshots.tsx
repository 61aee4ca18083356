import { Camera, Disc3, Download, HardDriveDownload, History, ListChecks } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { startTask } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { bytes } from "../../format";
import { Button } from "../../ui/Button";
import { confirm, deletion } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { None, Status, Time } from "../../ui/display";
import type { Actions } from "../../ui/Menu";
import { menuColumn, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import { perform } from "../../ui/Toasts";
import { SnapshotDialog } from "../vms/dialogs";
import { projectOf } from "../vms/facts";
import { CreateImage, DownloadDisk, ExportDialog, nameOf } from "./snapshotForms";

type Snapshot = Schema["Snapshot"];

const actOf = (snapshot: Snapshot): Schema["Act"] => ({ revert: { snapshot: nameOf(snapshot) } });

export function Snapshots({ vm }: { vm: Vm }): ReactNode {
  const [can, project, { name, uid }] = [useCan(), projectOf(vm), vm.metadata];
  const take = can("create", "Snapshot", project) && (
    <Button icon={Camera} onClick={() => openDialog(<SnapshotDialog vm={vm} />)}>
      Take snapshot
    </Button>
  );
  const revert = (snapshot: Snapshot): void =>
    confirm({
      title: `Revert ${name} to ${nameOf(snapshot)}?`,
      submit: "Revert",
      consequence: (
        <p>
          Everything that the VM has written since this snapshot was taken, <Time at={snapshot.status.taken} />, is lost
          for good.
        </p>
      ),
      run: () => startTask("Vm", vm.metadata.uid, actOf(snapshot)),
      done: `Reverting ${name}`,
    });
  const actionsOf = (
    snapshot: Snapshot,
    obstacle = snapshot.status.phase === "Ready" ? undefined : "is not ready",
  ): Actions => [
    can("operate", "Vm", project) && { label: "Revert", icon: History, obstacle, run: () => revert(snapshot) },
    can("operate", "Vm", project) && {
      label: "Dry run",
      icon: ListChecks,
      obstacle,
      run: () =>
        perform(
          startTask("Vm", vm.metadata.uid, actOf(snapshot), true),
          `${name} can be reverted to ${nameOf(snapshot)}`,
        ),
    },
    can("update", "Vm", project) && {
      label: "Download as OVA",
      icon: Download,
      obstacle,
      run: () => openDialog(<ExportDialog {...{ vm, snapshot }} />),
    },
    can("update", "Vm", project) && {
      label: "Download a disk",
      icon: HardDriveDownload,
      obstacle,
      run: () => openDialog(<DownloadDisk snapshot={snapshot} />),
    },
    can("update", "Vm", project) &&
      can("create", "Image", project) && {
        label: "Create image",
        icon: Disc3,
        obstacle,
        run: () => openDialog(<CreateImage {...{ vm, snapshot }} />),
      },
    can("delete", "Snapshot", project) &&
      deletion(snapshot, "The VM can no longer go back to this point. Its current data stay."),
  ];
  return (
    <ObjectList
      noun="snapshots"
      listing={useListing("Snapshot", { field_selector: `spec.vm=${uid}`, sort: "-created" })}
      tools={take}
      empty={
        <Empty icon={Camera} title="No snapshots" action={take}>
          A snapshot lets the VM go back to an earlier state. It is no backup, because it is on the same disks.
        </Empty>
      }
      columns={[
        { title: "Name", sort: "name", cell: (snapshot) => <b>{nameOf(snapshot)}</b> },
        { title: "State", cell: ({ status }) => <Status state={status.phase} /> },
        { title: "Taken", sort: "created", cell: ({ status }) => <Time at={status.taken} /> },
        {
          title: "Memory",
          cell: ({ status }) => (status.size?.memory_bytes ? bytes(status.size.memory_bytes) : <None />),
        },
        {
          title: "Description",
          look: "text",
          cell: ({ spec, status }) => status.message || spec.description || <None />,
        },
        menuColumn(actionsOf),
      ]}
    />
  );
}
