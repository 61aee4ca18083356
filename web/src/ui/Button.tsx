import { Check, Copy, type LucideIcon } from "lucide-react";
import { useState, type ComponentProps, type ReactNode } from "react";

/** How long a button shows that it has copied. */
const COPIED_MS = 1_500;

interface Props extends ComponentProps<"button"> {
  icon?: LucideIcon;
  tone?: "accent" | "danger" | "quiet";
  /** The name of a button that shows only its icon. */
  label?: string;
}

export function Button({ icon: Icon, tone, label, children, ...rest }: Props): ReactNode {
  return (
    <button
      type="button"
      className={`button ${tone ?? ""} ${children ? "" : "icon-only"}`}
      aria-label={label}
      title={label}
      {...rest}
    >
      {Icon && <Icon />}
      {children}
    </button>
  );
}

export function CopyButton({ text, what }: { text: string; what: string }): ReactNode {
  const [isCopied, setCopied] = useState(false);
  const copy = async (): Promise<void> => {
    await navigator.clipboard.writeText(text);
    setCopied(true);
    setTimeout(() => setCopied(false), COPIED_MS);
  };
  return (
    <Button
      tone="quiet"
      icon={isCopied ? Check : Copy}
      label={isCopied ? "Copied" : `Copy ${what}`}
      onClick={() => void copy()}
    />
  );
}

/** A command or a secret, to be copied. */
export function Snippet({ text, what }: { text: string; what: string }): ReactNode {
  return (
    <div className="snippet">
      <code>{text}</code>
      <CopyButton text={text} what={what} />
    </div>
  );
}
