import type { ReactNode } from "react";
import type { Fields } from "../../api/edit";
import type { Vm } from "../../api/types";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, Input, TextArea } from "../../ui/Form";
import { labelsText } from "../../ui/quoting";
import type { Values } from "../../ui/values";

const read = (values: Values): Fields<Vm> => ({
  metadata: { labels: values.labels("labels") },
  spec: {
    title: values.raw("title"),
    description: values.raw("description").replaceAll("\r\n", "\n"),
    protected: values.flag("protected"),
  },
});

export function EditDetails({ vm }: { vm: Vm }): ReactNode {
  const { metadata, spec } = vm;
  return (
    <EditDialog title={`Notes and labels of ${metadata.name}`} object={vm} read={read}>
      <Input name="title" label="Title" defaultValue={spec.title} />
      <TextArea name="description" label="Description" rows={8} defaultValue={spec.description} />
      <Input
        name="labels"
        label="Labels"
        placeholder="app=web, owner=Jane Doe"
        defaultValue={labelsText(metadata.labels)}
      />
      <Checkbox
        name="protected"
        label="Protect from deletion"
        hint="Neither the VM nor its disks can be deleted."
        defaultChecked={spec.protected}
      />
    </EditDialog>
  );
}
