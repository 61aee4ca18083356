// What the guest agent reports, and what can be done through it.

import { useQuery } from "@tanstack/react-query";
import { Activity, Ban, Send, Snowflake, SquareTerminal, Sun } from "lucide-react";
import { useState, type ReactNode } from "react";
import { useCan, type Can } from "../../api/account";
import { api, messageOf, result } from "../../api/client";
import { saveVmEdit } from "../../api/edit";
import { named } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { capitalized } from "../../format";
import { confirm } from "../../ui/confirm";
import { Dialog, openDialog } from "../../ui/Dialog";
import { Facts } from "../../ui/display";
import { Checkbox, Form, Input, NumberInput } from "../../ui/Form";
import { Menu, type Actions } from "../../ui/Menu";
import { Panel } from "../../ui/Page";
import { Notice, Skeleton } from "../../ui/states";
import { perform } from "../../ui/Toasts";
import type { Values } from "../../ui/values";
import { projectOf } from "../vms/facts";
import { EditButton } from "./EditButton";
import { EditFirmware } from "./EditFirmware";

const SHELLS = { other: ["/bin/sh", "-c"], windows: ["powershell.exe", "-Command"] } as const;

const allowExec = (vm: Vm, exec: boolean): Promise<void> =>
  saveVmEdit(vm, { spec: { guest_agent: { exec: !exec } } }, { spec: { guest_agent: { exec } } });

function RunCommand({ vm }: { vm: Vm }): ReactNode {
  const [ran, setRan] = useState<Schema["Ran"]>();
  const [path, option] = SHELLS[vm.spec.os ?? "other"];
  const run = async (values: Values): Promise<undefined> => {
    const body = { path, arguments: [option, values.text("command")], timeout_s: values.integer("timeout_s") };
    setRan(undefined);
    if (values.flag("exec")) await allowExec(vm, true);
    setRan(await result(api.POST("/v1/vms/{name}/guest/exec", { ...named(vm.metadata.uid), body })));
  };
  return (
    <Dialog title={`Run a command in ${vm.metadata.name}`}>
      <Form submit="Run" onSubmit={run}>
        <Input name="command" label="Command" hint={`${path} runs it with the rights of the guest agent.`} required />
        <NumberInput name="timeout_s" label="Timeout, s" defaultValue={60} />
        {!vm.spec.guest_agent?.exec && (
          <Checkbox
            name="exec"
            label="Allow commands in this VM"
            hint="From now on, for all users with the right exec."
            required
          />
        )}
        {ran && (
          <div className="stack" role="status">
            <b>
              Exit status {ran.status}
              {ran.truncated && "; the output is cut off"}
            </b>
            {ran.stdout && <pre>{ran.stdout}</pre>}
            {ran.stderr && <pre className="bad">{ran.stderr}</pre>}
          </div>
        )}
      </Form>
    </Dialog>
  );
}

function SendRequest({ vm: { metadata } }: { vm: Vm }): ReactNode {
  const [response, setResponse] = useState<Schema["AgentCommandResponse"]>();
  const send = async (values: Values): Promise<undefined> => {
    setResponse(undefined);
    const body = {
      name: values.text("name"),
      arguments: JSON.parse(values.text("arguments")) as Record<string, unknown>,
    };
    setResponse(await result(api.POST("/v1/vms/{name}/guest/command", { ...named(metadata.uid), body })));
  };
  return (
    <Dialog title={`Send a request to the agent of ${metadata.name}`}>
      <Form submit="Send" onSubmit={send}>
        <Input name="name" label="Agent command" hint="guest-info lists them." defaultValue="guest-info" required />
        <Input name="arguments" label="Arguments, as JSON" defaultValue="{}" required />
        {response && <pre role="status">{JSON.stringify(response.result, null, 2)}</pre>}
      </Form>
    </Dialog>
  );
}

function actionsOf(vm: Vm, can: Can): Actions {
  const [request, project] = [named(vm.metadata.uid), projectOf(vm)];
  const ping = (): void => perform(result(api.GET("/v1/vms/{name}/guest/ping", request)), "The guest agent responds");
  const thaw = (): void => perform(result(api.POST("/v1/vms/{name}/guest/thaw", request)), "Thawed the file systems");
  const freeze = (): void =>
    confirm({
      title: `Freeze the file systems of ${vm.metadata.name}?`,
      submit: "Freeze",
      consequence: "The guest cannot write until you thaw them, or for one minute at most.",
      run: () => result(api.POST("/v1/vms/{name}/guest/freeze", request)),
      done: "Froze the file systems",
    });
  const forbid = (): void => perform(allowExec(vm, false), "Commands are no longer allowed");
  const mayOperate = can("operate", "Vm", project);
  return [
    mayOperate && { label: "Ping", icon: Activity, run: ping },
    mayOperate && { label: "Freeze file systems", icon: Snowflake, run: freeze },
    mayOperate && { label: "Thaw file systems", icon: Sun, run: thaw },
    mayOperate && { label: "Send a request", icon: Send, run: () => openDialog(<SendRequest vm={vm} />) },
    can("exec", "Vm", project) && {
      label: "Run a command",
      icon: SquareTerminal,
      run: () => openDialog(<RunCommand vm={vm} />),
    },
    can("update", "Vm", project) && vm.spec.guest_agent?.exec && { label: "Forbid commands", icon: Ban, run: forbid },
  ];
}

function Report({ vm: { metadata, status } }: { vm: Vm }): ReactNode {
  const { data, error } = useQuery({
    queryKey: ["guest", metadata.name, status.guest],
    queryFn: () => result(api.GET("/v1/vms/{name}/guest", named(metadata.uid))),
    retry: false,
  });
  if (error) return <Notice tone="warning">{capitalized(messageOf(error))}</Notice>;
  if (!data) return <Skeleton />;
  const interfaces = (data.interfaces ?? []).map(({ name, mac, addresses = [] }) => [
    `Interface ${name}`,
    `${addresses.join(", ") || "No address"}${mac ? ` (${mac})` : ""}`,
  ]);
  return (
    <Facts
      facts={{
        "Host name": data.host_name,
        System: data.os,
        "Agent version": data.agent,
        ...Object.fromEntries(interfaces),
      }}
    />
  );
}

export function GuestAgent({ vm }: { vm: Vm }): ReactNode {
  const [can, isRunning] = [useCan(), vm.status.phase === "Running"];
  if (!vm.spec.guest_agent)
    return (
      <Panel
        title="Guest agent"
        actions={
          <EditButton vm={vm} form={EditFirmware}>
            Enable
          </EditButton>
        }
      >
        <p className="muted">The VM has no channel for qemu-guest-agent.</p>
      </Panel>
    );
  return (
    <Panel
      title="Guest agent"
      actions={
        isRunning && (
          <Menu label="Actions of the guest agent" actions={actionsOf(vm, can)}>
            Actions
          </Menu>
        )
      }
    >
      {isRunning ? <Report vm={vm} /> : <p className="muted">The VM is not running.</p>}
    </Panel>
  );
}
