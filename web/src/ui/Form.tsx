// Forms. The browser holds what is typed, so it survives errors, a new login and a lost controller.

import {
  createContext,
  use,
  useId,
  useRef,
  useState,
  type ComponentProps,
  type ReactNode,
  type SubmitEvent,
} from "react";
import { ApiError, messageOf } from "../api/client";
import { refreshAll } from "../api/live";
import { Conflict } from "../api/merge";
import { capitalized } from "../format";
import { Prose } from "../remedies/Prose";
import { Button } from "./Button";
import { closeDialog, Dialog, type DialogProps } from "./Dialog";
import { Notice } from "./states";
import { notify } from "./Toasts";
import { InputError, Values } from "./values";

export interface Failure {
  /** Name of the control. None: the error is about the whole form. */
  field?: string;
  message: string;
}

const FailureContext = createContext<Failure | undefined>(undefined);

/** Finds the control that an error is about, by the API's name for the field. */
export function locate(form: HTMLFormElement, error: unknown): Failure {
  if (error instanceof InputError) return { field: error.field, message: capitalized(error.message) };
  const problem = error instanceof ApiError ? error.problem : undefined;
  const path =
    error instanceof Conflict ? error.path : (problem?.field ?? (problem?.code === "already_exists" ? "name" : ""));
  const fits = (control: HTMLElement): boolean =>
    !!control.dataset.paths?.split(" ").some((own) => `.${path}.`.replaceAll("[", ".[").includes(`.${own}.`));
  const field = [...form.querySelectorAll<HTMLElement>("[data-paths]")].find(fits)?.getAttribute("name") ?? undefined;
  return { field, message: capitalized(field ? messageOf(error).replace(`${path}: `, "") : messageOf(error)) };
}

export interface FormProps {
  submit: string;
  /** Gets the values now and when the form appeared. Returns a message about the result. */
  onSubmit: (values: Values, initial: Values) => Promise<string | undefined>;
  onCancel?: () => void;
  onInput?: (form: HTMLFormElement, initial: Values) => void;
  /** Stands above the buttons. */
  note?: string;
  isDangerous?: boolean;
  children: ReactNode;
}

export function Form({ submit, onSubmit, onCancel, onInput, note, isDangerous, children }: FormProps): ReactNode {
  const [failure, setFailure] = useState<Failure>();
  const [isBusy, setBusy] = useState(false);
  const initial = useRef<Values>(undefined);
  const remember = (form: HTMLFormElement | null): void => {
    if (form) initial.current ??= new Values(form);
  };
  const send = async (event: SubmitEvent<HTMLFormElement>): Promise<void> => {
    event.preventDefault();
    const form = event.currentTarget;
    if (isBusy) return;
    setBusy(true);
    setFailure(undefined);
    try {
      const values = new Values(form);
      const message = await onSubmit(values, initial.current ?? values);
      if (message) notify(message);
      refreshAll();
    } catch (error) {
      const located = locate(form, error);
      setFailure(located);
      reveal(form.elements.namedItem(located.field ?? ""));
    }
    setBusy(false);
  };
  return (
    <form
      ref={remember}
      className="form"
      onSubmit={(event) => void send(event)}
      onChange={(event) => initial.current && onInput?.(event.currentTarget, initial.current)}
    >
      <div className="form-body">
        <FailureContext value={failure}>{children}</FailureContext>
      </div>
      <div className="form-foot">
        {note && <Notice tone="info">{note}</Notice>}
        {failure && !failure.field && (
          <Notice tone="bad">
            <Prose text={failure.message} />
          </Notice>
        )}
        {onCancel && <Button onClick={onCancel}>Cancel</Button>}
        <Button type="submit" tone={isDangerous ? "danger" : "accent"} aria-busy={isBusy}>
          {submit}
        </Button>
      </div>
    </form>
  );
}

function reveal(control: unknown): void {
  if (!(control instanceof HTMLElement)) return;
  control.closest("details")?.setAttribute("open", "");
  control.focus();
}

/** Closes when the request has succeeded. */
export function FormDialog({ title, shape, onSubmit, ...form }: DialogProps & FormProps): ReactNode {
  return (
    <Dialog title={title} shape={shape}>
      <Form
        {...form}
        onCancel={closeDialog}
        onSubmit={(values, initial) => onSubmit(values, initial).then((message) => (closeDialog(), message))}
      />
    </Dialog>
  );
}

export interface FieldProps {
  name: string;
  label: string;
  hint?: string;
  /** The API's names for the field, if they differ from `name`. */
  paths?: string;
}

type ControlProps = Pick<ComponentProps<"input">, "id" | "name" | "aria-invalid" | "aria-describedby"> & {
  "data-paths": string;
};

export function Field({
  name,
  label,
  hint,
  paths,
  className = "field",
  children,
}: FieldProps & { className?: string; children: (control: ControlProps) => ReactNode }): ReactNode {
  const [id, failure] = [useId(), use(FailureContext)];
  const error = failure?.field === name ? failure.message : undefined;
  const note = error ?? hint;
  return (
    <div className={className}>
      <label htmlFor={id}>{label}</label>
      {children({
        id,
        name,
        "data-paths": paths ?? name,
        "aria-invalid": !!error,
        "aria-describedby": note && `${id}-note`,
      })}
      {note && (
        <small id={`${id}-note`} className={error ? "bad" : ""} role={error && "alert"}>
          {error ? <Prose text={error} /> : hint}
        </small>
      )}
    </div>
  );
}

export function Input({ name, label, hint, paths, ...input }: FieldProps & ComponentProps<"input">): ReactNode {
  return (
    <Field {...{ name, label, hint, paths }}>
      {(control) => <input autoComplete="off" autoCapitalize="off" spellCheck={false} {...input} {...control} />}
    </Field>
  );
}

export const NumberInput = (input: ComponentProps<typeof Input>): ReactNode => <Input inputMode="numeric" {...input} />;

export function TextArea({ name, label, hint, paths, ...input }: FieldProps & ComponentProps<"textarea">): ReactNode {
  return (
    <Field {...{ name, label, hint, paths }}>
      {(control) => <textarea rows={3} spellCheck={false} {...input} {...control} />}
    </Field>
  );
}

export function Checkbox({ name, label, hint, paths, ...input }: FieldProps & ComponentProps<"input">): ReactNode {
  return (
    <Field {...{ name, label, hint, paths }} className="field check">
      {(control) => <input type="checkbox" {...input} {...control} />}
    </Field>
  );
}

/** A value, or a value and its label. */
export type Option = string | readonly [string, string];

export function Options({ options }: { options: readonly Option[] }): ReactNode {
  const pairs = options.map((option) => (typeof option === "string" ? [option, option] : option));
  return pairs.map(([value, label]) => (
    <option key={value} value={value}>
      {label}
    </option>
  ));
}

export function Select({
  name,
  label,
  hint,
  paths,
  options,
  ...select
}: FieldProps & ComponentProps<"select"> & { options: readonly Option[] }): ReactNode {
  return (
    <Field {...{ name, label, hint, paths }}>
      {(control) => (
        <select {...select} {...control}>
          <Options options={options} />
        </select>
      )}
    </Field>
  );
}

export const Row = ({ children }: { children: ReactNode }): ReactNode => <div className="form-row">{children}</div>;

/** Fields that few need. An error in one of them unfolds them. */
export const More = ({ title, children }: { title: string; children: ReactNode }): ReactNode => (
  <details>
    <summary>{title}</summary>
    <div className="stack">{children}</div>
  </details>
);
