import { Eject, HardDrive, Maximize2, MoveRight, Pencil, Plug, Plus, Trash2 } from "lucide-react";
import type { ReactNode } from "react";
import { saveVmEdit } from "../../api/edit";
import { plannedSpec } from "../../api/nextStart";
import { startTask, useObject } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { bytes, mib } from "../../format";
import { Button } from "../../ui/Button";
import { confirm } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { DialogButton } from "../../ui/DialogButton";
import { None } from "../../ui/display";
import type { Actions } from "../../ui/Menu";
import { Panel } from "../../ui/Page";
import { Empty } from "../../ui/states";
import { Table } from "../../ui/Table";
import { UsedSpace } from "../storage/UsedSpace";
import { isOwned, isWrittenVolume, sizeMibOf, sourceOf } from "../vms/facts";
import { DISK_LIMITS, keptDisks, limitsText, type KeptDisk } from "./devices";
import { deviceMenu, type DevicesProps } from "./deviceTable";
import { AddDisk, AttachDisk, EditDisk, GrowDisk, GrowVolumeDisk, MoveDisk } from "./diskForms";

type Disk = Schema["Disk"];

function Size({ vm, disk }: { vm: Vm; disk: Disk }): ReactNode {
  const [size, name] = [sizeMibOf(vm, disk), "image" in disk.source ? disk.source.image : ""];
  const image = useObject("Image", name, !size && !!name).data;
  return size ? mib(size) : image ? bytes(image.status.disk_bytes ?? image.spec.size_bytes) : <None />;
}

function actionsOf(vm: Vm, disk: Disk): Actions {
  const detach = (): void =>
    confirm({
      title: `Detach disk ${disk.name}?`,
      submit: "Detach",
      consequence: "The guest loses the disk. Its data are kept, and you can attach it again.",
      run: () => saveVmEdit(vm, { spec: { disks: [disk] } }, { spec: { disks: [] } }),
    });
  return [
    { label: "Edit", icon: Pencil, run: () => openDialog(<EditDisk vm={vm} disk={disk} />) },
    isOwned(disk) && { label: "Grow", icon: Maximize2, run: () => openDialog(<GrowDisk vm={vm} disk={disk} />) },
    isWrittenVolume(disk) && { label: "Grow", icon: Maximize2, run: () => openDialog(<GrowVolumeDisk disk={disk} />) },
    (isOwned(disk) || "volume" in disk.source) && {
      label: "Move to a pool",
      icon: MoveRight,
      run: () => openDialog(<MoveDisk vm={vm} disk={disk} />),
    },
    { label: "Detach", icon: Eject, run: detach },
  ];
}

const optionsOf = ({ read_only, cache, limits }: Disk): string =>
  [read_only && "read-only", cache && `cache ${cache}`, limitsText(DISK_LIMITS, limits)].filter(Boolean).join(", ");

export function Disks({ vm, mayEdit }: DevicesProps): ReactNode {
  const { disks = [] } = plannedSpec(vm);
  const add = mayEdit && (
    <DialogButton icon={Plus} dialog={<AddDisk vm={vm} />}>
      Add disk
    </DialogButton>
  );
  return (
    <Panel title="Disks" actions={add} isFlush>
      {disks.length === 0 ? (
        <Empty icon={HardDrive} title="No disks" />
      ) : (
        <Table
          label="Disks"
          rows={disks}
          keyOf={({ name }) => name}
          columns={[
            { title: "Name", cell: ({ name }) => <b>{name}</b> },
            { title: "Size", cell: (disk) => <Size {...{ vm, disk }} /> },
            { title: "Used", cell: ({ name }) => <UsedSpace vm={vm.metadata.uid} disk={name} /> },
            { title: "Made from", cell: sourceOf },
            { title: "Storage", cell: ({ pool, linked }) => `${pool ?? "on its host"}${linked ? ", linked" : ""}` },
            { title: "Bus", look: "minor", cell: ({ bus }) => bus },
            disks.some(optionsOf) && { title: "Options", look: "text", cell: (disk) => optionsOf(disk) || <None /> },
            mayEdit &&
              deviceMenu<Disk>(
                ({ name }) => name,
                (disk) => actionsOf(vm, disk),
              ),
          ]}
        />
      )}
    </Panel>
  );
}

export function KeptDisks({ vm, mayEdit }: DevicesProps): ReactNode {
  const disks = keptDisks(vm);
  const discard = ({ name, size_mib }: KeptDisk): void =>
    confirm({
      title: `Discard disk ${name}?`,
      submit: "Discard",
      consequence: `All data on this disk of ${mib(size_mib)} are lost for good.`,
      run: () => startTask("Vm", vm.metadata.uid, { discard_disk: { disk: name } }),
    });
  if (disks.length === 0) return null;
  return (
    <Panel title="Detached disks" isFlush>
      <ul className="rows">
        {disks.map((kept) => (
          <li key={kept.name}>
            <span className="grow">
              <b>{kept.name}</b> {mib(kept.size_mib)}
            </span>
            {mayEdit && (
              <>
                <DialogButton icon={Plug} dialog={<AttachDisk {...{ vm, kept }} />}>
                  Attach
                </DialogButton>
                <Button icon={Trash2} onClick={() => discard(kept)}>
                  Discard
                </Button>
              </>
            )}
          </li>
        ))}
      </ul>
    </Panel>
  );
}
