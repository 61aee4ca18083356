// Short messages about what the user has just done. Errors stay until they are dismissed.

import { CircleAlert, CircleCheck, X } from "lucide-react";
import type { ReactNode } from "react";
import { api, messageOf } from "../api/client";
import { refreshAll } from "../api/live";
import { Prose } from "../remedies/Prose";
import { Store, useStore } from "../store";
import { Button } from "./Button";

const SHOWN_MS = 5_000;
/** More would cover the page. */
const TOASTS_MAX = 3;

interface Toast {
  text: string;
  isError: boolean;
}

const toasts = new Store<Toast[]>([]);

const dismiss = (toast: Toast): void => toasts.set(toasts.get().filter((other) => other !== toast));

export function notify(text: string, isError = false): void {
  const toast = { text, isError };
  toasts.set([...toasts.get().filter((other) => other.text !== text), toast].slice(-TOASTS_MAX));
  if (!isError) setTimeout(() => dismiss(toast), SHOWN_MS);
}

// Any write may have a consequence that its user does not expect.
api.use({
  onResponse({ response }) {
    const warning = response.headers.get("dunlin-warning");
    if (warning) notify(warning, true);
  },
});

/** Reports the outcome of a write that has no form. */
export function perform<T>(write: Promise<T>, done: string | ((result: T) => string)): void {
  write
    .then(
      (result) => notify(typeof done === "string" ? done : done(result)),
      (error: unknown) => notify(messageOf(error), true),
    )
    .finally(refreshAll);
}

export function Toasts(): ReactNode {
  return (
    <div className="toasts" role="status">
      {useStore(toasts).map((toast) => (
        <div key={toast.text} className="toast">
          {toast.isError ? <CircleAlert className="bad" /> : <CircleCheck className="good" />}
          <span>{toast.isError ? <Prose text={toast.text} /> : toast.text}</span>
          <Button tone="quiet" icon={X} label="Dismiss" onClick={() => dismiss(toast)} />
        </div>
      ))}
    </div>
  );
}
