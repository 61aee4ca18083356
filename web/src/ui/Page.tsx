// The frame of a page, its tabs and its panels.

import type { ReactNode } from "react";
import { Link, Redirect } from "wouter";
import { Options, type Option } from "./Form";

interface PageProps {
  title: string;
  /** Beside the title. */
  badge?: ReactNode;
  actions?: ReactNode;
  children: ReactNode;
}

export function Page({ title, badge, actions, children }: PageProps): ReactNode {
  return (
    <div className="page">
      <title>{`${title} · Dunlin`}</title>
      <div className="page-head">
        <h1>{title}</h1>
        {badge}
        <div className="actions">{actions}</div>
      </div>
      {children}
    </div>
  );
}

export interface Tab {
  /** The last part of its URL. */
  id: string;
  label: string;
  content: ReactNode;
}

/** On a phone not all tabs fit. */
function scrollTo(tab: HTMLElement | null): void {
  tab?.parentElement?.scrollTo({ left: tab.offsetLeft + (tab.offsetWidth - tab.parentElement.clientWidth) / 2 });
}

/** Each tab is a link. `base` itself shows the first one. */
export function Tabs({ base, current, tabs }: { base: string; current?: string; tabs: (Tab | false)[] }): ReactNode {
  const offered = tabs.filter((tab) => !!tab);
  const shown = offered.find(({ id }) => id === current) ?? offered[0];
  if (current && shown?.id !== current) return <Redirect to={base} replace />;
  return (
    <>
      <nav className="tabs" aria-label="Sections">
        {offered.map((tab, index) => (
          <Link
            key={tab.id}
            href={index ? `${base}/${tab.id}` : base}
            ref={tab === shown ? scrollTo : undefined}
            aria-current={tab === shown ? "page" : undefined}
          >
            {tab.label}
          </Link>
        ))}
      </nav>
      <div className="stack" key={shown?.id}>
        {shown?.content}
      </div>
    </>
  );
}

export function Panel({
  title,
  actions,
  isFlush,
  children,
}: {
  title: string;
  actions?: ReactNode;
  isFlush?: boolean;
  children: ReactNode;
}): ReactNode {
  return (
    <section className="panel">
      <div className="panel-head">
        <h2>{title}</h2>
        <div className="actions">{actions}</div>
      </div>
      {isFlush ? children : <div className="panel-body">{children}</div>}
    </section>
  );
}

interface ChoiceProps {
  label: string;
  options: readonly Option[];
  value: string;
  onChange: (value: string) => void;
}

export function Segments({ label, options, value, onChange }: ChoiceProps): ReactNode {
  const pairs = options.map((option) => (typeof option === "string" ? [option, option] : option));
  return (
    <div className="segments" role="group" aria-label={label}>
      {pairs.map(([own = "", text]) => (
        <button key={own} type="button" aria-pressed={own === value} onClick={() => onChange(own)}>
          {text}
        </button>
      ))}
    </div>
  );
}

export function Picker({ label, options, value, onChange }: ChoiceProps): ReactNode {
  return (
    <select aria-label={label} value={value} onChange={({ target }) => onChange(target.value)}>
      <Options options={options} />
    </select>
  );
}
