// Forms that start work on a VM.

import type { ReactNode } from "react";
import { navigate } from "wouter/use-browser-location";
import { useCan } from "../../api/account";
import { shortName } from "../../api/names";
import { create, startTask } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { datedName } from "../../format";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, FormDialog, Input, More, NumberInput, Row, Select, type Option } from "../../ui/Form";
import type { Values } from "../../ui/values";
import { PoolSelect, ProjectSelect } from "../choices";
import { useHostSummaries } from "../hosts/summaries";
import { TransferDialog } from "../TransferDialog";
import { projectOf } from "./facts";

interface Props {
  vm: Vm;
}

export const Quiesce = ({ vm }: Props): ReactNode =>
  !!vm.spec.guest_agent && (
    <Checkbox name="quiesce" label="Freeze the guest's file systems meanwhile" hint="Needs a running guest agent." />
  );

const WHEN_STUCK = [
  ["", "Slow the guest down"],
  ["give_up", "Give up"],
  ["post_copy", "Switch over, and fetch the rest afterwards (post-copy)"],
] as const;

const limitsOf = (values: Values): Schema["MigrationLimits"] => ({
  bandwidth_mib_s: values.integer("bandwidth_mib_s"),
  downtime_ms: values.integer("downtime_ms"),
  timeout_s: values.integer("timeout_s"),
  streams: values.integer("streams"),
  when_stuck: values.optional("when_stuck") as Schema["WhenStuck"] | undefined,
});

const MigrationLimits = ({ isLive }: { isLive: boolean }): ReactNode => (
  <More title="Limits">
    <Row>
      <NumberInput name="bandwidth_mib_s" label="Bandwidth, MiB/s" placeholder="No limit" />
      {isLive && (
        <>
          <NumberInput name="downtime_ms" label="Downtime, ms" placeholder="300" />
          <NumberInput name="timeout_s" label="Timeout, s" placeholder="When progress stops" />
          <NumberInput name="streams" label="Parallel connections" placeholder="1" />
        </>
      )}
    </Row>
    {isLive && <Select name="when_stuck" label="If memory changes faster than it is sent" options={WHEN_STUCK} />}
  </More>
);

export function MigrateDialog({
  vm: {
    metadata: { name },
    status,
  },
}: Props): ReactNode {
  const isLive = ["Running", "Paused"].includes(status.phase);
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
    create("Migration", { spec: { vm_name: name, to: values.optional("to"), limits: limitsOf(values) } }).then(
      () => `Migrating ${name}`,
    );
  return (
    <FormDialog shape="box" title={`Migrate ${name}`} submit="Migrate" onSubmit={start}>
      {isLive ? (
        <p>The VM keeps running while it moves{seesHosts && ` away from ${status.host_name}`}.</p>
      ) : (
        <p>Its local disks move with their snapshots. The VM cannot start until they have arrived.</p>
      )}
      <Select name="to" label="To host" options={options} />
      <MigrationLimits isLive={isLive} />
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
      <PoolSelect verb="backups" />
      <Input name="description" label="Description" />
    </FormDialog>
  );
}

/** Keeps the page on a VM whose name may have changed. Only the API knows under which name it is stored. */
function follow({ metadata: { name, uid } }: Vm): void {
  if (!`${location.pathname}/`.startsWith(`/vms/${name}/`)) return;
  navigate(`/vms/${uid}`, { replace: true });
}

export const MoveToProject = ({ vm }: Props): ReactNode => (
  <TransferDialog kind="Vm" object={vm} onMoved={() => follow(vm)} />
);

export function RenameDialog({ vm }: Props): ReactNode {
  const { name } = vm.metadata;
  return (
    <EditDialog
      shape="box"
      title={`Rename ${name}`}
      submit="Rename"
      object={vm}
      read={(values) => ({ metadata: { name: values.text("name") } })}
      onSaved={(values) => (follow(vm), `Renamed ${name} to ${values.text("name")}`)}
    >
      <p>Its UUID, disks, addresses, snapshots and backups stay. Its name in DNS changes.</p>
      <Input name="name" label="Name" defaultValue={shortName(vm)} required />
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
    await startTask("Vm", vm.metadata.uid, { clone: { vm: clone, quiesce: values.flag("quiesce") } });
    return `Cloning ${name}`;
  };
  return (
    <FormDialog title={`Clone ${name}`} submit="Clone" onSubmit={start}>
      <Input name="name" label="Name" defaultValue={`${shortName(vm)}-copy`} required />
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
    await startTask("Vm", vm.metadata.uid, {
      create_template: { name: values.text("name"), project, pool, description, quiesce: values.flag("quiesce") },
    });
    return `Making template ${values.text("name")}`;
  };
  return (
    <FormDialog title={`Make a template of ${vm.metadata.name}`} submit="Make template" onSubmit={start}>
      <Input name="name" label="Name" hint="An existing template gets a new version." required />
      <Input name="description" label="Description" />
      <ProjectSelect kind="Template" defaultValue={projectOf(vm)} />
      <PoolSelect verb="linked_disks" none="The same as the VM's disks" />
      <Quiesce vm={vm} />
    </FormDialog>
  );
}
