// Actions outside of menus, and those that open a dialog.

import type { LucideIcon } from "lucide-react";
import type { ReactNode } from "react";
import { Button } from "./Button";
import { openDialog } from "./Dialog";
import type { Action, Actions } from "./Menu";

export const dialogAction = (label: string, icon: LucideIcon, dialog: ReactNode): Action => ({
  label,
  icon,
  run: () => openDialog(dialog),
});

export function ActionButton({ action }: { action: Actions[number] }): ReactNode {
  return (
    action && (
      <Button icon={action.icon} disabled={!!action.obstacle} title={action.obstacle} onClick={action.run}>
        {action.label}
      </Button>
    )
  );
}
