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

/** Name of the lock and the channel by which windows share one stream. */
const SHARED_NAME = "changes";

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

/** What the window that has the stream passes on to the others. */
type News = "opened" | "lost" | { kinds: Kind[] };

function receive(news: News): void {
  if (document.hidden) return;
  isDisconnected.set(news === "lost");
  if (news === "opened") refreshAll();
  // A stream does not tell why it was refused. This finds out whether the session has ended.
  else if (news === "lost") result(api.GET("/v1/account")).catch(() => undefined);
  else refreshers.forEach((refresh) => void refresh(news.kinds));
}

/** Keeps the stream open until `signal` aborts. */
async function readStream(publish: (news: News) => void, signal: AbortSignal): Promise<void> {
  if (signal.aborted) return;
  let source: EventSource | undefined;
  let timer: number | undefined;
  const schedule = (action: () => void, delayMs: number): void => {
    clearTimeout(timer);
    timer = window.setTimeout(action, delayMs);
  };
  const fail = (): void => {
    source?.close();
    publish("lost");
    schedule(open, RECONNECT_MS);
  };
  const alive = (news: News): void => {
    schedule(fail, SILENCE_MS);
    publish(news);
  };
  const open = (): void => {
    source = new EventSource("/v1/watch?summary=true");
    source.addEventListener("open", () => alive("opened"));
    source.addEventListener("error", fail);
    source.addEventListener("bookmark", () => alive({ kinds: [] }));
    source.addEventListener("changed", ({ data }: MessageEvent<string>) => alive(JSON.parse(data) as News));
    schedule(fail, SILENCE_MS);
  };
  open();
  await new Promise((resolve) => signal.addEventListener("abort", resolve));
  clearTimeout(timer);
  source?.close();
}

/**
 * Follows changes until the returned function is called. A hidden page does not, and catches up when it is shown.
 *
 * A browser has six HTTP/1.1 connections to a server for all of its windows. So only the window that holds a lock has a
 * stream, and another one takes over when it is closed or hidden.
 */
export function followChanges(): () => void {
  const channel = new BroadcastChannel(SHARED_NAME);
  channel.onmessage = ({ data }: MessageEvent<News>) => receive(data);
  const publish = (news: News): void => {
    channel.postMessage(news);
    receive(news);
  };
  let turn = new AbortController();
  const queue = (): void => {
    turn.abort();
    if (document.hidden) return;
    turn = new AbortController();
    const { signal } = turn;
    const read = (): Promise<void> => readStream(publish, signal);
    // Where locks are not allowed, each window has its own stream.
    void (isSecureContext ? navigator.locks.request(SHARED_NAME, { signal }, read).catch(read) : read());
  };
  const catchUp = (): void => {
    queue();
    if (!document.hidden) refreshAll();
  };
  catchUp();
  document.addEventListener("visibilitychange", catchUp);
  return () => {
    turn.abort();
    channel.close();
    document.removeEventListener("visibilitychange", catchUp);
  };
}
