// Makes a volume of an RBD image that Dunlin has not made.

import type { ReactNode } from "react";
import { startTask } from "../../api/objects";
import { FormDialog, Input } from "../../ui/Form";
import type { Values } from "../../ui/values";
import { ProjectSelect } from "../choices";

export function AdoptVolume({ pool }: { pool: string }): ReactNode {
  const adopt = async (values: Values): Promise<string> => {
    const [name, rbd_image] = [values.text("name"), values.text("rbd_image")];
    await startTask("Pool", pool, { adopt_volume: { name, rbd_image, project: values.optional("project") } });
    return `Adopting ${rbd_image}`;
  };
  return (
    <FormDialog title={`Adopt an RBD image into ${pool}`} submit="Adopt" onSubmit={adopt}>
      <Input
        name="rbd_image"
        label="RBD image"
        placeholder="vm-100-disk-0"
        hint="Stop its guest first. The volume builds on the image, which is neither copied nor changed."
        required
      />
      <Input name="name" label="Name of the volume" required />
      <ProjectSelect kind="Volume" />
    </FormDialog>
  );
}
