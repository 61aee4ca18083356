// Makes a join token, shows the command for the new host, and reports when it has joined.

import { useState, type ReactNode } from "react";
import { api, result } from "../../api/client";
import { useList, useObject } from "../../api/objects";
import { shellWord } from "../../format";
import { Snippet } from "../../ui/Button";
import { closeDialog, Dialog } from "../../ui/Dialog";
import { Status } from "../../ui/display";
import { Form, Input, Select } from "../../ui/Form";
import type { Values } from "../../ui/values";

/** What the machine becomes. A controller's token is as powerful as an admin, so it has a short life. */
const HOST = { role: "host", prefix: "", ttl_s: 3_600 } as const;
const BOTH = { role: "controller", prefix: "host+", ttl_s: 900 } as const;
const ROLES = [
  ["host", "Host"],
  ["both", "Host and controller"],
] as const;

interface JoinCommand {
  name: string;
  command: string;
  minutes: number;
}

function Joining({ name, command, minutes }: JoinCommand): ReactNode {
  const isUp = useList("Host", { field_selector: `metadata.name=${name}`, phase: "Up" }).data?.items.length === 1;
  return (
    <div className="panel-body">
      <p>Install the packages on the machine, and run this as root. The token works once, within {minutes} minutes.</p>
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
  const [made, setMade] = useState<JoinCommand>();
  const createToken = async (values: Values): Promise<undefined> => {
    const { role, prefix, ttl_s } = values.text("role") === "both" ? BOTH : HOST;
    const { token } = await result(api.POST("/v1/tokens", { body: { role, ttl_s } }));
    const name = values.text("name");
    const addresses = controllers.map(({ endpoint }) => endpoint.replace("https://", "")).join(",");
    const command = `dunlin join ${shellWord(`${prefix}${token}@${addresses}`)} --name ${shellWord(name)}`;
    setMade({ name, command, minutes: ttl_s / 60 });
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
            hint="Letters, digits, dots and hyphens. It cannot be changed later."
            required
          />
          <Select
            name="role"
            label="Joins as"
            options={ROLES}
            hint="A cluster with three controllers survives the loss of any one. Only admins can add one."
          />
        </Form>
      )}
    </Dialog>
  );
}
