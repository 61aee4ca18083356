// Makes a join token, shows the command for the new host, and reports when it has joined.

import { useState, type ReactNode } from "react";
import { api, result } from "../../api/client";
import { useList, useObject } from "../../api/objects";
import { shellWord } from "../../format";
import { Snippet } from "../../ui/Button";
import { closeDialog, Dialog } from "../../ui/Dialog";
import { Status } from "../../ui/display";
import { Form, Input } from "../../ui/Form";
import type { Values } from "../../ui/values";

const TOKEN_TTL_S = 3_600;

function Joining({ name, command }: { name: string; command: string }): ReactNode {
  const isUp = useList("Host", { field_selector: `metadata.name=${name}`, phase: "Up" }).data?.items.length === 1;
  return (
    <div className="panel-body">
      <p>Install Dunlin and QEMU on the machine, and run this as root. The token works once, within an hour.</p>
      <Snippet text={command} what="the command" />
      <p role="status" className="verdict">
        <Status state={isUp ? "Up" : "Waiting"} isIconOnly />
        {isUp ? `${name} has joined.` : `Waiting for ${name}…`}
      </p>
    </div>
  );
}

export function AddHost(): ReactNode {
  const controllers = useObject("Cluster", "").data?.status.controllers ?? [];
  const [made, setMade] = useState<{ name: string; command: string }>();
  const createToken = async (values: Values): Promise<undefined> => {
    const { token } = await result(api.POST("/v1/tokens", { body: { ttl_s: TOKEN_TTL_S } }));
    const name = values.text("name");
    const flags = [
      `--name ${shellWord(name)}`,
      "--data-dir /var/lib/dunlin-agent",
      ...controllers.map(({ endpoint }) => `--controller ${shellWord(endpoint)}`),
    ];
    setMade({ name, command: [`DUNLIN_TOKEN=${shellWord(token)}`, "dunlin agent", ...flags].join(" \\\n  ") });
  };
  return (
    <Dialog title="Add a host">
      {made ? (
        <Joining {...made} />
      ) : (
        <Form submit="Show the command" onSubmit={createToken} onCancel={closeDialog}>
          <Input
            name="name"
            label="Name"
            placeholder="rack1-07"
            pattern="[a-zA-Z0-9][a-zA-Z0-9._\-]*"
            hint="Letters, digits, dots and hyphens. A host keeps its name."
            required
          />
        </Form>
      )}
    </Dialog>
  );
}
