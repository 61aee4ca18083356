import type { ComponentProps, ReactNode } from "react";
import { Button } from "./Button";
import { openDialog } from "./Dialog";

export function DialogButton({ dialog, ...button }: ComponentProps<typeof Button> & { dialog: ReactNode }): ReactNode {
  return <Button {...button} onClick={() => openDialog(dialog)} />;
}
