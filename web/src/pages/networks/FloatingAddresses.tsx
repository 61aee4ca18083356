import { Globe } from "lucide-react";
import type { ReactNode } from "react";
import { ANYWHERE, currentProject, useCan } from "../../api/account";
import { create } from "../../api/objects";
import type { Schema } from "../../api/types";
import { useStore } from "../../store";
import { AddButton } from "../../ui/AddButton";
import { deletion } from "../../ui/confirm";
import { ObjectLink } from "../../ui/display";
import { FormDialog, Input } from "../../ui/Form";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import type { Values } from "../../ui/values";
import { ProjectSelect } from "../choices";
import { projectOf } from "../vms/facts";

function ReserveAddress(): ReactNode {
  const save = async (values: Values): Promise<string> => {
    const { metadata, spec } = await create("FloatingAddress", {
      metadata: { name: values.text("name") },
      spec: { project: values.text("project"), address: values.optional("address") },
    });
    return `Reserved ${spec.address ?? metadata.name}`;
  };
  return (
    <FormDialog shape="box" title="Reserve a floating address" submit="Reserve" onSubmit={save}>
      <Input name="name" label="Name" required />
      <Input name="address" label="Address" placeholder="Any free one" />
      <ProjectSelect kind="FloatingAddress" />
    </FormDialog>
  );
}

export function FloatingAddresses(): ReactNode {
  const can = useCan();
  const tools = can("create", "FloatingAddress", ANYWHERE) && (
    <AddButton dialog={<ReserveAddress />}>Reserve address</AddButton>
  );
  return (
    <ObjectList
      noun="floating addresses"
      listing={useListing("FloatingAddress", { project: useStore(currentProject) })}
      tools={tools}
      empty={
        <Empty icon={Globe} title="No reserved addresses yet" action={tools}>
          A reserved floating address stays with its project when a VM is replaced.
        </Empty>
      }
      columns={[
        NAME,
        { title: "Address", cell: ({ spec }) => spec.address },
        { title: "VM", cell: ({ status }) => <ObjectLink kind="Vm" name={status.vm_name} /> },
        { title: "Project", look: "minor", cell: projectOf },
        menuColumn((reserved: Schema["FloatingAddress"]) => [
          can("delete", "FloatingAddress", projectOf(reserved)) &&
            deletion(reserved, "Any project can take the address once no VM has it."),
        ]),
      ]}
    />
  );
}
