import type { ReactNode } from "react";
import { useProjects } from "../api/account";
import { api, result } from "../api/client";
import { member, named } from "../api/objects";
import type { Schema } from "../api/types";
import { FormDialog, Select } from "../ui/Form";
import type { Values } from "../ui/values";

interface Props {
  kind: "Vm" | "Volume" | "Image";
  object: Schema[Props["kind"]];
  onMoved?: () => void;
}

export function TransferDialog({ kind, object, onMoved }: Props): ReactNode {
  const [{ name, uid }, from] = [object.metadata, object.spec.project ?? "default"];
  const projects = new Set([from, ...useProjects("create", kind)]);
  const move = async (values: Values): Promise<string> => {
    const request = { ...named(uid), body: { project: values.text("project") } };
    await result(api.POST(`${member(kind)}/transfer`, request));
    onMoved?.();
    return `Moved ${name} from ${from} to ${request.body.project}`;
  };
  const along = kind === "Vm" ? " Volumes and snapshots move with the VM; backups stay." : "";
  return (
    <FormDialog shape="box" title={`Move ${name} to another project`} submit="Move" onSubmit={move}>
      <Select
        name="project"
        label="Project"
        hint={`Its members get access, and its quota applies.${along}`}
        options={[...projects]}
      />
    </FormDialog>
  );
}
