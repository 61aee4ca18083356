// Questions before something is destroyed. Each says what will be lost.

import { Trash2 } from "lucide-react";
import type { ReactNode } from "react";
import { remove } from "../api/objects";
import type { AnyObject } from "../api/types";
import { words } from "../format";
import { openDialog } from "./Dialog";
import { FormDialog } from "./Form";
import type { Action } from "./Menu";

interface Question {
  title: string;
  submit: string;
  consequence: ReactNode;
  run: () => Promise<unknown>;
  done?: string;
}

export function confirm({ title, submit, consequence, run, done }: Question): void {
  openDialog(
    <FormDialog shape="box" title={title} submit={submit} isDangerous onSubmit={() => run().then(() => done)}>
      {typeof consequence === "string" ? <p>{consequence}</p> : consequence}
    </FormDialog>,
  );
}

export function deletion(
  { kind, metadata: { name, uid } }: AnyObject,
  consequence: ReactNode,
  query?: Parameters<typeof remove>[2],
): Action {
  const noun = words(kind);
  const question = { title: `Delete ${noun} ${name}?`, submit: "Delete", consequence, done: `Deleted ${noun} ${name}` };
  return {
    label: "Delete",
    icon: Trash2,
    isDangerous: true,
    run: () => confirm({ ...question, run: () => remove(kind, uid, query) }),
  };
}
