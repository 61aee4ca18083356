// One's own two-factor login: setting it up, its recovery codes, and turning it off.

import { useQuery } from "@tanstack/react-query";
import { Download, ListRestart, ShieldCheck, ShieldOff } from "lucide-react";
import type { ReactNode } from "react";
import { api, result } from "../api/client";
import type { Schema } from "../api/types";
import { dialogAction } from "../ui/actions";
import { Button, Snippet } from "../ui/Button";
import { closeDialog, Dialog, openDialog } from "../ui/Dialog";
import { download } from "../ui/download";
import { Form, FormDialog } from "../ui/Form";
import type { Actions } from "../ui/Menu";
import { Loaded } from "../ui/states";
import type { Values } from "../ui/values";
import { Code, CurrentPassword } from "./fields";

const proofOf = (values: Values): Schema["Reauthentication"] => ({
  password: values.raw("password"),
  code: values.text("code"),
});

function QrCode({ modules }: { modules: string }): ReactNode {
  const rows = modules.split("\n");
  const squares = rows.flatMap((row, y) => [...row.matchAll(/#/g)].map(({ index }) => `M${index} ${y}h1v1h-1z`));
  return (
    <svg className="qr-code" role="img" aria-label="QR code of the key" viewBox={`0 0 ${rows.length} ${rows.length}`}>
      <path d={squares.join("")} />
    </svg>
  );
}

function showCodes({ codes }: Schema["RecoveryCodes"]): undefined {
  const text = codes.join("\n");
  openDialog(
    <Dialog shape="box" title="Save your recovery codes">
      <div className="form">
        <div className="form-body">
          <p>
            Two-factor login is on. If you lose your phone, each of these codes logs you in once. They are not shown
            again.
          </p>
          <Snippet text={text} what="recovery codes" />
        </div>
        <div className="form-foot">
          <Button icon={Download} onClick={() => download(new Blob([text, "\n"]), "dunlin-recovery-codes.txt")}>
            Download
          </Button>
          <Button tone="accent" onClick={closeDialog}>
            Done
          </Button>
        </div>
      </div>
    </Dialog>,
  );
}

export function Enrolment({ onCancel }: { onCancel: () => void }): ReactNode {
  // Every request makes another key, so the one that was scanned must outlast each refresh.
  const query = useQuery({
    queryKey: ["two-factor key"],
    queryFn: () => result(api.POST("/v1/account/two-factor/key")),
    staleTime: "static",
    gcTime: 0,
  });
  const enable = (key: string, values: Values): Promise<undefined> =>
    result(api.POST("/v1/account/two-factor/enable", { body: { key, ...proofOf(values) } })).then(showCodes);
  return (
    <Loaded query={query}>
      {({ key, qr_code }) => (
        <Form submit="Turn on" onSubmit={(values) => enable(key, values)} onCancel={onCancel}>
          <p>Scan this with an authenticator app, or enter the key.</p>
          <QrCode modules={qr_code} />
          <Snippet text={key.replace(/.{4}\B/g, "$& ")} what="key" />
          <CurrentPassword />
          <Code hint="The six digits that the app shows." inputMode="numeric" />
        </Form>
      )}
    </Loaded>
  );
}

function RenewCodes({ left }: { left: number }): ReactNode {
  const renew = (values: Values): Promise<undefined> =>
    result(api.POST("/v1/account/two-factor/recovery-codes", { body: proofOf(values) })).then(showCodes);
  return (
    <Dialog shape="box" title="New recovery codes">
      <Form submit="Replace codes" onSubmit={renew} onCancel={closeDialog}>
        <p>You have {left} left. The new codes replace them.</p>
        <CurrentPassword />
        <Code />
      </Form>
    </Dialog>
  );
}

function TurnOff(): ReactNode {
  const disable = (values: Values): Promise<string> =>
    result(api.POST("/v1/account/two-factor/disable", { body: proofOf(values) })).then(
      () => "Turned off two-factor login",
    );
  return (
    <FormDialog shape="box" title="Turn off two-factor login?" submit="Turn off" isDangerous onSubmit={disable}>
      <p>Your app and your recovery codes stop working. To move to a new phone, set it up again afterwards.</p>
      <CurrentPassword />
      <Code />
    </FormDialog>
  );
}

export function twoFactorActions({ status: { two_factor } }: Schema["User"]): Actions {
  if (two_factor)
    return [
      dialogAction("New recovery codes", ListRestart, <RenewCodes left={two_factor.recovery_codes} />),
      dialogAction("Turn off two-factor login", ShieldOff, <TurnOff />),
    ];
  const title = "Set up two-factor login";
  return [
    dialogAction(
      title,
      ShieldCheck,
      <Dialog shape="box" title={title}>
        <Enrolment onCancel={closeDialog} />
      </Dialog>,
    ),
  ];
}
