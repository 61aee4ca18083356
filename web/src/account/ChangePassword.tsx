import { KeyRound } from "lucide-react";
import type { ReactNode } from "react";
import { useAccount } from "../api/account";
import { api, result } from "../api/client";
import { named } from "../api/objects";
import { dialogAction } from "../ui/actions";
import { FormDialog } from "../ui/Form";
import type { Action } from "../ui/Menu";
import type { Values } from "../ui/values";
import { CurrentPassword, NewPassword, newPassword } from "./fields";

function ChangePassword({ user }: { user: string }): ReactNode {
  const isOwn = useAccount().data?.name === user;
  const save = async (values: Values): Promise<string> => {
    const body = { password: newPassword(values), old_password: isOwn ? values.raw("old_password") : undefined };
    await result(api.PUT("/v1/users/{name}/password", { ...named(user), body }));
    return `Changed the password of ${user}`;
  };
  return (
    <FormDialog
      shape="box"
      title={isOwn ? "Change your password" : `Change the password of ${user}`}
      submit="Change"
      onSubmit={save}
    >
      {isOwn && <CurrentPassword name="old_password" />}
      <NewPassword />
      <p className="muted">{isOwn ? "All your sessions end, and you log in again." : "All their sessions end."}</p>
    </FormDialog>
  );
}

export const passwordAction = (user: string): Action =>
  dialogAction("Change password", KeyRound, <ChangePassword user={user} />);
