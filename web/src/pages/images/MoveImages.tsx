// Moves an image, or those of a template, to another pool.

import type { ReactNode } from "react";
import { startTask } from "../../api/objects";
import type { Schema } from "../../api/types";
import { FormDialog } from "../../ui/Form";
import type { Values } from "../../ui/values";
import { PoolSelect } from "../choices";

interface Props {
  kind: "Image" | "Template";
  object: Schema["Image"] | Schema["Template"];
}

export function MoveImages({ kind, object: { metadata } }: Props): ReactNode {
  const move = async (values: Values): Promise<string> => {
    await startTask(kind, metadata.uid, { move_images: { pool: values.text("pool") } });
    return `Moving ${metadata.name}`;
  };
  return (
    <FormDialog title={`Move ${metadata.name}`} submit="Move" onSubmit={move}>
      <PoolSelect verb="linked_disks" hint="Existing VMs and their disks stay where they are." />
    </FormDialog>
  );
}
