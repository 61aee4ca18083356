import { Bell } from "lucide-react";
import { useState, type ReactNode } from "react";
import { useCan } from "../../api/account";
import { create } from "../../api/objects";
import type { Schema } from "../../api/types";
import { AddButton } from "../../ui/AddButton";
import { deletion } from "../../ui/confirm";
import { None, Status, Time } from "../../ui/display";
import { FormDialog, Input, Row, Select, TextArea } from "../../ui/Form";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import { InputError, type Values } from "../../ui/values";

type Format = Schema["WebhookFormat"];

const RECEIVERS: Record<Format, string> = {
  events: "a webhook",
  slack: "Slack or Mattermost",
  teams: "Microsoft Teams",
  ntfy: "ntfy",
};

const MailFields = (): ReactNode => (
  <>
    <Input name="server" label="Server" placeholder="smtps://mail.example.org" required />
    <Row>
      <Input name="user" label="User" />
      <Input name="password" label="Password" type="password" autoComplete="new-password" />
    </Row>
    <Row>
      <Input name="from" label="From" required />
      <Input name="to" label="To" required />
    </Row>
    <TextArea
      name="ca"
      label="Certificate"
      hint="The server's own certificate or its authority, in PEM, if the controllers do not trust it."
    />
  </>
);

function WebhookFields(): ReactNode {
  const [isSigned, setSigned] = useState(true);
  return (
    <>
      <Input name="url" label="URL" type="url" required />
      <Select
        name="format"
        label="Format"
        options={Object.entries({ ...RECEIVERS, events: "Events as JSON" })}
        onChange={({ target }) => setSigned(target.value === "events")}
      />
      {isSigned && (
        <Input
          name="secret"
          label="Secret"
          type="password"
          autoComplete="new-password"
          hint="Requests are signed with it."
          required
        />
      )}
      <TextArea name="headers" label="Headers" hint="One on each line, such as Authorization: Bearer TOKEN." />
    </>
  );
}

function webhookOf(values: Values): Schema["Webhook"] {
  const headers = new Map<string, string>();
  for (const line of values.raw("headers").split(/[\r\n]+/)) {
    if (!line.trim()) continue;
    const colon = line.indexOf(":");
    const name = line.slice(0, colon).trim().toLowerCase();
    if (colon < 0 || headers.has(name)) throw new InputError("headers", "enter NAME: VALUE, once for each name");
    headers.set(name, line.slice(colon + 1).trim());
  }
  return {
    url: values.text("url"),
    secret: values.raw("secret") || undefined,
    format: values.text("format") as Format,
    headers: Object.fromEntries(headers),
  };
}

function NewNotifier(): ReactNode {
  const [isMail, setMail] = useState(true);
  const save = async (values: Values): Promise<string> => {
    const mail = {
      server: values.text("server"),
      user: values.optional("user"),
      password: values.raw("password") || undefined,
      from: values.text("from"),
      to: values.list("to"),
      ca: values.optional("ca"),
    };
    const channel = isMail ? { mail } : { webhook: webhookOf(values) };
    await create("Notifier", {
      metadata: { name: values.text("name") },
      spec: { ...channel, level: values.text("level") as Schema["EventLevel"] },
    });
    return `Added notifier ${values.text("name")}`;
  };
  return (
    <FormDialog title="Add a notifier" submit="Add notifier" onSubmit={save}>
      <Input name="name" label="Name" required />
      <Row>
        <Select
          name="level"
          label="Send"
          options={[
            ["warning", "Warnings"],
            ["normal", "All events"],
          ]}
        />
        <Select
          name="channel"
          label="By"
          options={["Mail", "Webhook"]}
          onChange={({ target }) => setMail(target.value === "Mail")}
        />
      </Row>
      {isMail ? <MailFields /> : <WebhookFields />}
    </FormDialog>
  );
}

export function Notifiers(): ReactNode {
  const can = useCan();
  const tools = can("create", "Notifier") && <AddButton dialog={<NewNotifier />}>Add notifier</AddButton>;
  return (
    <ObjectList
      noun="notifiers"
      listing={useListing("Notifier")}
      tools={tools}
      empty={
        <Empty icon={Bell} title="Nobody is notified" action={tools}>
          A notifier sends events, such as a failed backup, by mail, to a chat or to a webhook.
        </Empty>
      }
      columns={[
        NAME,
        { title: "State", cell: ({ status }) => <Status state={status.problem ? "Failed" : "Active"} /> },
        {
          title: "Sends",
          cell: ({ spec }) =>
            `${spec.level === "normal" ? "all events" : "warnings"} to ${spec.mail?.to.join(", ") ?? RECEIVERS[spec.webhook?.format ?? "events"]}`,
        },
        { title: "Last sent", cell: ({ status }) => <Time at={status.delivered} /> },
        { title: "Problem", look: "text", cell: ({ status }) => status.problem || <None /> },
        menuColumn((notifier: Schema["Notifier"]) => [
          can("delete", "Notifier") && deletion(notifier, "It sends no more events, and its settings are lost."),
        ]),
      ]}
    />
  );
}
