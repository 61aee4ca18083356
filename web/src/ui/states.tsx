// What stands in for data that are loading, missing or unreadable.

import type { UseQueryResult } from "@tanstack/react-query";
import { CircleAlert, CloudOff, Info, Lock, SearchX, TriangleAlert, type LucideIcon } from "lucide-react";
import { Component, type ReactNode } from "react";
import { hasCode, isPassing, messageOf } from "../api/client";
import { Prose } from "../remedies/Prose";
import { Button } from "./Button";

export function Empty({
  icon: Icon,
  title,
  children,
  action,
}: {
  icon: LucideIcon;
  title: string;
  children?: ReactNode;
  action?: ReactNode;
}): ReactNode {
  return (
    <div className="empty">
      <Icon />
      <strong>{title}</strong>
      {children && <p>{children}</p>}
      {action}
    </div>
  );
}

export function Notice({ tone, children }: { tone: "info" | "warning" | "bad"; children: ReactNode }): ReactNode {
  const Icon = { info: Info, warning: TriangleAlert, bad: CircleAlert }[tone];
  return (
    <div className={`notice ${tone}`} role={tone === "bad" ? "alert" : undefined}>
      <Icon />
      <div>{children}</div>
    </div>
  );
}

export function Skeleton(): ReactNode {
  return (
    <div className="skeleton" role="progressbar" aria-label="Loading">
      <i />
      <i />
      <i />
    </div>
  );
}

export function Failed({ error, retry }: { error: unknown; retry: () => void }): ReactNode {
  const message = <Prose text={messageOf(error)} />;
  if (hasCode(error, "not_found"))
    return (
      <Empty icon={SearchX} title="Not found">
        {message}
      </Empty>
    );
  if (hasCode(error, "forbidden"))
    return (
      <Empty icon={Lock} title="You do not have permission to see this">
        {message}
      </Empty>
    );
  return (
    <Empty icon={CloudOff} title="This could not be loaded" action={<Button onClick={retry}>Try again</Button>}>
      {message}
    </Empty>
  );
}

/** Shows the data of a query. The last ones stay while the controller is away or the session has ended. */
export function Loaded<T>({
  query,
  children,
}: {
  query: UseQueryResult<T>;
  children: (data: T) => ReactNode;
}): ReactNode {
  const { data, error } = query;
  if (data !== undefined && (!error || isPassing(error) || hasCode(error, "unauthenticated"))) return children(data);
  return error ? <Failed error={error} retry={() => void query.refetch()} /> : <Skeleton />;
}

/** Catches a page that cannot be shown, usually because an upgrade has replaced its script. */
export class Boundary extends Component<{ children: ReactNode }, { error?: unknown }> {
  override state: { error?: unknown } = {};

  static getDerivedStateFromError(error: unknown): { error: unknown } {
    return { error };
  }

  override render(): ReactNode {
    return this.state.error ? <Failed error={this.state.error} retry={() => location.reload()} /> : this.props.children;
  }
}
