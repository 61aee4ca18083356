// How the cluster places and moves VMs.

import { Pencil } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import type { Fields } from "../../api/edit";
import type { Schema } from "../../api/types";
import { duration, exactMib, mib } from "../../format";
import { Button } from "../../ui/Button";
import { openDialog } from "../../ui/Dialog";
import { Facts } from "../../ui/display";
import { EditDialog } from "../../ui/EditDialog";
import { Input, Row, Select } from "../../ui/Form";
import { Panel } from "../../ui/Page";
import type { Values } from "../../ui/values";

const PLACEMENTS = {
  spread: "Spread VMs over all hosts",
  pack: "Pack VMs on few hosts",
  power_saving: "Empty hosts to save power",
};
const MODES = { off: "Off", recommend: "Recommends moves", auto: "Moves VMs by itself" };
const WHEN_STUCK = { throttle: "Slow it down", give_up: "Leave it where it is", post_copy: "Switch to post-copy" };

type Cluster = Schema["Cluster"];

function policiesOf(values: Values): Fields<Cluster> {
  const idleMinutes = values.integer("idle_s");
  return {
    spec: {
      placement: values.text("placement") as Schema["PlacementPolicy"],
      balance: { mode: values.text("mode") as Schema["BalanceMode"], hours: values.optional("hours") },
      power_saving: {
        idle_s: idleMinutes === undefined ? undefined : idleMinutes * 60,
        ready_hosts: values.integer("ready_hosts"),
      },
      cpu_overcommit_percent: values.integer("cpu_overcommit_percent"),
      mem_overcommit_percent: values.integer("mem_overcommit_percent"),
      host_reserve_mib: values.mib("host_reserve_mib"),
      headroom: {
        host_reserve_percent: values.integer("host_reserve_percent"),
        vm_overhead_mib: values.integer("vm_overhead_mib"),
      },
      migrations_per_host: values.integer("migrations_per_host"),
      migrations_per_fleet: values.integer("migrations_per_fleet"),
      migration: {
        downtime_ms: values.integer("downtime_ms"),
        bandwidth_mib_s: values.integer("bandwidth_mib_s"),
        streams: values.integer("streams"),
        when_stuck: values.text("when_stuck") as Schema["WhenStuck"],
      },
    },
  };
}

function MigrationFields({ settings }: { settings: Cluster["spec"]["migration"] }): ReactNode {
  return (
    <>
      <Row>
        <Input
          name="bandwidth_mib_s"
          label="Speed of a migration, MiB/s"
          inputMode="numeric"
          hint="In drains and balancing. 0: no limit."
          defaultValue={settings?.bandwidth_mib_s ?? 0}
        />
        <Input name="streams" label="Connections" inputMode="numeric" defaultValue={settings?.streams ?? 4} />
      </Row>
      <Row>
        <Input
          name="downtime_ms"
          label="Planned downtime, ms"
          inputMode="numeric"
          defaultValue={settings?.downtime_ms ?? 300}
        />
        <Select
          name="when_stuck"
          label="If a guest writes too fast"
          options={Object.entries(WHEN_STUCK)}
          defaultValue={settings?.when_stuck}
        />
      </Row>
    </>
  );
}

function EditPolicies({ cluster }: { cluster: Cluster }): ReactNode {
  const { spec } = cluster;
  return (
    <EditDialog
      title="Placement and balancing"
      object={cluster}
      read={policiesOf}
      onSaved={() => "Changed the settings"}
    >
      <Select name="placement" label="Placement" options={Object.entries(PLACEMENTS)} defaultValue={spec.placement} />
      <Select name="mode" label="Balancer" options={Object.entries(MODES)} defaultValue={spec.balance?.mode} />
      <Input
        name="hours"
        label="Hours for automatic moves"
        placeholder="mon-fri 22:00-06:00 Europe/Berlin"
        hint="At other times it only recommends. Empty: always."
        defaultValue={spec.balance?.hours ?? ""}
      />
      <Row>
        <Input
          name="idle_s"
          label="Switch empty hosts off after, minutes"
          inputMode="numeric"
          hint="Needs a BMC. Empty: never."
          defaultValue={spec.power_saving?.idle_s ? Math.ceil(spec.power_saving.idle_s / 60) : ""}
        />
        <Input
          name="ready_hosts"
          label="Empty hosts that stay on"
          inputMode="numeric"
          defaultValue={spec.power_saving?.ready_hosts ?? 1}
        />
      </Row>
      <Row>
        <Input
          name="cpu_overcommit_percent"
          label="vCPUs, in % of a host's CPUs"
          inputMode="numeric"
          defaultValue={spec.cpu_overcommit_percent}
          required
        />
        <Input
          name="mem_overcommit_percent"
          label="Memory, in % of a host's"
          inputMode="numeric"
          defaultValue={spec.mem_overcommit_percent}
          required
        />
      </Row>
      <Input
        name="host_reserve_mib"
        label="Memory that each host keeps for itself"
        defaultValue={exactMib(spec.host_reserve_mib ?? 0)}
        required
      />
      <Row>
        <Input
          name="host_reserve_percent"
          label="Or this share if it is more, %"
          inputMode="numeric"
          defaultValue={spec.headroom?.host_reserve_percent ?? 0}
        />
        <Input
          name="vm_overhead_mib"
          label="Overhead of each VM, MiB"
          inputMode="numeric"
          defaultValue={spec.headroom?.vm_overhead_mib ?? 0}
        />
      </Row>
      <Row>
        <Input
          name="migrations_per_host"
          label="Migrations at once per host"
          inputMode="numeric"
          defaultValue={spec.migrations_per_host}
          required
        />
        <Input
          name="migrations_per_fleet"
          label="In the whole cluster"
          inputMode="numeric"
          defaultValue={spec.migrations_per_fleet}
          required
        />
      </Row>
      <MigrationFields settings={spec.migration} />
    </EditDialog>
  );
}

export function Policies({ cluster }: { cluster: Cluster }): ReactNode {
  const { spec, status } = cluster;
  const edit = useCan()("update", "Cluster") && (
    <Button icon={Pencil} onClick={() => openDialog(<EditPolicies cluster={cluster} />)}>
      Edit
    </Button>
  );
  const facts = {
    Placement: PLACEMENTS[spec.placement ?? "spread"],
    Balancer: MODES[spec.balance?.mode ?? "off"],
    "Hours for automatic moves": spec.balance?.hours ?? undefined,
    "Empty hosts go off after": spec.power_saving?.idle_s ? duration(spec.power_saving.idle_s) : undefined,
    Overcommit: `${spec.cpu_overcommit_percent}% of CPUs, ${spec.mem_overcommit_percent}% of memory`,
    "Host reserve": mib(spec.host_reserve_mib ?? 0),
    Headroom:
      spec.headroom &&
      `${spec.headroom.host_reserve_percent}% of each host, ${spec.headroom.vm_overhead_mib} MiB for each VM`,
    "Migrations at once": `${spec.migrations_per_host} per host, ${spec.migrations_per_fleet} in all`,
    "Feature level": status.level,
  };
  return (
    <Panel title="Placement and balancing" actions={edit}>
      <Facts facts={facts} />
    </Panel>
  );
}
