// The display, in noVNC.

import RFB from "@novnc/novnc";
import { useEffect, useRef, useState, type ReactNode } from "react";
import { Form, Input } from "../ui/Form";
import type { Values } from "../ui/values";
import { keepOpen, type ViewProps } from "./connection";
import { keysFor, type Key } from "./keyboard";

/** An emulated keyboard has a small buffer, and drops keys that come faster. */
const KEY_INTERVAL_MS = 25;

/** A guest has no clipboard that VNC could fill, so the text is typed. */
async function press(display: () => RFB | undefined, keys: Key[]): Promise<void> {
  for (const { keysym, code, modifier } of keys) {
    const rfb = display();
    if (!rfb) return;
    if (modifier) rfb.sendKey(modifier.keysym, modifier.code, true);
    rfb.sendKey(keysym, code);
    if (modifier) rfb.sendKey(modifier.keysym, modifier.code, false);
    await new Promise((resolve) => setTimeout(resolve, KEY_INTERVAL_MS));
  }
}

export default function Display({ name, onState, onControls, isFitted }: ViewProps & { isFitted: boolean }): ReactNode {
  const [frame, password] = [useRef<HTMLDivElement>(null), useRef<string>(undefined)];
  const [display, setDisplay] = useState<RFB>();
  const [question, setQuestion] = useState<string>();
  useEffect(() => {
    let current: RFB | undefined;
    let isFirst = true;
    const attach = (socket: WebSocket): void => {
      if (!frame.current) return;
      const rfb = new RFB(
        frame.current,
        socket,
        password.current ? { credentials: { password: password.current } } : {},
      );
      rfb.background = "transparent";
      rfb.addEventListener("connect", () => {
        current = rfb;
        // Later it takes back only the focus that the picture before has lost.
        if (isFirst || document.activeElement === document.body) rfb.focus();
        isFirst = false;
      });
      rfb.addEventListener("disconnect", () => (current = undefined));
      rfb.addEventListener("credentialsrequired", () =>
        setQuestion((shown) => shown ?? "This display has a password."),
      );
      rfb.addEventListener("securityfailure", () => {
        password.current = undefined;
        setQuestion("The password was wrong.");
      });
      setDisplay(rfb);
    };
    onControls({
      type: (text, layout) => void press(() => current, keysFor(text, layout)),
      ctrlAltDel: () => current?.sendCtrlAltDel(),
    });
    return keepOpen(name, "display", attach, onState);
  }, [name, onState, onControls, frame, password]);
  useEffect(() => void (display && (display.scaleViewport = isFitted)), [display, isFitted]);
  const answer = (values: Values): Promise<undefined> => {
    password.current = values.raw("password");
    display?.sendCredentials({ password: password.current });
    setQuestion(undefined);
    return Promise.resolve(undefined);
  };
  return (
    <>
      <div ref={frame} className="display" />
      {question && (
        <div className="console-cover">
          <div className="panel panel-body">
            <Form submit="Connect" onSubmit={answer}>
              <Input name="password" label="Password" type="password" hint={question} autoFocus />
            </Form>
          </div>
        </div>
      )}
    </>
  );
}
