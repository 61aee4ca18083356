// The schedules of backups and of their verification, for one pool or for all.

import { CalendarCheck, CalendarClock, Pencil, ShieldCheck, Trash2 } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { saveEdit } from "../../api/edit";
import { useAll } from "../../api/objects";
import type { Pool } from "../../api/types";
import { count } from "../../format";
import { Prose } from "../../remedies/Prose";
import { dialogAction } from "../../ui/actions";
import { AddButton } from "../../ui/AddButton";
import { confirm } from "../../ui/confirm";
import { DateTime, ObjectLink } from "../../ui/display";
import { Menu, type Action } from "../../ui/Menu";
import { menuColumn } from "../../ui/ObjectList";
import { Panel } from "../../ui/Page";
import { Empty, Loaded, Notice } from "../../ui/states";
import { Table } from "../../ui/Table";
import { takesSchedules } from "./pool";
import { AddPool, VerifyBackups } from "./poolForms";
import { keepText, missedBackups, placed, schedulesOf, timesText, type Plan } from "./schedule";
import { AddSchedule, EditSchedule, EditVerification } from "./scheduleForms";

interface Schedule {
  pool: Pool;
  name: string;
  plan: Plan;
}

function actionsOf({ pool, name, plan }: Schedule): Action[] {
  const remove = (): void =>
    confirm({
      title: `Remove schedule ${name}?`,
      submit: "Remove",
      consequence: "It makes no more backups. Existing backups are kept.",
      run: () => saveEdit(pool, placed(name, plan), placed(name)),
      done: `Removed schedule ${name}`,
    });
  return [
    dialogAction("Edit", Pencil, <EditSchedule {...{ pool, name, plan }} />),
    { label: "Remove", icon: Trash2, isDangerous: true, run: remove },
  ];
}

export const verificationActions = (pool: Pool): Action[] => [
  dialogAction("Verify backups", ShieldCheck, <VerifyBackups name={pool.metadata.name} />),
  dialogAction("Schedule verification", CalendarCheck, <EditVerification pool={pool} />),
];

function Missed({ pool }: { pool: Pool }): ReactNode {
  const missed = missedBackups(pool);
  return (
    missed.length > 0 && (
      <Notice tone="warning">
        <details>
          <summary>
            {count(missed.length, "VM")} missed a backup to {pool.metadata.name}
          </summary>
          {missed.map(([name, why]) => (
            <p key={name}>
              <ObjectLink kind="Vm" name={name} />: <Prose text={why} about={{ kind: "Vm", name }} />
            </p>
          ))}
        </details>
      </Notice>
    )
  );
}

const selection = ({ pool, name, plan }: Schedule): string =>
  (plan.vms || "all") + (pool.status.schedules?.[name]?.selects_nothing ? " (matches no VM)" : "");

export function Schedules({ pools }: { pools: Pool[] }): ReactNode {
  const mayEdit = useCan()("update", "Pool");
  const rows = pools.flatMap((pool) => schedulesOf(pool).map(([name, plan]) => ({ pool, name, plan })));
  const add = mayEdit && <AddButton dialog={<AddSchedule pools={pools} />}>Add schedule</AddButton>;
  return (
    <>
      {pools.map((pool) => (
        <Missed key={pool.metadata.uid} pool={pool} />
      ))}
      <Panel title="Backup schedules" actions={add} isFlush>
        {rows.length === 0 ? (
          <Empty icon={CalendarClock} title="No backups are scheduled" />
        ) : (
          <Table
            label="Backup schedules"
            rows={rows}
            keyOf={({ pool, name }) => `${pool.metadata.name} ${name}`}
            columns={[
              { title: "Name", cell: ({ name }) => <b>{name}</b> },
              { title: "Pool", cell: ({ pool }) => <ObjectLink kind="Pool" name={pool.metadata.name} /> },
              { title: "Next run", cell: ({ pool, name }) => <DateTime at={pool.status.schedules?.[name]?.next} /> },
              { title: "Schedule", look: "text", cell: ({ plan }) => timesText(plan) },
              { title: "VMs", cell: selection },
              { title: "Retention", look: "minor", cell: ({ plan }) => keepText(plan) },
              mayEdit && {
                title: "Actions",
                look: "end",
                cell: (row) => <Menu label={`Actions for ${row.name}`} actions={actionsOf(row)} />,
              },
            ]}
          />
        )}
      </Panel>
    </>
  );
}

function Verifications({ pools }: { pools: Pool[] }): ReactNode {
  return (
    <Panel title="Verification" isFlush>
      <Table
        label="Verification"
        rows={pools}
        keyOf={({ metadata }) => metadata.name}
        columns={[
          { title: "Pool", cell: ({ metadata }) => <ObjectLink kind="Pool" name={metadata.name} /> },
          { title: "Last verified", cell: ({ status }) => <DateTime at={status.verified} /> },
          { title: "Next run", cell: ({ status }) => <DateTime at={status.next_verification} /> },
          {
            title: "Schedule",
            look: "text",
            cell: ({ spec }) => (spec.verify ? timesText(spec.verify) : "on request"),
          },
          useCan()("update", "Pool") && menuColumn(verificationActions),
        ]}
      />
    </Panel>
  );
}

export function AllSchedules(): ReactNode {
  const add = useCan()("create", "Pool") && <AddButton dialog={<AddPool />}>Add pool</AddButton>;
  return (
    <Loaded query={useAll("Pool")}>
      {(all, pools = all.filter((pool) => !pool.spec.local && takesSchedules(pool))) =>
        pools.length === 0 ? (
          <div className="panel">
            <Empty icon={CalendarClock} title="No pool for backups" action={add}>
              Backups are stored on an NFS share or in a shared directory.
            </Empty>
          </div>
        ) : (
          <>
            <Schedules pools={pools} />
            <Verifications pools={pools} />
          </>
        )
      }
    </Loaded>
  );
}
