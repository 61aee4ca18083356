import { Bell } from "lucide-react";
import { useState, type ReactNode } from "react";
import { useCan } from "../../api/account";
import { create } from "../../api/objects";
import type { Schema } from "../../api/types";
import { AddButton } from "../../ui/AddButton";
import { deletion } from "../../ui/confirm";
import { None, Status, Time } from "../../ui/display";
import { FormDialog, Input, Row, Select } from "../../ui/Form";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import type { Values } from "../../ui/values";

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
  </>
);

const WebhookFields = (): ReactNode => (
  <>
    <Input name="url" label="URL" type="url" required />
    <Input
      name="secret"
      label="Secret"
      type="password"
      autoComplete="new-password"
      hint="Requests are signed with it."
      required
    />
  </>
);

function NewNotifier(): ReactNode {
  const [isMail, setMail] = useState(true);
  const save = async (values: Values): Promise<string> => {
    const mail = {
      server: values.text("server"),
      user: values.optional("user"),
      password: values.raw("password") || undefined,
      from: values.text("from"),
      to: values.list("to"),
    };
    const channel = isMail ? { mail } : { webhook: { url: values.text("url"), secret: values.raw("secret") } };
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
          A notifier sends events, such as a failed backup, by mail or to a webhook.
        </Empty>
      }
      columns={[
        NAME,
        { title: "State", cell: ({ status }) => <Status state={status.problem ? "Failed" : "Active"} /> },
        {
          title: "Sends",
          cell: ({ spec }) =>
            `${spec.level === "normal" ? "all events" : "warnings"} to ${spec.mail?.to.join(", ") ?? "a webhook"}`,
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
