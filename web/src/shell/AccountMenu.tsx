import { KeyRound, LogOut, Moon, Sun, SunMoon, UserRound } from "lucide-react";
import type { ReactNode } from "react";
import { useAccount } from "../api/account";
import { api, isProxied, result } from "../api/client";
import { named } from "../api/objects";
import { useStore } from "../store";
import { openDialog } from "../ui/Dialog";
import { FormDialog, Input } from "../ui/Form";
import { Menu, type Action } from "../ui/Menu";
import { perform } from "../ui/Toasts";
import { InputError, type Values } from "../ui/values";
import { chosenTheme } from "./theme";

const THEMES = [
  ["light", "Light theme", Sun],
  ["dark", "Dark theme", Moon],
  ["", "Theme of the system", SunMoon],
] as const;

export const themeActions = (): Action[] =>
  THEMES.filter(([id]) => id !== chosenTheme.get()).map(([id, label, icon]) => ({
    label,
    icon,
    run: () => chosenTheme.set(id),
  }));

export function passwordAction(user: string): Action {
  const save = async (values: Values): Promise<string> => {
    if (values.raw("password") !== values.raw("again")) throw new InputError("again", "the two passwords differ");
    await result(api.PUT("/v1/users/{name}/password", { ...named(user), body: { password: values.raw("password") } }));
    return `Changed the password of ${user}`;
  };
  const dialog = (
    <FormDialog shape="box" title={`Change the password of ${user}`} submit="Change" onSubmit={save}>
      <Input name="password" label="New password" type="password" autoComplete="new-password" required />
      <Input name="again" label="Repeat it" type="password" autoComplete="new-password" required />
    </FormDialog>
  );
  return { label: "Change password", icon: KeyRound, run: () => openDialog(dialog) };
}

export function AccountMenu(): ReactNode {
  const { name = "", via } = useAccount().data ?? {};
  useStore(chosenTheme);
  const logOut = (): void =>
    perform(
      result(api.POST("/v1/logout")).then(() => location.assign("/")),
      "Logged out",
    );
  const isUser = via === "token";
  return (
    <span className="account">
      <Menu
        label={`Account of ${name}`}
        actions={[
          ...themeActions(),
          isUser && passwordAction(name),
          isUser && !isProxied && { label: "Log out", icon: LogOut, run: logOut },
        ]}
      >
        <UserRound />
        <span>{name}</span>
      </Menu>
    </span>
  );
}
