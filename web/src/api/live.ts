// Keeps the page current: one stream tells which kinds have changed, and the queries on the screen read those again.

import type { Query } from "@tanstack/react-query";
import { Store } from "../store";
import { api, queries, result } from "./client";
import type { Kind } from "./types";

/** The stream has an event at least every 5 s, so it is dead after this much silence. */
const SILENCE_MS = 15_000;
const RECONNECT_MS = 1_000;
/** Least time between two reads of a costly query, such as that of all hosts. */
const COSTLY_INTERVAL_MS = 5_000;

export const isDisconnected = new Store(false);

/** Reads queries again, one round after the other, so that a slow controller is not sent more and more requests. */
function refresher(costly: boolean, intervalMs: number): (kinds: Kind[]) => Promise<void> {
  let pending = new Set<Kind>();
  let isRunning = false;
  return async (kinds) => {
    kinds.forEach((kind) => pending.add(kind));
    if (isRunning) return;
    isRunning = true;
    while (pending.size > 0) {
      const changed = pending;
      const predicate = ({ meta }: Query): boolean =>
        !!meta?.costly === costly && !!meta?.kinds.some((kind) => changed.has(kind));
      // A read that is under way may be older than the change, so it needs another round.
      pending = new Set(queries.isFetching({ predicate }) > 0 ? changed : []);
      await queries.invalidateQueries({ predicate }, { cancelRefetch: false });
      await new Promise((resolve) => setTimeout(resolve, intervalMs));
    }
    isRunning = false;
  };
}

const refreshers = [refresher(false, 0), refresher(true, COSTLY_INTERVAL_MS)];

/** After a write of this page, or a gap in the stream. */
export const refreshAll = (): void =>
  void queries.invalidateQueries({ predicate: ({ queryKey }) => queryKey[0] !== "screenshot" });

/** Follows changes until the returned function is called. A hidden page does not, and catches up when it is shown. */
export function followChanges(): () => void {
  let source: EventSource | undefined;
  let timer: number | undefined;
  const schedule = (action: () => void, delayMs: number): void => {
    clearTimeout(timer);
    timer = window.setTimeout(action, delayMs);
  };
  const close = (): void => {
    clearTimeout(timer);
    source?.close();
  };
  const fail = (): void => {
    close();
    isDisconnected.set(true);
    // A stream does not tell why it was refused. This finds out whether the session has ended.
    result(api.GET("/v1/account")).catch(() => undefined);
    schedule(open, RECONNECT_MS);
  };
  const open = (): void => {
    close();
    if (document.hidden) return;
    const alive = (): void => schedule(fail, SILENCE_MS);
    source = new EventSource("/v1/watch?summary=true");
    source.addEventListener("open", () => {
      isDisconnected.set(false);
      refreshAll();
    });
    source.addEventListener("error", fail);
    source.addEventListener("bookmark", alive);
    source.addEventListener("changed", ({ data }: MessageEvent<string>) => {
      alive();
      const { kinds } = JSON.parse(data) as { kinds: Kind[] };
      refreshers.forEach((refresh) => void refresh(kinds));
    });
    alive();
  };
  open();
  document.addEventListener("visibilitychange", open);
  return () => {
    close();
    document.removeEventListener("visibilitychange", open);
  };
}
