// Modal dialogs. They belong to no page, so that a row which disappears does not take its dialog and the user's input along.

import { X } from "lucide-react";
import { Fragment, Suspense, useEffect, useId, useRef, type ReactNode } from "react";
import { Store, useStore } from "../store";
import { Button } from "./Button";

const current = new Store<{ key: number; dialog?: ReactNode }>({ key: 0 });

export const openDialog = (dialog: ReactNode): void => current.set({ key: current.get().key + 1, dialog });

export const closeDialog = (): void => openDialog(undefined);

export function DialogHost(): ReactNode {
  const { key, dialog } = useStore(current);
  return (
    <Suspense>
      <Fragment key={key}>{dialog}</Fragment>
    </Suspense>
  );
}

interface ModalProps {
  className: string;
  labelledBy?: string;
  label?: string;
  /** Without it the dialog cannot be dismissed. */
  onClose?: () => void;
  children: ReactNode;
}

export function Modal({ className, labelledBy, label, onClose, children }: ModalProps): ReactNode {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => {
    const opener = document.activeElement;
    dialog.current?.showModal();
    dialog.current?.querySelector<HTMLElement>("input, select, textarea")?.focus();
    return () => (opener instanceof HTMLElement ? opener.focus() : undefined);
  }, []);
  const closed = (): void => (onClose ? onClose() : dialog.current?.showModal());
  return (
    <dialog ref={dialog} className={className} aria-labelledby={labelledBy} aria-label={label} onClose={closed}>
      {children}
    </dialog>
  );
}

export interface DialogProps {
  title: string;
  /** A sheet stands at the side, for forms. A box is in the middle, for questions. */
  shape?: "sheet" | "box";
  children: ReactNode;
}

export function Dialog({ title, shape = "sheet", children }: DialogProps): ReactNode {
  const id = useId();
  return (
    <Modal className={shape} labelledBy={id} onClose={closeDialog}>
      <div className="dialog-head">
        <h2 id={id}>{title}</h2>
        <Button tone="quiet" icon={X} label="Close" onClick={closeDialog} />
      </div>
      {children}
    </Modal>
  );
}
