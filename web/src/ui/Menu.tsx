// A menu button (WAI-ARIA Authoring Practices) on the browser's popover, which handles Escape, clicks outside and stacking.

import { ChevronDown, Ellipsis, type LucideIcon } from "lucide-react";
import { useId, useLayoutEffect, useRef, useState, type KeyboardEvent, type ReactNode } from "react";
import { Button } from "./Button";

const GAP_PX = 4;

export interface Action {
  label: string;
  icon?: LucideIcon;
  run: () => void;
  isDangerous?: boolean;
  /** Why it is not possible now. */
  obstacle?: string;
}

/** What the user may not do is `false`, and is left out. */
export type Actions = (Action | false | undefined)[];

interface Props {
  label: string;
  actions: Actions;
  /** Without it the button has three dots. */
  children?: ReactNode;
}

export function Menu({ label, actions, children }: Props): ReactNode {
  const id = useId();
  const [button, menu] = [useRef<HTMLButtonElement>(null), useRef<HTMLDivElement>(null)];
  const [isOpen, setOpen] = useState(false);
  useLayoutEffect(() => {
    if (isOpen && button.current && menu.current) place(menu.current, button.current);
  }, [isOpen, button, menu]);
  const offered = actions.filter((action) => !!action);
  if (offered.length === 0) return null;
  const choose = (action: Action): void => {
    if (action.obstacle) return;
    menu.current?.hidePopover();
    button.current?.focus();
    action.run();
  };
  const look = children ? {} : ({ icon: Ellipsis, tone: "quiet" } as const);
  return (
    <>
      <Button ref={button} {...look} label={label} popoverTarget={id} aria-haspopup="menu" aria-expanded={isOpen}>
        {children && (
          <>
            {children}
            <ChevronDown />
          </>
        )}
      </Button>
      <div
        ref={menu}
        id={id}
        popover="auto"
        role="menu"
        aria-label={label}
        className="menu"
        onKeyDown={moveFocus}
        onToggle={({ newState }) => setOpen(newState === "open")}
      >
        {isOpen && offered.map((action) => <Item key={action.label} action={action} onClick={() => choose(action)} />)}
      </div>
    </>
  );
}

function Item({
  action: { label, icon: Icon, isDangerous, obstacle },
  onClick,
}: {
  action: Action;
  onClick: () => void;
}): ReactNode {
  return (
    <button
      type="button"
      role="menuitem"
      tabIndex={-1}
      className={isDangerous ? "bad" : ""}
      aria-disabled={!!obstacle}
      onClick={onClick}
    >
      {Icon && <Icon />}
      {label}
      {obstacle && <small>{obstacle}</small>}
    </button>
  );
}

function place(menu: HTMLElement, button: HTMLElement): void {
  const { right, bottom } = button.getBoundingClientRect();
  menu.style.left = `${Math.max(GAP_PX, right - menu.offsetWidth)}px`;
  menu.style.top = `${Math.max(GAP_PX, Math.min(bottom + GAP_PX, innerHeight - menu.offsetHeight - GAP_PX))}px`;
  menu.querySelector("button")?.focus();
}

function moveFocus(event: KeyboardEvent<HTMLElement>): void {
  if (event.key === "Tab") return event.currentTarget.hidePopover();
  const items = [...event.currentTarget.querySelectorAll("button")];
  const at = items.findIndex((item) => item === document.activeElement);
  const next = { ArrowDown: (at + 1) % items.length, ArrowUp: at - 1, Home: 0, End: -1 }[event.key];
  if (next === undefined) return;
  event.preventDefault();
  items.at(next)?.focus();
}
