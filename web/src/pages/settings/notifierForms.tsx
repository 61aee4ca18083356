// The forms of a notifier. Stored secrets arrive as asterisks, and stay unless the user replaces them.

import { useState, type ReactNode } from "react";
import { create } from "../../api/objects";
import type { Schema } from "../../api/types";
import { EditDialog } from "../../ui/EditDialog";
import { FormDialog, Input, Row, Select, TextArea } from "../../ui/Form";
import { SuggestingInput } from "../../ui/SuggestingInput";
import type { Values } from "../../ui/values";
import { REASONS } from "../activity/eventText";
import { useNames } from "../choices";
import { notifierSpecOf, RECEIVERS } from "./notifier";

type Spec = Schema["NotifierSpec"];

/** The API's default reasons. */
const ALL_CLEARS = ["VmRecovered", "VmProtected", "ControllerUp"];

const MailFields = ({ mail }: Spec): ReactNode => (
  <>
    <Input
      name="server"
      label="Server"
      placeholder="mail.example.org:587"
      hint="Port 465 or smtps:// uses TLS, anything else STARTTLS."
      defaultValue={mail?.server}
      required
    />
    <Row>
      <Input name="user" label="User" defaultValue={mail?.user} />
      <Input
        name="password"
        label="Password"
        type="password"
        autoComplete="new-password"
        defaultValue={mail?.password ?? ""}
      />
      <Input name="from" label="From" defaultValue={mail?.from} required />
      <Input name="to" label="To" defaultValue={mail?.to.join(", ")} required />
    </Row>
    <TextArea
      name="ca"
      label="Certificate"
      hint="The server's certificate or its CA, as PEM, if the controllers do not trust it."
      defaultValue={mail?.ca}
    />
  </>
);

function WebhookFields({ webhook }: Spec): ReactNode {
  const [format, setFormat] = useState<string>(webhook?.format ?? "events");
  const headers = Object.entries(webhook?.headers ?? {}).map((header) => header.join(": "));
  return (
    <>
      <Input name="url" label="URL" inputMode="url" defaultValue={webhook?.url} required />
      <Select
        name="format"
        label="Format"
        options={Object.entries({ ...RECEIVERS, events: "Events as JSON" })}
        value={format}
        onChange={({ target }) => setFormat(target.value)}
      />
      {format === "events" && (
        <Input
          name="secret"
          label="Secret"
          type="password"
          autoComplete="new-password"
          hint="Requests are signed with it."
          defaultValue={webhook?.secret}
          required
        />
      )}
      <TextArea
        name="headers"
        label="Headers"
        hint="One per line, such as Authorization: Bearer TOKEN."
        defaultValue={headers.join("\n")}
      />
    </>
  );
}

function NotifierFields(spec: Spec): ReactNode {
  const [channel, setChannel] = useState(spec.webhook ? "Webhook" : "Mail");
  const projects = new Set([...(spec.project ? [spec.project] : []), ...useNames("Project")]);
  return (
    <>
      <Row>
        <Select
          name="level"
          label="Send"
          options={Object.entries({ warning: "Warnings", normal: "All events" })}
          defaultValue={spec.level}
        />
        <Select
          name="project"
          label="Project"
          options={[["", "The whole cluster"], ...projects]}
          defaultValue={spec.project ?? ""}
        />
      </Row>
      <SuggestingInput
        name="reasons"
        label="Also send these events"
        hint="Event types, separated by commas, such as BackupMade."
        suggestions={REASONS}
        defaultValue={spec.reasons?.join(", ")}
      />
      <Select
        name="channel"
        label="By"
        options={["Mail", "Webhook"]}
        value={channel}
        onChange={({ target }) => setChannel(target.value)}
      />
      {channel === "Mail" ? <MailFields {...spec} /> : <WebhookFields {...spec} />}
    </>
  );
}

export function NewNotifier(): ReactNode {
  const save = async (values: Values): Promise<string> => {
    const { metadata } = await create("Notifier", {
      metadata: { name: values.text("name") },
      spec: notifierSpecOf(values),
    });
    return `Added notifier ${metadata.name}. It is sending a test message.`;
  };
  return (
    <FormDialog title="Add a notifier" submit="Add notifier" onSubmit={save}>
      <Input name="name" label="Name" required />
      <NotifierFields reasons={ALL_CLEARS} />
    </FormDialog>
  );
}

export function EditNotifier({ notifier }: { notifier: Schema["Notifier"] }): ReactNode {
  const { name } = notifier.metadata;
  return (
    <EditDialog
      title={`Edit ${name}`}
      object={notifier}
      read={(values) => ({ spec: notifierSpecOf(values) })}
      onSaved={() => `Changed ${name}. It is sending a test message.`}
    >
      <NotifierFields {...notifier.spec} />
    </EditDialog>
  );
}
