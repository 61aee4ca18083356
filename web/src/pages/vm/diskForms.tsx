import { useState, type ReactNode } from "react";
import { useCan } from "../../api/account";
import { addDevice, type Fields } from "../../api/edit";
import { startTask, useAll, useObject } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { mib } from "../../format";
import { Checkbox, FormDialog, Input, NumberInput, Row, Select, type Option } from "../../ui/Form";
import { SizeInput } from "../../ui/SizeInput";
import type { Values } from "../../ui/values";
import { PoolSelect, useNames } from "../choices";
import { GrowVolume } from "../storage/volumeForms";
import { projectOf, sizeMibOf } from "../vms/facts";
import { BUSES, DISK_LIMITS, freeDiskName, type KeptDisk } from "./devices";
import { EditVmDialog } from "./EditVmDialog";
import { LimitFields, limitsOf } from "./LimitFields";

type Disk = Schema["Disk"];

interface Props {
  vm: Vm;
  disk: Disk;
}

const CACHES = [["", "Default"], "none", "writeback", "writethrough", "directsync", "unsafe"] as const;

const busOf = (values: Values): Schema["DiskBus"] => values.text("bus") as Schema["DiskBus"];

/** The guest is known to have a driver for the bus of its first disk. */
const BusSelect = ({ vm, disk = vm.spec.disks?.[0] }: { vm: Vm; disk?: Disk }): ReactNode => (
  <Select name="bus" label="Bus" options={BUSES} defaultValue={disk?.bus} />
);

export function AddDisk({ vm }: { vm: Vm }): ReactNode {
  const [project, [volume, setVolume]] = [projectOf(vm), useState("")];
  const volumes = (useAll("Volume", { project }, useCan()("read", "Volume", project)).data ?? [])
    .filter(({ spec, status }) => spec.shareable || (status.vms ?? []).every((name) => name === vm.metadata.name))
    .map(({ metadata: { name }, spec, status }): Option => {
      const called = status.name_in_pool ? `${status.name_in_pool} in ${spec.pool}` : name;
      return [name, `Volume ${called} (${mib(spec.size_mib ?? 0)})`];
    });
  const save = async (values: Values): Promise<string> => {
    const bus = busOf(values);
    const content = volume
      ? { source: { volume } }
      : { source: { empty_mib: values.mib("size") ?? 0 }, pool: values.optional("pool") };
    await addDevice(vm, "disks", (current) => ({ name: freeDiskName(current, bus), bus, ...content }));
    return `Added a disk to ${vm.metadata.name}`;
  };
  return (
    <FormDialog title={`Add a disk to ${vm.metadata.name}`} submit="Add disk" onSubmit={save}>
      <Select
        name="volume"
        label="Content"
        options={[["", "A new, blank disk"], ...volumes]}
        onChange={({ target }) => setVolume(target.value)}
      />
      {!volume && (
        <Row>
          <SizeInput name="size" paths="empty_mib" label="Size" defaultMib={20 * 1024} required />
          <PoolSelect none="On the VM's host" defaultValue={vm.spec.disks?.[0]?.pool ?? ""} />
        </Row>
      )}
      <BusSelect vm={vm} />
    </FormDialog>
  );
}

/** A disk with the name of a detached one gets its data back. */
export function AttachDisk({ vm, kept }: { vm: Vm; kept: KeptDisk }): ReactNode {
  const [{ name, size_mib, pool, linked }, images] = [kept, useNames("Image")];
  const save = async (values: Values): Promise<string> => {
    const content = linked
      ? { source: { image: values.text("image") }, size_mib }
      : { source: { empty_mib: size_mib } };
    const format = kept.format ?? (values.text("format") as Schema["DiskFormat"]);
    await addDevice(vm, "disks", () => ({ name, bus: busOf(values), pool, format, linked, ...content }));
    return `Attached disk ${name}`;
  };
  return (
    <FormDialog shape="box" title={`Attach disk ${name}`} submit="Attach" onSubmit={save}>
      <p>The VM gets the disk back with its data.</p>
      <BusSelect vm={vm} />
      {!kept.format && (
        <Select
          name="format"
          label="Format"
          hint="The one it had. The portal creates disks as qcow2."
          options={["qcow2", "raw", "vmdk"]}
        />
      )}
      {linked && (
        <Select
          name="image"
          label="Image"
          hint="The one that this linked disk was made from."
          options={[["", "Choose one"], ...images]}
          required
        />
      )}
    </FormDialog>
  );
}

export function EditDisk({ vm, disk }: Props): ReactNode {
  const read = (values: Values): Fields<Vm> => {
    const settings = {
      bus: busOf(values),
      cache: values.optional("cache") as Disk["cache"],
      serial: values.optional("serial"),
      read_only: values.flag("read_only"),
      limits: limitsOf(DISK_LIMITS, values),
    };
    return { spec: { disks: [{ name: disk.name, ...settings }] } };
  };
  return (
    <EditVmDialog title={`Edit disk ${disk.name}`} {...{ vm, read }}>
      <p className="muted">Limits apply at once, and the other settings at the next start.</p>
      <Row>
        <BusSelect {...{ vm, disk }} />
        <Select name="cache" label="Cache" options={CACHES} defaultValue={disk.cache} />
      </Row>
      <Input name="serial" label="Serial number" defaultValue={disk.serial} />
      <Checkbox name="read_only" label="Read-only" defaultChecked={disk.read_only} />
      <LimitFields units={DISK_LIMITS} limits={disk.limits} />
    </EditVmDialog>
  );
}

/** A disk that is a volume follows the size of that. */
export function GrowVolumeDisk({ disk: { source } }: { disk: Disk }): ReactNode {
  const volume = useObject("Volume", "volume" in source ? source.volume : "").data;
  return volume && <GrowVolume volume={volume} />;
}

export function GrowDisk({ vm, disk }: Props): ReactNode {
  const read = (values: Values): Fields<Vm> => {
    const size_mib = values.mib("size_mib");
    const grown = "empty_mib" in disk.source ? { source: { empty_mib: size_mib } } : { size_mib };
    return { spec: { disks: [{ name: disk.name, ...grown }] } };
  };
  return (
    <EditVmDialog shape="box" title={`Grow disk ${disk.name}`} submit="Grow" {...{ vm, read }}>
      <SizeInput
        name="size_mib"
        paths="size_mib empty_mib"
        label="New size"
        hint="A disk cannot shrink again. Grow its file system in the guest."
        defaultMib={sizeMibOf(vm, disk)}
        required
      />
    </EditVmDialog>
  );
}

export function MoveDisk({ vm, disk: { name } }: Props): ReactNode {
  const start = async (values: Values): Promise<string> => {
    const move_disk = { disk: name, pool: values.optional("pool"), bandwidth_mib_s: values.integer("bandwidth_mib_s") };
    await startTask("Vm", vm.metadata.uid, { move_disk });
    return `Moving disk ${name}`;
  };
  return (
    <FormDialog shape="box" title={`Move disk ${name}`} submit="Move" onSubmit={start}>
      <PoolSelect verb="moves" none="On the VM's host" hint="The VM keeps running." />
      <NumberInput name="bandwidth_mib_s" label="Bandwidth, MiB/s" placeholder="No limit" />
    </FormDialog>
  );
}
