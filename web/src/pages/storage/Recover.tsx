// Scans a pool for what the cluster does not know, and recovers it once the user has seen the list.

import { useState, type ReactNode } from "react";
import { startTask } from "../../api/objects";
import { outcomeOf } from "../../api/tasks";
import type { Schema } from "../../api/types";
import { capitalized, count, mib, words } from "../../format";
import { Prose } from "../../remedies/Prose";
import { closeDialog, Dialog } from "../../ui/Dialog";
import { Checkbox, Form, Input, Row } from "../../ui/Form";
import { Notice } from "../../ui/states";
import { Table } from "../../ui/Table";
import { perform } from "../../ui/Toasts";
import type { Values } from "../../ui/values";

function Found({ found = [] }: Schema["Recovery"]): ReactNode {
  if (found.length === 0) return <Notice tone="info">The cluster already knows everything in this pool.</Notice>;
  return (
    <div className="panel">
      <Table
        label="Found in the pool"
        rows={found}
        keyOf={({ uid, name }) => uid + name}
        columns={[
          {
            title: "Found",
            cell: ({ kind, name }) => (
              <>
                {capitalized(words(kind))} <b>{name}</b>
              </>
            ),
          },
          { title: "Size", cell: ({ size_mib = 0 }) => mib(size_mib) },
          {
            title: "State",
            look: "text",
            cell: ({ problem, lacks }) => (
              <Prose text={problem || (lacks?.length ? `without ${lacks.join(", ")}` : "complete")} />
            ),
          },
        ]}
      />
    </div>
  );
}

export function Recover({ name }: { name: string }): ReactNode {
  const [scan, setScan] = useState<Schema["Recovery"] | null>();
  const dry_run = !scan?.back;
  const run = async (values: Values): Promise<string | undefined> => {
    const recover = {
      vms: values.list("vms"),
      rename: values.optional("rename"),
      without_missing_disks: values.flag("without_missing_disks"),
      dry_run,
    };
    const task = await startTask("Pool", name, { recover });
    if (dry_run) return void setScan((await outcomeOf(task)).recovery ?? {});
    closeDialog();
    perform(outcomeOf(task), ({ message }) => `${name}: ${message}`);
    return `Recovering from ${name}`;
  };
  return (
    <Dialog title={`Recover VMs from ${name}`}>
      <Form
        submit={scan?.back ? `Recover ${count(scan.back, "object")}` : "Scan"}
        onSubmit={run}
        onInput={() => setScan(undefined)}
        onCancel={closeDialog}
      >
        <p>
          Finds VMs, volumes, images and templates in the pool that the cluster does not know about. Recovered VMs are
          stopped: make sure that they are not running anywhere else.
        </p>
        <Row>
          <Input name="vms" label="Only these VMs" placeholder="Everything" />
          <Input name="rename" label="New name" hint="For a single VM whose name is taken." />
        </Row>
        <Checkbox name="without_missing_disks" label="Also recover VMs with missing disks" />
        {scan && <Found {...scan} />}
      </Form>
    </Dialog>
  );
}
