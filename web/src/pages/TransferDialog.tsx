import type { ReactNode } from "react";
import { useProjects } from "../api/account";
import { api, result } from "../api/client";
import { named } from "../api/objects";
import type { Schema } from "../api/types";
import { FormDialog, Select } from "../ui/Form";
import type { Values } from "../ui/values";
import { projectOf } from "./vms/facts";

interface Props {
  kind: "Vm" | "Volume";
  object: Schema["Vm" | "Volume"];
  onMoved?: () => void;
}

export function TransferDialog({ kind, object, onMoved }: Props): ReactNode {
  const [{ name, uid }, from] = [object.metadata, projectOf(object)];
  const projects = new Set([from, ...useProjects("create", kind)]);
  const move = async (values: Values): Promise<string> => {
    const request = { ...named(uid), body: { project: values.text("project") } };
    if (kind === "Vm") await result(api.POST("/v1/vms/{name}/transfer", request));
    else await result(api.POST("/v1/volumes/{name}/transfer", request));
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
