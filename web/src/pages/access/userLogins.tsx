// What an admin does for a user who cannot log in.

import { Link2, ShieldOff } from "lucide-react";
import { linkAt } from "../../account/links";
import { api, isProxied, result } from "../../api/client";
import { named } from "../../api/objects";
import { Button, Snippet } from "../../ui/Button";
import { confirm } from "../../ui/confirm";
import { closeDialog, Dialog, openDialog } from "../../ui/Dialog";
import { DateTime } from "../../ui/display";
import type { Action } from "../../ui/Menu";
import { perform } from "../../ui/Toasts";

export async function showNewLink(user: string): Promise<void> {
  const { url, expires } = await result(api.POST("/v1/login-links", { body: { user } }));
  openDialog(
    <Dialog shape="box" title={`Login link for ${user}`}>
      <div className="form">
        <div className="form-body">
          <p>
            Send this link to {user} privately. It sets their password once, until <DateTime at={expires} />, and
            replaces any earlier link.
          </p>
          <Snippet text={isProxied ? url : linkAt(location.origin, url)} what="link" />
        </div>
        <div className="form-foot">
          <Button tone="accent" onClick={closeDialog}>
            Done
          </Button>
        </div>
      </div>
    </Dialog>,
  );
}

export const linkAction = (user: string): Action => ({
  label: "Create login link",
  icon: Link2,
  run: () => perform(showNewLink(user), `Created a login link for ${user}`),
});

export const resetAction = (user: string): Action => ({
  label: "Reset two-factor login",
  icon: ShieldOff,
  run: () =>
    confirm({
      title: `Reset the two-factor login of ${user}?`,
      submit: "Reset",
      consequence:
        "Their sessions end, and their app and recovery codes stop working. They log in with their password, and can set it up again.",
      run: () => result(api.DELETE("/v1/users/{name}/two-factor", named(user))),
      done: `Reset the two-factor login of ${user}`,
    }),
});
