// The page of a login link, on which a user sets a password, or the first admin creates an account.

import { useState, type ReactNode } from "react";
import { useLocationProperty } from "wouter/use-browser-location";
import { Code, NewPassword, newPassword } from "../account/fields";
import { readLink } from "../account/links";
import { logIn } from "../account/session";
import { api, result } from "../api/client";
import { Form, Input } from "../ui/Form";
import { Notice } from "../ui/states";
import type { Values } from "../ui/values";
import { Entrance } from "./Login";

function Redeem({ token, user }: { token: string; user?: string }): ReactNode {
  const [login, setLogin] = useState<{ user: string; password: string }>();
  const save = async (values: Values): Promise<undefined> => {
    const own = login ?? { user: values.text("user"), password: newPassword(values) };
    if (!login) await result(api.POST("/v1/login/link", { body: { token, ...own } }));
    if (await logIn(own.user, own.password, values.text("code"))) location.replace("/");
    else setLogin(own);
  };
  if (login)
    return (
      <Form submit="Log in" onSubmit={save}>
        <p>Your password is set.</p>
        <Code autoFocus />
      </Form>
    );
  return (
    <Form submit={user ? "Set password" : "Create admin"} onSubmit={save}>
      <Input
        name="user"
        label="User"
        paths="user name"
        autoComplete="username"
        defaultValue={user ?? "admin"}
        readOnly={!!user}
        required
      />
      <NewPassword />
    </Form>
  );
}

export function Welcome(): ReactNode {
  const link = readLink(useLocationProperty(() => location.hash));
  return (
    <Entrance
      title="Welcome to Dunlin"
      subtitle={link && !link.user ? "Create the first admin of this cluster." : "Choose your password."}
    >
      {link ? (
        <Redeem key={link.token} {...link} />
      ) : (
        <Notice tone="bad">This link is incomplete. Copy all of it into the address bar.</Notice>
      )}
      <a href="/">I already have a password</a>
    </Entrance>
  );
}
