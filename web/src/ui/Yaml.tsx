// Any object as YAML, to read or to edit. It is loaded on demand, with its parser.

import { Pencil } from "lucide-react";
import { useState, type ReactNode } from "react";
import { parse, stringify } from "yaml";
import { hasCode, messageOf } from "../api/client";
import { get, replace } from "../api/objects";
import type { AnyObject } from "../api/types";
import { Button, CopyButton } from "./Button";
import { Form, TextArea } from "./Form";
import { Panel } from "./Page";
import { InputError } from "./values";

const editable = ({ kind, metadata: { name, labels }, spec }: AnyObject): string =>
  stringify({ kind, metadata: { name, labels }, spec });

/** A change of the status meanwhile is no conflict; one of the spec or the labels is. */
async function save(original: AnyObject, text: string): Promise<void> {
  let edited: { metadata?: object } | null;
  try {
    edited = parse(text, { merge: true }) as typeof edited;
  } catch (error) {
    throw new InputError("yaml", messageOf(error).split("\n")[0] ?? "");
  }
  const current = await get(original.kind, original.metadata.uid);
  if (editable(current) !== editable(original))
    throw new Error("somebody has changed this since you began; copy your text, cancel, and edit again");
  const object = { ...edited, metadata: { ...edited?.metadata, revision: current.metadata.revision } };
  await replace(original.kind, original.metadata.name, object).catch((error: unknown) => {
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
