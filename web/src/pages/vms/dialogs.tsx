// Forms that start work on a VM.

import type { ReactNode } from "react";
import { navigate } from "wouter/use-browser-location";
import { useCan } from "../../api/account";
import { create, startTask } from "../../api/objects";
import type { Vm } from "../../api/types";
import { datedName } from "../../format";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, FormDialog, Input, Select, type Option } from "../../ui/Form";
import type { Values } from "../../ui/values";
import { PoolSelect, ProjectSelect } from "../choices";
import { useHostSummaries } from "../hosts/summaries";
import { projectOf } from "./facts";

interface Props {
  vm: Vm;
}

const Quiesce = ({ vm }: Props): ReactNode =>
  !!vm.spec.guest_agent && (
    <Checkbox name="quiesce" label="Freeze the guest's file systems meanwhile" hint="Needs a running guest agent." />
  );

export function MigrateDialog({
  vm: {
    metadata: { name },
    status,
  },
}: Props): ReactNode {
  const seesHosts = useCan()("read", "Host");
  const hosts =
    useHostSummaries().data?.filter(
      (host) =>
        host.status.phase === "Up" &&
        !host.spec?.cordoned &&
        host.metadata.name !== status.host_name &&
        host.metadata.uid !== status.volumes_on,
    ) ?? [];
  const options: Option[] = [
    ["", "The best one, chosen by the scheduler"],
    ...hosts.map(({ metadata }) => metadata.name),
  ];
  const start = (values: Values): Promise<string> =>
    create("Migration", { spec: { vm_name: name, to: values.optional("to") } }).then(() => `Migrating ${name}`);
  return (
    <FormDialog shape="box" title={`Migrate ${name}`} submit="Migrate" onSubmit={start}>
      {["Running", "Paused"].includes(status.phase) ? (
        <p>The VM keeps running while it moves{seesHosts && ` away from ${status.host_name}`}.</p>
      ) : (
        <p>Its local disks move with their snapshots. The VM cannot start until they have arrived.</p>
      )}
      <Select name="to" label="To host" options={options} />
    </FormDialog>
  );
}

export function SnapshotDialog({ vm }: Props): ReactNode {
  const take = async (values: Values): Promise<string> => {
    const spec = {
      vm_name: vm.metadata.name,
      memory: values.flag("memory"),
      quiesce: values.flag("quiesce"),
      description: values.text("description"),
    };
    await create("Snapshot", { metadata: { name: values.text("name") }, spec });
    return `Taking a snapshot of ${vm.metadata.name}`;
  };
  return (
    <FormDialog title={`Take a snapshot of ${vm.metadata.name}`} submit="Take snapshot" onSubmit={take}>
      <Input name="name" label="Name" defaultValue={datedName("snapshot")} required />
      <Input name="description" label="Description" />
      {vm.status.phase === "Running" && (
        <Checkbox name="memory" label="Include memory" hint="After a revert the guest then runs on from this moment." />
      )}
      <Quiesce vm={vm} />
    </FormDialog>
  );
}

export function BackupDialog({
  vm: {
    metadata: { name },
  },
}: Props): ReactNode {
  const start = async (values: Values): Promise<string> => {
    await create("Backup", {
      metadata: { name: values.text("name") },
      spec: { vm_name: name, pool: values.text("pool"), description: values.text("description") },
    });
    return `Backing up ${name}`;
  };
  return (
    <FormDialog title={`Back up ${name}`} submit="Back up" onSubmit={start}>
      <Input name="name" label="Name" defaultValue={datedName(name)} required />
      <PoolSelect />
      <Input name="description" label="Description" />
    </FormDialog>
  );
}

export function RenameDialog({ vm }: Props): ReactNode {
  const { name } = vm.metadata;
  const follow = (values: Values): string => {
    const to = values.text("name");
    if (`${location.pathname}/`.startsWith(`/vms/${name}/`)) navigate(`/vms/${to}`, { replace: true });
    return `Renamed ${name} to ${to}`;
  };
  return (
    <EditDialog
      shape="box"
      title={`Rename ${name}`}
      submit="Rename"
      object={vm}
      read={(values) => ({ metadata: { name: values.text("name") } })}
      onSaved={follow}
    >
      <p>Its UUID, disks, addresses, snapshots and backups stay. Its name in DNS changes.</p>
      <Input name="name" label="Name" defaultValue={name} required />
    </EditDialog>
  );
}

export function CloneDialog({ vm }: Props): ReactNode {
  const { name } = vm.metadata;
  const start = async (values: Values): Promise<string> => {
    const power = values.flag("start") ? "running" : "stopped";
    const clone = {
      name: values.text("name"),
      project: values.text("project"),
      pool: values.optional("pool"),
      linked: values.flag("linked"),
      power,
    } as const;
    await startTask("Vm", name, { clone: { vm: clone, quiesce: values.flag("quiesce") } });
    return `Cloning ${name}`;
  };
  return (
    <FormDialog title={`Clone ${name}`} submit="Clone" onSubmit={start}>
      <Input name="name" label="Name" defaultValue={`${name}-copy`} required />
      <ProjectSelect kind="Vm" defaultValue={projectOf(vm)} />
      <PoolSelect none="The same as the original" />
      <Checkbox name="linked" label="Linked clone" hint="Stores only what differs. Needs a shared pool." />
      <Quiesce vm={vm} />
      <Checkbox name="start" label="Start the clone" />
    </FormDialog>
  );
}

export function TemplateDialog({ vm }: Props): ReactNode {
  const start = async (values: Values): Promise<string> => {
    const [project, pool, description] = ["project", "pool", "description"].map((field) => values.optional(field));
    await startTask("Vm", vm.metadata.name, {
      create_template: { name: values.text("name"), project, pool, description, quiesce: values.flag("quiesce") },
    });
    return `Making template ${values.text("name")}`;
  };
  return (
    <FormDialog title={`Make a template of ${vm.metadata.name}`} submit="Make template" onSubmit={start}>
      <Input name="name" label="Name" hint="An existing template gets a new version." required />
      <Input name="description" label="Description" />
      <ProjectSelect kind="Template" defaultValue={projectOf(vm)} />
      <PoolSelect none="The same as the VM's disks" />
      <Quiesce vm={vm} />
    </FormDialog>
  );
}
