// The devices of a VM, and the forms that change them.

import { Disc3, Eject, HardDrive, Maximize2, MoveRight, Network, Pencil, Plus, Trash2 } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { saveEdit } from "../../api/edit";
import { startTask, useAll } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { bytes, mib } from "../../format";
import { Button } from "../../ui/Button";
import { confirm } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { Facts, None, Tags } from "../../ui/display";
import { Menu, type Actions } from "../../ui/Menu";
import { Panel } from "../../ui/Page";
import { Empty } from "../../ui/states";
import { Table, type Column } from "../../ui/Table";
import { perform } from "../../ui/Toasts";
import { useNetworks } from "../create/network";
import { isOwned, isWrittenVolume, projectOf, sizeMibOf, sourceOf } from "../vms/facts";
import { EditFirmware } from "./EditFirmware";
import {
  AddDisk,
  AddNic,
  changeMedium,
  EditMachine,
  EditNic,
  GrowDisk,
  GrowVolume,
  InsertMedium,
  MoveDisk,
} from "./hardwareForms";

interface Props {
  vm: Vm;
  mayEdit: boolean;
}

const add = (label: string, dialog: ReactNode): ReactNode => (
  <Button icon={Plus} onClick={() => openDialog(dialog)}>
    {label}
  </Button>
);

const menu = <T,>(nameOf: (row: T) => string, actionsOf: (row: T) => Actions): Column<T> => ({
  title: "Actions",
  look: "end",
  cell: (row) => <Menu label={`Actions for ${nameOf(row)}`} actions={actionsOf(row)} />,
});

function bootsFrom({ boot, disks = [], cdroms = [], nics = [] }: Vm["spec"]): string {
  if (typeof boot === "object") return "a kernel";
  const devices = [...disks, ...cdroms, ...nics.map((nic) => ({ ...nic, name: "the network" }))];
  const first = devices
    .filter(({ boot_order }) => typeof boot_order === "number")
    .sort((a, b) => Number(a.boot_order) - Number(b.boot_order));
  return [...first.map(({ name }) => name), boot === "cdrom" ? "CD-ROM" : "disk"].join(", then ");
}

export function Hardware({ vm }: { vm: Vm }): ReactNode {
  const [props, { spec }] = [{ vm, mayEdit: useCan()("update", "Vm", projectOf(vm)) }, vm];
  const facts = {
    vCPUs: spec.hotplug?.max_cpus ? `${spec.cpus}, up to ${spec.hotplug.max_cpus}` : spec.cpus,
    Memory: mib(spec.mem_mib) + (spec.hotplug?.max_mem_mib ? `, up to ${mib(spec.hotplug.max_mem_mib)}` : ""),
    ...(spec.cpu_tune?.shares ? { "CPU shares": spec.cpu_tune.shares } : {}),
    ...(spec.cpu_tune?.limit_milli ? { "CPU limit": spec.cpu_tune.limit_milli / 1000 } : {}),
    Machine: `${spec.machine}, ${spec.arch}, by ${spec.driver}`,
    Firmware: `${spec.uefi ? "UEFI" : "BIOS"}${spec.tpm ? " with a TPM" : ""}`,
    "Boots from": bootsFrom(spec),
    Display: spec.vnc ? "yes" : "no",
    "Guest agent": spec.guest_agent ? "yes" : "no",
  };
  return (
    <>
      <Panel
        title="Machine"
        actions={
          props.mayEdit && (
            <>
              <Button onClick={() => openDialog(<EditFirmware vm={vm} />)}>Boot order and serials</Button>
              <Button icon={Pencil} onClick={() => openDialog(<EditMachine vm={vm} />)}>
                Edit
              </Button>
            </>
          )
        }
      >
        <Facts facts={facts} />
      </Panel>
      <Disks {...props} />
      <KeptDisks {...props} />

      <Nics {...props} />
      <Drives {...props} />
    </>
  );
}

function Disks({ vm, mayEdit }: Props): ReactNode {
  const disks = vm.spec.disks ?? [];
  const detach = (disk: Schema["Disk"]): void =>
    confirm({
      title: `Detach disk ${disk.name}?`,
      submit: "Detach",
      consequence: "The guest loses the disk. Its data are kept until you discard them.",
      run: () => saveEdit(vm, { spec: { disks: [disk] } }, { spec: { disks: [] } }),
    });
  const actionsOf = (disk: Schema["Disk"]): Actions => [
    isOwned(disk) && { label: "Grow", icon: Maximize2, run: () => openDialog(<GrowDisk vm={vm} disk={disk} />) },
    isWrittenVolume(disk) && { label: "Grow", icon: Maximize2, run: () => openDialog(<GrowVolume disk={disk} />) },
    (isOwned(disk) || "volume" in disk.source) && {
      label: "Move to a pool",
      icon: MoveRight,
      run: () => openDialog(<MoveDisk vm={vm} disk={disk} />),
    },
    { label: "Detach", icon: Eject, run: () => detach(disk) },
  ];
  const images = useAll("Image").data ?? [];
  const size = (disk: Schema["Disk"]): ReactNode => {
    const image = images.find(({ metadata }) => "image" in disk.source && metadata.name === disk.source.image);
    const value = sizeMibOf(vm, disk);
    return value ? mib(value) : image ? bytes(image.status.disk_bytes ?? image.spec.size_bytes) : <None />;
  };
  return (
    <Panel title="Disks" actions={mayEdit && add("Add disk", <AddDisk vm={vm} />)} isFlush>
      {disks.length === 0 ? (
        <Empty icon={HardDrive} title="No disks" />
      ) : (
        <Table
          label="Disks"
          rows={disks}
          keyOf={({ name }) => name}
          columns={[
            { title: "Name", cell: ({ name }) => <b>{name}</b> },
            { title: "Size", cell: size },
            { title: "Made from", cell: sourceOf },
            { title: "Storage", cell: ({ pool, linked }) => `${pool ?? "on its host"}${linked ? ", linked" : ""}` },
            { title: "Bus", look: "minor", cell: ({ bus }) => bus },
            mayEdit && menu(({ name }) => name, actionsOf),
          ]}
        />
      )}
    </Panel>
  );
}

function KeptDisks({ vm, mayEdit }: Props): ReactNode {
  const kept = Object.entries({ ...vm.status.kept_disks, ...vm.status.kept_in_pools });
  const discard = (disk: string, size: string): void =>
    confirm({
      title: `Discard disk ${disk}?`,
      submit: "Discard",
      consequence: `All data on this disk of ${size} are lost for good.`,
      run: () => startTask("Vm", vm.metadata.name, { discard_disk: { disk } }),
    });
  if (kept.length === 0) return null;
  return (
    <Panel title="Detached disks" isFlush>
      <ul className="rows">
        {kept.map(([name, { size_mib }]) => (
          <li key={name}>
            <span className="grow">
              <b>{name}</b> {mib(size_mib)}
            </span>
            {mayEdit && (
              <Button icon={Trash2} onClick={() => discard(name, mib(size_mib))}>
                Discard
              </Button>
            )}
          </li>
        ))}
      </ul>
    </Panel>
  );
}

const networkOf = ({ network = "user" }: Schema["Nic"]): string =>
  typeof network === "string" ? "private, with NAT" : "tap" in network ? `tap ${network.tap}` : network.network;

function Nics({ vm, mayEdit }: Props): ReactNode {
  const nics = vm.spec.nics ?? [];
  const remove = (nic: Schema["Nic"]): void =>
    confirm({
      title: `Remove the card ${nic.mac}?`,
      submit: "Remove",
      consequence: "The guest loses its connections through this card.",
      run: () => saveEdit(vm, { spec: { nics: [nic] } }, { spec: { nics: [] } }),
    });
  const toggleLink = (nic: Schema["Nic"]): void =>
    perform(
      saveEdit(vm, { spec: { nics: [nic] } }, { spec: { nics: [{ ...nic, link_down: !nic.link_down }] } }),
      nic.link_down ? "Connected" : "Disconnected",
    );
  const networks = useNetworks().filter(
    ({ spec }) => !spec.host_defined && (spec.project ?? projectOf(vm)) === projectOf(vm),
  );
  const actionsOf = (nic: Schema["Nic"]): Actions => {
    const current = networkOf(nic);
    return [
      networks.some(({ metadata }) => metadata.name === current) && {
        label: "Edit",
        icon: Pencil,
        run: () => openDialog(<EditNic {...{ vm, nic, networks, current }} />),
      },
      { label: nic.link_down ? "Connect" : "Disconnect", icon: Network, run: () => toggleLink(nic) },
      { label: "Remove", icon: Trash2, run: () => remove(nic) },
    ];
  };
  const ipOf = ({ mac }: Schema["Nic"]): ReactNode => {
    const port = vm.status.ports?.find((port) => port.mac === mac);
    return port?.floating ? `${port.ip}, floating ${port.floating}` : (port?.ip ?? <None />);
  };
  return (
    <Panel title="Network cards" actions={mayEdit && add("Add card", <AddNic vm={vm} />)} isFlush>
      {nics.length === 0 ? (
        <Empty icon={Network} title="No network cards" />
      ) : (
        <Table
          label="Network cards"
          rows={nics}
          keyOf={({ mac }) => mac ?? ""}
          columns={[
            { title: "MAC address", cell: ({ mac }) => <span className="address">{mac}</span> },
            { title: "Network", cell: (nic) => networkOf(nic) + (nic.link_down ? ", disconnected" : "") },
            { title: "Address", cell: (nic) => <span className="address">{ipOf(nic)}</span> },
            { title: "Security groups", look: "minor", cell: ({ groups = [] }) => <Tags items={groups} /> },
            { title: "Model", look: "minor", cell: ({ model }) => model },
            mayEdit && menu<Schema["Nic"]>(({ mac }) => mac ?? "", actionsOf),
          ]}
        />
      )}
    </Panel>
  );
}

function Drives({ vm, mayEdit }: Props): ReactNode {
  const drives = vm.spec.cdroms ?? [];
  const eject = (drive: Schema["Cdrom"]): void => perform(changeMedium(vm, drive), "Ejected");
  const actionsOf = (drive: Schema["Cdrom"]): Actions => [
    { label: "Insert image", icon: Disc3, run: () => openDialog(<InsertMedium vm={vm} drive={drive} />) },
    { label: "Eject", icon: Eject, obstacle: drive.medium ? undefined : "is empty", run: () => eject(drive) },
  ];
  return (
    <Panel title="CD-ROM drives" actions={mayEdit && add("Add drive", <InsertMedium vm={vm} />)} isFlush>
      {drives.length === 0 ? (
        <Empty icon={Disc3} title="No drives" />
      ) : (
        <Table
          label="CD-ROM drives"
          rows={drives}
          keyOf={({ name }) => name}
          columns={[
            { title: "Name", cell: ({ name }) => <b>{name}</b> },
            { title: "Medium", cell: ({ medium }) => (medium ? Object.values(medium).join() : "empty") },
            mayEdit && menu(({ name }) => name, actionsOf),
          ]}
        />
      )}
    </Panel>
  );
}
