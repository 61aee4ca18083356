// The forms that change a volume, whether or not a VM is using it.

import { useState, type ReactNode } from "react";
import type { Fields } from "../../api/edit";
import { startTask, useAll } from "../../api/objects";
import type { Schema } from "../../api/types";
import { mib } from "../../format";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, FormDialog, Input, Select } from "../../ui/Form";
import { labelsText } from "../../ui/quoting";
import { SizeInput } from "../../ui/SizeInput";
import { InputError, type Values } from "../../ui/values";
import { useNames } from "../choices";
import { sharedPools } from "./pool";

type Volume = Schema["Volume"];

export function GrowVolume({ volume }: { volume: Volume }): ReactNode {
  const current = volume.spec.size_mib ?? 0;
  const read = (values: Values): Fields<Volume> => {
    const size_mib = values.mib("size_mib") ?? current;
    if (size_mib < current) throw new InputError("size_mib", `a volume cannot shrink: enter at least ${mib(current)}`);
    return { spec: { size_mib } };
  };
  return (
    <EditDialog title={`Grow ${volume.metadata.name}`} submit="Grow" object={volume} read={read}>
      <SizeInput
        name="size_mib"
        label="New size"
        hint="Afterwards, extend the file system in the guest."
        defaultMib={current}
        required
      />
    </EditDialog>
  );
}

export const BandwidthField = ({ initial }: { initial?: number }): ReactNode => (
  <Input
    name="bandwidth_mib_s"
    label="Bandwidth limit, MiB/s"
    inputMode="numeric"
    placeholder="Unlimited"
    defaultValue={initial || ""}
  />
);

export function MoveVolume({ volume: { metadata, spec, status } }: { volume: Volume }): ReactNode {
  const [hosts, [chosen, setChosen]] = [useNames("Host"), useState<string>()];
  const pools = sharedPools(useAll("Pool").data, "moves")
    .filter((pool) => pool.metadata.name !== spec.pool)
    .map((pool) => pool.metadata.name);
  const pool = chosen ?? pools[0] ?? "local";
  const move = async (values: Values): Promise<string> => {
    const [host, bandwidth_mib_s] = [values.optional("host"), values.integer("bandwidth_mib_s")];
    await startTask("Volume", metadata.uid, { move_disk: { disk: metadata.name, pool, host, bandwidth_mib_s } });
    return `Moving ${metadata.name} to ${pool}`;
  };
  return (
    <FormDialog title={`Move ${metadata.name}`} submit="Move" onSubmit={move}>
      <Select
        name="pool"
        label="Storage pool"
        hint={`It is in ${spec.pool} now. A VM that uses it keeps running.`}
        options={[...pools, ["local", "Local storage of a host"]]}
        value={pool}
        onChange={({ target }) => setChosen(target.value)}
      />
      {pool === "local" && !status.vms?.length && hosts.length > 0 && (
        <Select name="host" label="Host" options={hosts.filter((host) => host !== spec.host)} />
      )}
      <BandwidthField />
    </FormDialog>
  );
}

export function RenameVolume({ volume }: { volume: Volume }): ReactNode {
  const { name } = volume.metadata;
  return (
    <EditDialog
      shape="box"
      title={`Rename ${name}`}
      submit="Rename"
      object={volume}
      read={(values) => ({ metadata: { name: values.text("name") } })}
    >
      <Input name="name" label="Name" hint="It stays attached to its VMs." defaultValue={name} required />
    </EditDialog>
  );
}

export const ShareableField = ({ initial }: { initial?: boolean }): ReactNode => (
  <Checkbox
    name="shareable"
    label="Several VMs may write to it"
    hint="For raw volumes and LUNs. The guests need a cluster file system."
    defaultChecked={initial}
  />
);

export function EditVolume({ volume }: { volume: Volume }): ReactNode {
  const { metadata, spec } = volume;
  const read = (values: Values): Fields<Volume> => ({
    metadata: { labels: values.labels("labels") },
    spec: { description: values.text("description"), shareable: values.flag("shareable") },
  });
  return (
    <EditDialog title={`Edit ${metadata.name}`} object={volume} read={read}>
      <Input name="description" label="Description" defaultValue={spec.description} />
      <Input name="labels" label="Labels" placeholder="app=db" defaultValue={labelsText(metadata.labels)} />
      {spec.format === "raw" && <ShareableField initial={spec.shareable} />}
    </EditDialog>
  );
}
