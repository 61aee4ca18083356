// The login: as a page at first, and as a dialog over the page when a session ends.

import { useQuery } from "@tanstack/react-query";
import { useEffect, type ReactNode } from "react";
import { api, hasCode, isLoggedOut, isProxied, messageOf, result } from "../api/client";
import { Modal } from "../ui/Dialog";
import { Form, Input } from "../ui/Form";
import { InputError, type Values } from "../ui/values";
import { Logo } from "./Logo";

async function logIn(values: Values): Promise<undefined> {
  const body = { user: values.text("user"), password: values.raw("password"), cookie: true };
  await result(api.POST("/v1/login", { body })).catch((error: unknown) => {
    throw hasCode(error, "unauthenticated") ? new InputError("password", messageOf(error)) : error;
  });
  isLoggedOut.set(false);
}

/** `user` is the one whose session has ended. The page behind has their data, so nobody else can log in over it. */
function Methods({ user }: { user?: string }): ReactNode {
  const methods = useQuery({ queryKey: ["login"], queryFn: () => result(api.GET("/v1/login")), enabled: !isProxied });
  if (isProxied)
    return (
      <p>
        Run <code>dunlin portal</code> again. If it asks for that, run <code>dunlin login</code> first.
      </p>
    );
  const href = `/v1/login/oidc?return_to=${encodeURIComponent(user ? "/" : location.pathname + location.search)}`;
  const provider = methods.data?.provider;
  return (
    <>
      <Form submit="Log in" onSubmit={logIn}>
        <Input
          name="user"
          label="User"
          autoComplete="username"
          required
          defaultValue={user}
          readOnly={!!user}
          autoFocus={!user}
        />
        <Input name="password" label="Password" type="password" autoComplete="current-password" required />
      </Form>
      {provider && (
        <a className="button" href={href} target={user && "_blank"}>
          Log in with {new URL(provider.issuer).host}
        </a>
      )}
    </>
  );
}

export function LoginPage(): ReactNode {
  return (
    <main className="login-page">
      <div className="login panel">
        <Logo />
        <h1>Log in to Dunlin</h1>
        <p className="muted">{location.host}</p>
        <Methods />
      </div>
    </main>
  );
}

export function LoginDialog({ user }: { user: string }): ReactNode {
  useEffect(() => {
    // The login may have happened in another tab, as it does with an identity provider.
    const check = (): void =>
      void result(api.GET("/v1/account")).then(
        ({ name }) => (name === user ? isLoggedOut.set(false) : location.reload()),
        () => undefined,
      );
    addEventListener("focus", check);
    return () => removeEventListener("focus", check);
  }, [user]);
  return (
    <Modal className="box" label="Your session has ended">
      <div className="login">
        <h2>Your session has ended</h2>
        <p className="muted">What you have typed is still there.</p>
        <Methods user={user} />
        {!isProxied && <a href="/">Log in as another user</a>}
      </div>
    </Modal>
  );
}
