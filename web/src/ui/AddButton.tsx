import { Plus } from "lucide-react";
import type { ReactNode } from "react";
import { Button } from "./Button";
import { openDialog } from "./Dialog";

/** The main button of a list. */
export function AddButton({ dialog, children }: { dialog: ReactNode; children: string }): ReactNode {
  return (
    <Button tone="accent" icon={Plus} onClick={() => openDialog(dialog)}>
      {children}
    </Button>
  );
}
