// Ways to get the disks of a snapshot out of their VM.

import type { ReactNode } from "react";
import { create, get, startTask } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { datedName } from "../../format";
import { download } from "../../ui/download";
import { FormDialog, Input, Select } from "../../ui/Form";
import type { Values } from "../../ui/values";
import { PoolSelect, ProjectSelect } from "../choices";
import { Quiesce } from "../vms/dialogs";
import { projectOf } from "../vms/facts";

type Snapshot = Schema["Snapshot"];

const FORMATS = [
  ["vmdk", "vmdk, for vSphere and all others"],
  ["qcow2", "qcow2, for oVirt, Proxmox VE and Dunlin"],
] as const;

const POLL_MS = 500;
/** Two minutes. A snapshot without memory takes seconds, unless its host is away. */
const POLLS_MAX = 240;

export const nameOf = ({ metadata, status }: Snapshot): string => status.name_in_vm ?? metadata.name;

/** Returns a message for the user. */
function downloadFrom({ metadata }: Snapshot, path: string, file: string): string {
  download(`/v1/snapshots/${metadata.uid}/${path}`, file);
  return "The download begins when the host has copied the data";
}

async function whenReady(snapshot: Snapshot): Promise<Snapshot> {
  for (let polls = 0; polls < POLLS_MAX; polls++) {
    const { status } = await get("Snapshot", snapshot.metadata.uid);
    if (status.phase === "Ready") return snapshot;
    if (status.phase === "Failed") throw new Error(status.message);
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
  throw new Error(`the snapshot ${nameOf(snapshot)} is not ready yet; download it from the Snapshots tab later`);
}

/** Without `snapshot`, from a new one. */
export function ExportDialog({ vm, snapshot }: { vm: Vm; snapshot?: Snapshot }): ReactNode {
  const vm_name = vm.metadata.name;
  const start = async (values: Values): Promise<string> => {
    const spec = { vm_name, quiesce: values.flag("quiesce"), description: "For an export; can be deleted afterwards" };
    const source =
      snapshot ?? (await whenReady(await create("Snapshot", { metadata: { name: datedName("export") }, spec })));
    return downloadFrom(source, `ova?format=${values.text("format")}`, `${vm_name}.ova`);
  };
  return (
    <FormDialog shape="box" title={`Export ${vm_name} as an OVA`} submit="Download" onSubmit={start}>
      <p>
        {snapshot
          ? `It has the settings and disks of the snapshot ${nameOf(snapshot)}.`
          : "The VM keeps running. Its disks are read from a new snapshot, which you can delete after the download."}
      </p>
      <Select name="format" label="Disk format" options={FORMATS} />
      {!snapshot && <Quiesce vm={vm} />}
    </FormDialog>
  );
}

const DiskSelect = ({ snapshot, hint }: { snapshot: Snapshot; hint?: string }): ReactNode => (
  <Select
    name="disk"
    label="Disk"
    hint={hint}
    options={snapshot.status.vm_spec?.disks?.map(({ name }) => name) ?? []}
    required
  />
);

export function DownloadDisk({ snapshot }: { snapshot: Snapshot }): ReactNode {
  const start = async (values: Values): Promise<string> => {
    const disk = values.text("disk");
    return downloadFrom(snapshot, `disks/${disk}`, `${snapshot.spec.vm_name}-${nameOf(snapshot)}-${disk}.qcow2`);
  };
  return (
    <FormDialog shape="box" title={`Download a disk of ${nameOf(snapshot)}`} submit="Download" onSubmit={start}>
      <DiskSelect snapshot={snapshot} hint="As a compressed qcow2 file." />
    </FormDialog>
  );
}

export function CreateImage({ vm, snapshot }: { vm: Vm; snapshot: Snapshot }): ReactNode {
  const start = async (values: Values): Promise<string> => {
    const [disk, pool, project] = ["disk", "pool", "project"].map((field) => values.optional(field));
    const create_image = { name: values.text("name"), snapshot: nameOf(snapshot), disk, pool, project };
    await startTask("Vm", vm.metadata.uid, { create_image });
    return `Creating image ${create_image.name}`;
  };
  return (
    <FormDialog title={`Create an image from ${nameOf(snapshot)}`} submit="Create image" onSubmit={start}>
      <Input name="name" label="Name" required />
      <DiskSelect snapshot={snapshot} />
      <ProjectSelect kind="Image" defaultValue={projectOf(vm)} />
      <PoolSelect verb="linked_disks" none="None: the controllers keep it" />
    </FormDialog>
  );
}
