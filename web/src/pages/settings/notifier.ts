// How the form of a notifier becomes its spec, and how a spec is summarised.

import type { Schema } from "../../api/types";
import { InputError, type Values } from "../../ui/values";

type Spec = Schema["NotifierSpec"];
type Format = Schema["WebhookFormat"];

export const RECEIVERS: Record<Format, string> = {
  events: "a webhook",
  slack: "Slack or Mattermost",
  teams: "Microsoft Teams",
  ntfy: "ntfy",
};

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

/** A server without a scheme speaks TLS on port 465, and STARTTLS on any other. */
const serverUrl = (server: string): string =>
  server.includes("://") ? server : `${server.endsWith(":465") ? "smtps" : "smtp"}://${server}`;

const mailOf = (values: Values): Schema["Mail"] => ({
  server: serverUrl(values.text("server")),
  user: values.optional("user"),
  password: values.raw("password") || undefined,
  from: values.text("from"),
  to: values.list("to"),
  ca: values.optional("ca"),
});

export const notifierSpecOf = (values: Values): Spec => ({
  ...(values.text("channel") === "Mail" ? { mail: mailOf(values) } : { webhook: webhookOf(values) }),
  level: values.text("level") as Schema["EventLevel"],
  reasons: values.list("reasons"),
  project: values.optional("project"),
});

export function deliveryText({ level, project, mail, webhook }: Spec): string {
  const events = (level === "normal" ? "all events" : "warnings") + (project ? ` of project ${project}` : "");
  return `${events} to ${mail?.to.join(", ") ?? RECEIVERS[webhook?.format ?? "events"]}`;
}
