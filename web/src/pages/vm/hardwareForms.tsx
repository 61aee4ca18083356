import { useState, type ReactNode } from "react";
import { append, saveEdit, type Fields } from "../../api/edit";
import { startTask, useObject } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { exactMib } from "../../format";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, FormDialog, Input, Row, Select, TextArea, type Option } from "../../ui/Form";
import { labelsText } from "../../ui/quoting";
import { InputError, type Values } from "../../ui/values";
import { PoolSelect, useNames } from "../choices";
import { NetworkSelect, nicsOf, PortFields, portOf } from "../create/network";
import { sizeMibOf } from "../vms/facts";

const changed = (vm: Vm) => (): string => `Changed ${vm.metadata.name}`;

/** The first of `prefix` with one of `tails` that nothing has. */
function freeName(prefix: string, tails: string, taken: string[]): string {
  return [...tails].map((tail) => prefix + tail).find((name) => !taken.includes(name)) ?? prefix;
}

function machineOf(values: Values): Fields<Vm> {
  const device = (name: string): object | undefined => (values.flag(name) ? {} : undefined);
  const order = values.integer("order");
  return {
    metadata: { labels: values.labels("labels") },
    spec: {
      cpus: values.integer("cpus"),
      mem_mib: values.mib("mem_mib"),
      hotplug: { max_cpus: values.integer("max_cpus"), max_mem_mib: values.mib("max_mem_mib") },
      cpu_tune: { shares: values.integer("shares"), limit_milli: values.milli("limit_milli") },
      boot: values.optional("boot") as Schema["Boot"] | undefined,
      vnc: device("vnc"),
      guest_agent: device("guest_agent"),
      title: values.raw("title"),
      description: values.raw("description").replaceAll("\r\n", "\n"),
      autostart: values.flag("autostart"),
      protected: values.flag("protected"),
      placement: {
        no_balancing: values.flag("no_balancing"),
        shut_down_for_maintenance: values.flag("shut_down_for_maintenance"),
      },
      start_order: order === undefined ? undefined : { order, delay_s: values.integer("delay_s") ?? 0 },
    },
  };
}

function CapacityFields({ spec: { hotplug, cpu_tune } }: Pick<Vm, "spec">): ReactNode {
  const shown = (value: number | undefined, format: (value: number) => string = String): string =>
    value ? format(value) : "";
  return (
    <>
      <Row>
        <Input
          name="max_cpus"
          label="Hot-plug CPUs up to"
          inputMode="numeric"
          defaultValue={shown(hotplug?.max_cpus)}
        />
        <Input name="max_mem_mib" label="Hot-plug RAM up to" defaultValue={shown(hotplug?.max_mem_mib, exactMib)} />
      </Row>
      <Row>
        <Input
          name="shares"
          label="CPU shares"
          placeholder="100 for each vCPU"
          inputMode="numeric"
          defaultValue={shown(cpu_tune?.shares)}
        />
        <Input
          name="limit_milli"
          label="CPU limit"
          placeholder="In CPUs, as in 1.5"
          inputMode="decimal"
          defaultValue={shown(cpu_tune?.limit_milli, (milli) => String(milli / 1000))}
        />
      </Row>
    </>
  );
}

export function EditMachine({ vm }: { vm: Vm }): ReactNode {
  const { metadata, spec } = vm;
  return (
    <EditDialog title={`Edit ${metadata.name}`} object={vm} read={machineOf}>
      <Row>
        <Input name="cpus" label="vCPUs" inputMode="numeric" defaultValue={spec.cpus} required />
        <Input name="mem_mib" label="Memory" defaultValue={exactMib(spec.mem_mib)} required />
      </Row>
      <CapacityFields spec={spec} />
      {typeof spec.boot === "string" && (
        <Select
          name="boot"
          label="Boot from"
          options={[
            ["disk", "Disk"],
            ["cdrom", "CD-ROM"],
          ]}
          defaultValue={spec.boot}
        />
      )}
      <Input
        name="labels"
        label="Labels"
        placeholder="app=web, tier=front"
        defaultValue={labelsText(metadata.labels)}
      />
      <Input name="title" label="Title" defaultValue={spec.title} />
      <TextArea name="description" label="Description" defaultValue={spec.description} />
      <Checkbox
        name="autostart"
        label="Autostart"
        hint="Starts again when its host is back after a failure."
        defaultChecked={spec.autostart}
      />
      <Row>
        <Input
          name="order"
          label="Start order"
          hint="Of VMs that start together, lower numbers go first."
          inputMode="numeric"
          defaultValue={spec.start_order?.order}
        />
        <Input
          name="delay_s"
          label="Delay, s"
          hint="How long the next ones wait once it runs."
          inputMode="numeric"
          defaultValue={spec.start_order?.delay_s}
        />
      </Row>
      <Checkbox
        name="protected"
        label="Protect from deletion"
        hint="Neither the VM nor its disks can be deleted."
        defaultChecked={spec.protected}
      />
      <Checkbox
        name="no_balancing"
        label="Exclude from balancing"
        hint="A drain still migrates it."
        defaultChecked={spec.placement?.no_balancing}
      />
      <Checkbox
        name="shut_down_for_maintenance"
        label="Shut down for maintenance"
        hint="Only if it cannot leave its host. It is started afterwards."
        defaultChecked={spec.placement?.shut_down_for_maintenance}
      />
      <Checkbox name="vnc" label="Display" defaultChecked={!!spec.vnc} />
      <Checkbox
        name="guest_agent"
        label="Guest agent"
        hint="Reports addresses, and shuts the guest down cleanly."
        defaultChecked={!!spec.guest_agent}
      />
    </EditDialog>
  );
}

export function AddDisk({ vm }: { vm: Vm }): ReactNode {
  const volumes = useNames("Volume").map((name): Option => [name, `Volume ${name}`]);
  const save = (values: Values): Promise<string> => {
    const [volume, empty_mib] = [values.optional("volume"), values.mib("size")];
    if (!volume && !empty_mib) throw new InputError("size", "enter a size, such as 20 GiB");
    const made = volume
      ? { source: { volume } }
      : ({ source: { empty_mib: empty_mib ?? 0 }, format: "qcow2", pool: values.optional("pool") } as const);
    return append(vm, "disks", ({ spec: { disks = [] }, status }) => {
      const kept = Object.keys({ ...status.kept_disks, ...status.kept_in_pools });
      const name = freeName("vd", "abcdefghijklmnopqrstuvwxyz", [...kept, ...disks.map((disk) => disk.name)]);
      return [{ name, bus: values.text("bus") as Schema["DiskBus"], ...made }];
    }).then(changed(vm));
  };
  return (
    <FormDialog title={`Add a disk to ${vm.metadata.name}`} submit="Add disk" onSubmit={save}>
      <Select name="volume" label="Content" options={[["", "A new, blank disk"], ...volumes]} />
      <Input name="size" paths="empty_mib" label="Size" hint="For a blank disk." defaultValue="20 GiB" />
      <PoolSelect none="On the VM's host" />
      <Select name="bus" label="Bus" options={["virtio", "scsi", "pvscsi", "mptsas", "sata", "ide"]} />
    </FormDialog>
  );
}

const NewSize = ({ size }: { size: number | undefined }): ReactNode => (
  <Input
    name="size_mib"
    paths="size_mib empty_mib"
    label="New size"
    hint="A disk cannot shrink again. Grow its file system in the guest."
    defaultValue={size && exactMib(size)}
    required
  />
);

/** A disk that is a volume follows the size of that. */
export function GrowVolume({ disk: { name, source } }: { disk: Schema["Disk"] }): ReactNode {
  const volume = useObject("Volume", "volume" in source ? source.volume : "").data;
  const read = (values: Values): Fields<Schema["Volume"]> => ({ spec: { size_mib: values.mib("size_mib") } });
  return (
    volume && (
      <EditDialog shape="box" title={`Grow disk ${name}`} submit="Grow" object={volume} read={read}>
        <NewSize size={volume.spec.size_mib} />
      </EditDialog>
    )
  );
}

export function GrowDisk({ vm, disk }: { vm: Vm; disk: Schema["Disk"] }): ReactNode {
  const size = sizeMibOf(vm, disk);
  const read = (values: Values): Fields<Vm> => {
    const size_mib = values.mib("size_mib");
    const grown = "empty_mib" in disk.source ? { source: { empty_mib: size_mib } } : { size_mib };
    return { spec: { disks: [{ name: disk.name, ...grown }] } };
  };
  return (
    <EditDialog shape="box" title={`Grow disk ${disk.name}`} submit="Grow" object={vm} read={read}>
      <NewSize size={size} />
    </EditDialog>
  );
}

export function MoveDisk({ vm, disk: { name } }: { vm: Vm; disk: Schema["Disk"] }): ReactNode {
  const start = (values: Values): Promise<string> =>
    startTask("Vm", vm.metadata.name, { move_disk: { disk: name, pool: values.optional("pool") } }).then(
      () => `Moving disk ${name}`,
    );
  return (
    <FormDialog shape="box" title={`Move disk ${name}`} submit="Move" onSubmit={start}>
      <PoolSelect none="On the VM's host" hint="The VM keeps running." />
    </FormDialog>
  );
}

export function AddNic({ vm }: { vm: Vm }): ReactNode {
  const save = (values: Values): Promise<string> => {
    const added = nicsOf(values).map((nic) => ({
      ...nic,
      model: values.text("model") as Schema["NicModel"],
    }));
    return append(vm, "nics", () => added).then(changed(vm));
  };
  return (
    <FormDialog shape="box" title="Add a network card" submit="Add card" onSubmit={save}>
      <NetworkSelect />
      <Select name="model" label="Model" options={["virtio", "e1000e", "e1000", "vmxnet3", "rtl8139"]} />
    </FormDialog>
  );
}

/** `networks` are the managed ones, and `current` is the name of the card's. */
export function EditNic({
  vm,
  nic,
  networks,
  current,
}: {
  vm: Vm;
  nic: Schema["Nic"];
  networks: Schema["Network"][];
  current: string;
}): ReactNode {
  const [name, setName] = useState(current);
  const read = (values: Values): Fields<Vm> => {
    const network = values.text("network");
    return {
      spec: {
        nics: [
          { mac: nic.mac, network: { network }, ip6: network === current ? nic.ip6 : undefined, ...portOf(values) },
        ],
      },
    };
  };
  const { groups, publish, floating } = nic;
  return (
    <EditDialog title={`Edit the card ${nic.mac}`} object={vm} read={read}>
      <Select
        name="network"
        label="Network"
        options={networks.map(({ metadata }) => metadata.name)}
        value={name}
        onChange={({ target }) => setName(target.value)}
      />
      <PortFields
        key={name}
        network={networks.find(({ metadata }) => metadata.name === name)?.spec ?? {}}
        nic={name === current ? nic : { groups, publish, floating }}
      />
    </EditDialog>
  );
}

/** Without a medium, this ejects the one in the drive. */
export const changeMedium = (vm: Vm, drive: Schema["Cdrom"], medium?: Schema["FileRef"]): Promise<void> =>
  saveEdit(vm, { spec: { cdroms: [drive] } }, { spec: { cdroms: [{ ...drive, medium }] } });

/** Without `drive`, into a new one. */
export function InsertMedium({ vm, drive }: { vm: Vm; drive?: Schema["Cdrom"] }): ReactNode {
  const save = (values: Values): Promise<string> => {
    const medium = { image: values.text("medium") };
    const added = ({ spec: { cdroms = [] } }: Vm): Schema["Cdrom"][] => {
      const taken = cdroms.map(({ name }) => name);
      return [{ name: freeName("cd", "0123456789", taken), medium }];
    };
    return (drive ? changeMedium(vm, drive, medium) : append(vm, "cdroms", added)).then(changed(vm));
  };
  return (
    <FormDialog
      shape="box"
      title={drive ? `Insert into ${drive.name}` : "Add a CD-ROM drive"}
      submit="Insert"
      onSubmit={save}
    >
      <Select name="medium" label="Image" options={useNames("Image")} required />
    </FormDialog>
  );
}
