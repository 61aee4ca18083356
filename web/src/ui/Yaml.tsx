// Any object as YAML, to read or to edit. It is loaded on demand, with its parser.

import { Pencil } from "lucide-react";
import { useState, type ReactNode } from "react";
import { parse, stringify } from "yaml";
import { hasCode, messageOf } from "../api/client";
import { saveEdit, type Fields } from "../api/edit";
import { isRecord } from "../api/merge";
import type { AnyObject } from "../api/types";
import { Button, CopyButton } from "./Button";
import { Form, TextArea } from "./Form";
import { Panel } from "./Page";
import { InputError } from "./values";

const editable = ({ kind, metadata: { name, labels }, spec }: AnyObject): string =>
  stringify({ kind, metadata: { name, labels }, spec });

/** Kind and name say which object this is, so they are checked and not saved. */
function fieldsOf({ kind, metadata: { name } }: AnyObject, text: string): Fields<AnyObject> {
  let edited: unknown;
  try {
    edited = parse(text, { merge: true });
  } catch (error) {
    throw new InputError("yaml", messageOf(error).split("\n")[0] ?? "");
  }
  if (!isRecord(edited) || !isRecord(edited.metadata) || !isRecord(edited.spec))
    throw new InputError("yaml", "the document needs metadata and a spec");
  if ((edited.kind ?? kind) !== kind || (edited.metadata.name ?? name) !== name)
    throw new InputError("yaml", "the kind and the name cannot be changed here");
  return { ...edited, kind, metadata: { ...edited.metadata, name } } as Fields<AnyObject>;
}

async function save(original: AnyObject, text: string): Promise<void> {
  await saveEdit(original, fieldsOf(original, editable(original)), fieldsOf(original, text)).catch((error: unknown) => {
    throw hasCode(error, "invalid_argument") ? new InputError("yaml", messageOf(error)) : error;
  });
}

export default function Yaml({ object, mayEdit }: { object: AnyObject; mayEdit: boolean }): ReactNode {
  const [original, setOriginal] = useState<AnyObject>();
  const stop = (): void => setOriginal(undefined);
  if (original) {
    return (
      <Panel title="YAML">
        <Form
          submit="Save"
          onCancel={stop}
          onSubmit={(values) => save(original, values.raw("yaml")).then(() => (stop(), "Saved"))}
        >
          <TextArea
            name="yaml"
            label="Labels and spec"
            rows={24}
            wrap="off"
            defaultValue={editable(original)}
            autoFocus
          />
        </Form>
      </Panel>
    );
  }
  const text = stringify(object);
  const actions = (
    <>
      <CopyButton text={text} what="the YAML" />
      {mayEdit && (
        <Button icon={Pencil} onClick={() => setOriginal(object)}>
          Edit
        </Button>
      )}
    </>
  );
  return (
    <Panel title="YAML" actions={actions}>
      <pre>{text}</pre>
    </Panel>
  );
}
