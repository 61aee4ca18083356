// Keeps a websocket to a console open: a migration, a reboot or a lost controller ends one, and the next is opened.

import { api, isPassing, isProxied, hasCode, messageOf, result } from "../api/client";
import { named } from "../api/objects";
import type { LayoutName } from "./keyboard";
import { changedHost, NO_WEBSOCKETS } from "../api/proxy";

const RETRY_MS = 500;
/** After a refusal, which is not likely to pass soon and is written to the audit log. */
const REFUSED_RETRY_MS = 10_000;
/** Tries at the short interval, each a little later than the one before: enough for a guest to start. */
const QUICK_TRIES = 10;
/** Failed handshakes before a proxy is suspected. A single one may have met a controller that was starting. */
const UNEXPLAINED_TRIES = 3;

export type Mode = "display" | "console";

/** `Connected`, `Connecting`, or `Refused` with the reason. */
export interface ConnectionState {
  state: string;
  reason?: string;
}

/** What a console offers to its toolbar. */
export interface Controls {
  /** Only a display needs the layout, and throws if that lacks a character. */
  type: (text: string, layout: LayoutName) => void;
  ctrlAltDel?: () => void;
}

export interface ViewProps {
  name: string;
  onState: (state: ConnectionState) => void;
  onControls: (controls: Controls) => void;
}

/** A browser hides why a handshake has failed. The same request without an upgrade tells. */
async function refusal(name: string, mode: Mode, failures: number): Promise<unknown> {
  const request = api.GET(`/v1/vms/{name}/${mode}`, named(name));
  const error = await result(request).then(
    () => undefined,
    (thrown: unknown) => thrown,
  );
  const isAllowed = await request.then(
    ({ response }) => response.status === 426,
    () => false,
  );
  if (isAllowed) return isProxied ? undefined : proxyRefusal(failures);
  return isPassing(error) || hasCode(error, "unauthenticated") ? undefined : error;
}

/** Only a change to the proxy helps, so the console does not try again. */
class ProxyError extends Error {}

async function proxyRefusal(failures: number): Promise<Error | undefined> {
  const methods = await result(api.GET("/v1/login")).catch(() => undefined);
  const reason = changedHost(location.host, methods?.host);
  if (reason) return new ProxyError(reason);
  return failures >= UNEXPLAINED_TRIES ? new Error(NO_WEBSOCKETS) : undefined;
}

/** Calls `attach` with each new socket, until the returned function is called. */
export function keepOpen(
  name: string,
  mode: Mode,
  attach: (socket: WebSocket) => void,
  onState: ViewProps["onState"],
): () => void {
  let [socket, timer, failures, isClosed]: [WebSocket | undefined, number | undefined, number, boolean] = [
    undefined,
    undefined,
    0,
    false,
  ];
  const open = (): void => {
    socket = new WebSocket(`${location.origin.replace("http", "ws")}/v1/vms/${encodeURIComponent(name)}/${mode}`);
    socket.binaryType = "arraybuffer";
    let openedMs = Infinity;
    socket.addEventListener("open", () => {
      openedMs = Date.now();
      onState({ state: "Connected" });
    });
    socket.addEventListener("close", () => void retry(openedMs));
    attach(socket);
  };
  const retry = async (openedMs: number): Promise<void> => {
    const error = openedMs === Infinity && !isClosed ? await refusal(name, mode, failures) : undefined;
    if (isClosed) return;
    failures = Date.now() - openedMs > REFUSED_RETRY_MS ? 0 : failures + 1;
    onState(error ? { state: "Refused", reason: messageOf(error) } : { state: "Connecting" });
    if (error instanceof ProxyError) return;
    timer = window.setTimeout(
      open,
      failures > QUICK_TRIES || hasCode(error, "forbidden") ? REFUSED_RETRY_MS : RETRY_MS * failures,
    );
  };
  onState({ state: "Connecting" });
  open();
  return () => {
    isClosed = true;
    clearTimeout(timer);
    socket?.close();
  };
}
