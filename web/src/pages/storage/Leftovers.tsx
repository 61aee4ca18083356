// Data in a pool that no object owns.

import type { ReactNode } from "react";
import { startTask } from "../../api/objects";
import type { Pool } from "../../api/types";
import { FormDialog, Select } from "../../ui/Form";
import { Notice } from "../../ui/states";
import type { Values } from "../../ui/values";

export function RemoveLeftover({ pool: { metadata, status } }: { pool: Pool }): ReactNode {
  const remove = async (values: Values): Promise<string> => {
    await startTask("Pool", metadata.name, { remove_leftovers: { uids: [values.text("uid")] } });
    return `Removing ${values.text("uid")}`;
  };
  return (
    <FormDialog title={`Remove leftovers from ${metadata.name}`} submit="Remove" onSubmit={remove} isDangerous>
      <Notice tone="warning">
        This is data of VMs and volumes that the cluster does not know. Recover VMs shows what they were, and brings
        them back. Removed data is lost for good.
      </Notice>
      <Select name="uid" label="UID" options={status.leftovers ?? []} />
    </FormDialog>
  );
}
