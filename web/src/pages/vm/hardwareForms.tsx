import type { ReactNode } from "react";
import { hasCode } from "../../api/client";
import { get, labelsPatch, patch, startTask } from "../../api/objects";
import type { Schema, Vm, VmSpec } from "../../api/types";
import { exactMib, labelsText } from "../../format";
import { Checkbox, FormDialog, Input, Row, Select, TextArea, type Option } from "../../ui/Form";
import { InputError, type Values } from "../../ui/values";
import { PoolSelect, useNames } from "../choices";
import { NetworkSelect, nicsOf, PortFields, portOf } from "../create/network";
import { sizeMibOf } from "../vms/facts";

/** A change of the status between reading and writing is rare, so a second try is nearly always the last. */
const TRIES_MAX = 3;

/** A patch replaces whole lists, so it is made from the VM as it is now, and sent with that revision. */
export async function changeSpec(
  vm: Vm,
  change: (spec: VmSpec) => Partial<VmSpec>,
  tries = TRIES_MAX,
): Promise<string> {
  const {
    metadata: { name, revision },
    spec,
  } = await get("Vm", vm.metadata.uid);
  try {
    await patch("Vm", name, { metadata: { revision }, spec: change(spec) });
    return `Changed ${name}`;
  } catch (error) {
    if (tries > 1 && hasCode(error, "stale_revision")) return changeSpec(vm, change, tries - 1);
    throw error;
  }
}

/** The first of `prefix` with one of `tails` that nothing has. */
function freeName(prefix: string, tails: string, taken: string[]): string {
  return [...tails].map((tail) => prefix + tail).find((name) => !taken.includes(name)) ?? prefix;
}

export function EditMachine({ vm: { metadata, spec } }: { vm: Vm }): ReactNode {
  const save = async (values: Values): Promise<string> => {
    const device = (name: string): object | null => (values.flag(name) ? {} : null);
    const order = values.integer("order");
    const changed = {
      cpus: values.integer("cpus"),
      mem_mib: values.mib("mem_mib"),
      boot: values.optional("boot"),
      vnc: device("vnc"),
      guest_agent: device("guest_agent"),
      title: values.raw("title"),
      description: values.raw("description").replaceAll("\r\n", "\n"),
      autostart: values.flag("autostart"),
      protected: values.flag("protected"),
      placement: { no_balancing: values.flag("no_balancing") },
      start_order: order === undefined ? null : { order, delay_s: values.integer("delay_s") ?? 0 },
    };
    await patch("Vm", metadata.name, {
      metadata: { labels: labelsPatch(metadata.labels, values.labels("labels")) },
      spec: changed,
    });
    return `Changed ${metadata.name}`;
  };
  return (
    <FormDialog title={`Edit ${metadata.name}`} submit="Save" onSubmit={save}>
      <Row>
        <Input name="cpus" label="vCPUs" inputMode="numeric" defaultValue={spec.cpus} required />
        <Input name="mem_mib" label="Memory" defaultValue={exactMib(spec.mem_mib)} required />
      </Row>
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
      <Checkbox name="vnc" label="Display" defaultChecked={!!spec.vnc} />
      <Checkbox
        name="guest_agent"
        label="Guest agent"
        hint="Reports addresses, and shuts the guest down cleanly."
        defaultChecked={!!spec.guest_agent}
      />
    </FormDialog>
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
    const kept = Object.keys({ ...vm.status.kept_disks, ...vm.status.kept_in_pools });
    return changeSpec(vm, ({ disks = [] }) => {
      const name = freeName("vd", "abcdefghijklmnopqrstuvwxyz", [...kept, ...disks.map((disk) => disk.name)]);
      return { disks: [...disks, { name, bus: values.text("bus") as Schema["DiskBus"], ...made }] };
    });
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

export function GrowDisk({ vm, disk }: { vm: Vm; disk: Schema["Disk"] }): ReactNode {
  const size = sizeMibOf(vm, disk);
  const save = (values: Values): Promise<string> => {
    const size_mib = values.mib("size_mib") ?? 0;
    const grown = "empty_mib" in disk.source ? { source: { empty_mib: size_mib } } : { size_mib };
    return changeSpec(vm, ({ disks }) => ({
      disks: disks?.map((one) => (one.name === disk.name ? { ...one, ...grown } : one)),
    }));
  };
  return (
    <FormDialog shape="box" title={`Grow disk ${disk.name}`} submit="Grow" onSubmit={save}>
      <Input
        name="size_mib"
        paths="size_mib empty_mib"
        label="New size"
        hint="A disk cannot shrink again. Grow its file system in the guest."
        defaultValue={size && exactMib(size)}
        required
      />
    </FormDialog>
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
    return changeSpec(vm, ({ nics = [] }) => ({ nics: [...nics, ...added] }));
  };
  return (
    <FormDialog shape="box" title="Add a network card" submit="Add card" onSubmit={save}>
      <NetworkSelect />
      <Select name="model" label="Model" options={["virtio", "e1000e", "e1000", "vmxnet3", "rtl8139"]} />
    </FormDialog>
  );
}

export function EditNic({
  vm,
  nic,
  network,
}: {
  vm: Vm;
  nic: Schema["Nic"];
  network: Schema["NetworkSpec"];
}): ReactNode {
  const save = (values: Values): Promise<string> =>
    changeSpec(vm, ({ nics = [] }) => ({
      nics: nics.map((one) => (one.mac === nic.mac ? { ...one, ...portOf(values) } : one)),
    }));
  return (
    <FormDialog shape="box" title={`Edit the card ${nic.mac}`} submit="Save" onSubmit={save}>
      <PortFields network={network} nic={nic} />
    </FormDialog>
  );
}

/** Without `drive`, into a new one. */
export function InsertMedium({ vm, drive }: { vm: Vm; drive?: string }): ReactNode {
  const save = (values: Values): Promise<string> =>
    changeSpec(vm, ({ cdroms = [] }) => {
      const loaded = {
        name:
          drive ??
          freeName(
            "cd",
            "0123456789",
            cdroms.map(({ name }) => name),
          ),
        medium: { image: values.text("medium") },
      };
      return { cdroms: drive ? cdroms.map((one) => (one.name === drive ? loaded : one)) : [...cdroms, loaded] };
    });
  return (
    <FormDialog
      shape="box"
      title={drive ? `Insert into ${drive}` : "Add a CD-ROM drive"}
      submit="Insert"
      onSubmit={save}
    >
      <Select name="medium" label="Image" options={useNames("Image")} required />
    </FormDialog>
  );
}
