// The serial console, in xterm.js.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import { useEffect, useRef, type ReactNode } from "react";
import { api, result } from "../api/client";
import { named } from "../api/objects";
import { keepOpen, type ViewProps } from "./connection";

/** Output that may wait for the terminal, bytes. A guest that writes faster than it is drawn loses the rest. */
const BACKLOG_BYTES_MAX = 4 << 20;
/** Keys typed during a short break, such as the end of a migration, are sent afterwards. Older ones would surprise. */
const TYPE_AHEAD_MS = 5_000;

/** The end of the log that is shown at first: many screens. */
const LOG_BYTES_MAX = 64 << 10;

/** Without it a guest that waits at its login prompt would show nothing. */
async function showLog(terminal: Terminal, name: string, signal: AbortSignal): Promise<void> {
  const log = await result(api.GET("/v1/vms/{name}/log", { ...named(name), parseAs: "arrayBuffer", signal })).catch(
    () => undefined,
  );
  if (log && !signal.aborted)
    await new Promise<void>((resolve) => terminal.write(new Uint8Array(log.slice(-LOG_BYTES_MAX)), resolve));
}

function connect(terminal: Terminal, { name, onState }: Pick<ViewProps, "name" | "onState">): () => void {
  let [current, backlog, waiting]: [WebSocket | undefined, number, { text: string; atMs: number }[]] = [
    undefined,
    0,
    [],
  ];
  const flush = (): void => {
    waiting = waiting.filter(({ atMs }) => Date.now() - atMs < TYPE_AHEAD_MS);
    if (current?.readyState === WebSocket.OPEN) waiting.splice(0).forEach(({ text }) => current?.send(text));
  };
  terminal.onData((text) => {
    waiting.push({ text, atMs: Date.now() });
    flush();
  });
  const attach = (socket: WebSocket): void => {
    current = socket;
    socket.addEventListener("open", flush);
    socket.addEventListener("message", ({ data }: MessageEvent<ArrayBuffer>) => {
      if (backlog > BACKLOG_BYTES_MAX) return;
      backlog += data.byteLength;
      terminal.write(new Uint8Array(data), () => (backlog -= data.byteLength));
    });
  };
  return keepOpen(name, "console", attach, onState);
}

export default function Serial({ name, onState, onControls }: ViewProps): ReactNode {
  const frame = useRef<HTMLDivElement>(null);
  useEffect(() => {
    const element = frame.current;
    if (!element) return;
    const { fontFamily, backgroundColor: background, color: foreground } = getComputedStyle(element);
    // Links in a guest's output stay text.
    const linkHandler = { activate: () => undefined };
    const [terminal, fit] = [
      new Terminal({ fontFamily, fontSize: 13, scrollback: 5_000, linkHandler, theme: { background, foreground } }),
      new FitAddon(),
    ];
    terminal.loadAddon(fit);
    terminal.open(element);
    terminal.focus();
    const observer = new ResizeObserver(() => fit.fit());
    observer.observe(element);
    onControls({ type: (text) => terminal.paste(text) });
    const closing = new AbortController();
    onState({ state: "Connecting" });
    // Only afterwards, or the terminal would answer the old queries in the log.
    void showLog(terminal, name, closing.signal).then(() => {
      if (!closing.signal.aborted) closing.signal.addEventListener("abort", connect(terminal, { name, onState }));
    });
    return () => {
      closing.abort();
      observer.disconnect();
      terminal.dispose();
    };
  }, [name, onState, onControls]);
  return <div ref={frame} className="serial" />;
}
