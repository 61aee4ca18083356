// A console with its toolbar, in a page or in a window of its own.

import { ClipboardPaste, ExternalLink, Scaling } from "lucide-react";
import { lazy, Suspense, useRef, useState, type KeyboardEvent, type ReactNode } from "react";
import { messageOf } from "../api/client";
import type { Vm } from "../api/types";
import { capitalized } from "../format";
import { EditButton } from "../pages/vm/EditButton";
import { EditFirmware } from "../pages/vm/EditFirmware";
import { remembered } from "../store";
import { Button } from "../ui/Button";
import { openDialog } from "../ui/Dialog";
import { Status } from "../ui/display";
import { FormDialog, Select, TextArea } from "../ui/Form";
import { Segments } from "../ui/Page";
import { InputError, type Values } from "../ui/values";
import { useParam } from "../url";
import type { ConnectionState, Controls } from "./connection";
import { LAYOUTS, type LayoutName } from "./keyboard";

const Display = lazy(() => import("./Display"));
const Serial = lazy(() => import("./Serial"));

/** Typing this much on a display takes a minute and a half. */
const PASTE_LENGTH_MAX = 4_000;

const lastLayout = remembered("keyboard");

function PasteDialog({ controls, isDisplay }: { controls?: Controls; isDisplay: boolean }): ReactNode {
  const send = (values: Values): Promise<undefined> => {
    try {
      controls?.type(values.raw("text"), values.text("layout") as LayoutName);
    } catch (error) {
      throw new InputError("text", messageOf(error));
    }
    return Promise.resolve(undefined);
  };
  return (
    <FormDialog shape="box" title="Paste text" submit="Type it" onSubmit={send}>
      <TextArea name="text" label="Text" rows={5} maxLength={PASTE_LENGTH_MAX} required />
      {isDisplay && (
        <Select
          name="layout"
          label="Keyboard layout of the guest"
          hint="The text is typed key by key."
          options={Object.keys(LAYOUTS)}
          defaultValue={lastLayout.get()}
          onChange={({ target }) => lastLayout.set(target.value)}
        />
      )}
    </FormDialog>
  );
}

export function Console({ vm, isWindow }: { vm: Vm; isWindow?: boolean }): ReactNode {
  const [{ name }, { spec, status }] = [vm.metadata, vm];
  const [mode, setMode] = useParam("mode", spec.vnc ? "display" : "serial");
  const [connection, onState] = useState<ConnectionState>({ state: "Connecting" });
  const [controls, onControls] = useState<Controls>();
  const [isFitted, setFitted] = useState(true);
  const toolbar = useRef<HTMLDivElement>(null);
  const [isDisplay, isOn] = [mode === "display" && !!spec.vnc, ["Running", "Paused"].includes(status.phase)];
  const isConnected = isOn && connection.state === "Connected";
  const cover = isOn
    ? connection.reason && capitalized(connection.reason)
    : `The VM is ${status.phase.toLowerCase()}. The console opens when it runs.`;
  // The guest gets every other key, Tab included.
  const release = (event: KeyboardEvent): void => {
    if (event.key !== "Escape" || !event.shiftKey) return;
    event.stopPropagation();
    toolbar.current?.querySelector("button")?.focus();
  };
  const detach = (): void =>
    void open(`/console/${name}?mode=${mode}`, `console-${name}`, "popup,width=1100,height=760");
  return (
    <div className="panel console">
      <div className="toolbar" ref={toolbar}>
        {spec.vnc && (
          <Segments
            label="Console"
            options={[
              ["display", "Display"],
              ["serial", "Serial"],
            ]}
            value={mode}
            onChange={setMode}
          />
        )}
        <span role="status">{isOn && <Status state={connection.state} />}</span>
        <small className="wide-only">
          <kbd>Shift Esc</kbd> leaves the console
        </small>
        <div className="actions">
          {!spec.vnc && !isWindow && (
            <EditButton vm={vm} form={EditFirmware}>
              Add a display
            </EditButton>
          )}
          <Button
            icon={ClipboardPaste}
            disabled={!isConnected}
            onClick={() => openDialog(<PasteDialog {...{ controls, isDisplay }} />)}
          >
            Paste
          </Button>
          {isDisplay && (
            <Button disabled={!isConnected} onClick={controls?.ctrlAltDel}>
              Ctrl-Alt-Del
            </Button>
          )}
          {isDisplay && (
            <Button icon={Scaling} aria-pressed={isFitted} onClick={() => setFitted(!isFitted)}>
              Fit
            </Button>
          )}
          {!isWindow && <Button icon={ExternalLink} label="Open in a window" onClick={detach} />}
        </div>
      </div>
      <div className="console-view" onKeyDownCapture={release}>
        <Suspense>
          {isOn &&
            (isDisplay ? (
              <Display name={vm.metadata.uid} {...{ onState, onControls, isFitted }} />
            ) : (
              <Serial name={vm.metadata.uid} {...{ onState, onControls }} />
            ))}
        </Suspense>
        {cover && <p className="console-cover">{cover}</p>}
      </div>
    </div>
  );
}
