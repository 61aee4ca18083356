// Controls for passwords and codes.

import type { ComponentProps, ReactNode } from "react";
import { Input } from "../ui/Form";
import { InputError, type Values } from "../ui/values";

export const CurrentPassword = ({ name = "password" }: { name?: string }): ReactNode => (
  <Input name={name} label="Current password" type="password" autoComplete="current-password" required />
);

export function NewPassword(): ReactNode {
  return (
    <>
      <Input
        name="password"
        label="New password"
        hint="At least 8 characters."
        type="password"
        autoComplete="new-password"
        minLength={8}
        required
      />
      <Input name="again" label="Repeat it" type="password" autoComplete="new-password" required />
    </>
  );
}

export function newPassword(values: Values): string {
  if (values.raw("password") !== values.raw("again")) throw new InputError("again", "the two passwords differ");
  return values.raw("password");
}

export const Code = (input: Partial<ComponentProps<typeof Input>>): ReactNode => (
  <Input
    name="code"
    label="Code"
    hint="From your authenticator app, or a recovery code."
    autoComplete="one-time-code"
    required
    {...input}
  />
);
