// The backup schedules of a pool: their list, and the forms that change them.

import { CalendarClock, Pencil, Plus, Trash2 } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { saveEdit } from "../../api/edit";
import type { Pool, Schema } from "../../api/types";
import { capitalized, count } from "../../format";
import { Button } from "../../ui/Button";
import { confirm } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { Time } from "../../ui/display";
import { EditDialog } from "../../ui/EditDialog";
import { FormDialog, Input, Row } from "../../ui/Form";
import { Menu, type Action } from "../../ui/Menu";
import { Panel } from "../../ui/Page";
import { Empty } from "../../ui/states";
import { Table } from "../../ui/Table";
import { InputError, type Values } from "../../ui/values";
import { DEFAULT_SCHEDULE, keepText, PERIODS, placed, schedulesOf, timesText, type Plan } from "./schedule";

const WEEKDAYS: Schema["Weekday"][] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

export const takesBackups = ({ spec }: Pool): boolean => !spec.local && !spec.iscsi;

const planOf = (values: Values): Plan => ({
  vms: values.optional("vms"),
  every_h: values.integer("every_h"),
  at: values.text("at"),
  time_zone: values.optional("time_zone"),
  days: values.all("days") as Schema["Weekday"][],
  keep: Object.fromEntries(PERIODS.map((period) => [period, values.integer(period)])),
});

function PlanFields({ plan }: { plan: Plan }): ReactNode {
  const kept = PERIODS.map((period) => (
    <Input
      key={period}
      name={period}
      label={`${capitalized(period)} backups to keep`}
      inputMode="numeric"
      defaultValue={plan.keep?.[period]}
    />
  ));
  return (
    <>
      <Input
        name="vms"
        label="VMs with these labels"
        placeholder="All VMs"
        hint="Such as backup=daily."
        defaultValue={plan.vms}
      />
      <Row>
        <Input name="every_h" label="Every, hours" inputMode="numeric" defaultValue={plan.every_h ?? 24} required />
        <Input name="at" label="At" type="time" defaultValue={plan.at ?? "00:00"} required />
      </Row>
      <Input name="time_zone" label="Time zone" placeholder="UTC" defaultValue={plan.time_zone} />
      <fieldset className="verbs">
        <legend>Only on</legend>
        <div>
          {WEEKDAYS.map((day) => (
            <label key={day}>
              <input type="checkbox" name="days" value={day} defaultChecked={plan.days?.includes(day)} />
              {capitalized(day)}
            </label>
          ))}
        </div>
      </fieldset>
      <h3>Retention</h3>
      <p className="muted">Its other backups are deleted. Leave all empty to keep every backup.</p>
      {kept[0]}
      <Row>{kept.slice(1, 3)}</Row>
      <Row>{kept.slice(3)}</Row>
    </>
  );
}

function AddSchedule({ pool }: { pool: Pool }): ReactNode {
  const save = async (values: Values): Promise<string> => {
    const name = values.text("name");
    if (schedulesOf(pool).some(([taken]) => taken === name))
      throw new InputError("name", "the pool has a schedule of this name already");
    await saveEdit(pool, placed(name), placed(name, planOf(values)));
    return `Added schedule ${name}`;
  };
  const { timeZone } = new Intl.DateTimeFormat().resolvedOptions();
  return (
    <FormDialog title={`Schedule backups to ${pool.metadata.name}`} submit="Add schedule" onSubmit={save}>
      <Input name="name" label="Name" defaultValue={pool.spec.backups ? "" : DEFAULT_SCHEDULE} required />
      <PlanFields plan={{ at: "02:00", time_zone: timeZone, keep: { daily: 7, weekly: 4 } }} />
    </FormDialog>
  );
}

function EditSchedule({ pool, name, plan }: { pool: Pool; name: string; plan: Plan }): ReactNode {
  return (
    <EditDialog
      title={`Schedule ${name} of ${pool.metadata.name}`}
      object={pool}
      read={(values) => placed(name, planOf(values))}
    >
      <PlanFields plan={plan} />
    </EditDialog>
  );
}

/** Adds or edits the default schedule. */
export function scheduleAction(pool: Pool): Action {
  const plan = pool.spec.backups;
  const dialog = plan ? <EditSchedule pool={pool} name={DEFAULT_SCHEDULE} plan={plan} /> : <AddSchedule pool={pool} />;
  return { label: "Schedule backups", icon: CalendarClock, run: () => openDialog(dialog) };
}

function actionsOf(pool: Pool, [name, plan]: [string, Plan]): Action[] {
  const remove = (): void =>
    confirm({
      title: `Remove schedule ${name}?`,
      submit: "Remove",
      consequence: "It makes no more backups. Those that it has made stay.",
      run: () => saveEdit(pool, placed(name, plan), placed(name)),
      done: `Removed schedule ${name}`,
    });
  return [
    { label: "Edit", icon: Pencil, run: () => openDialog(<EditSchedule {...{ pool, name, plan }} />) },
    { label: "Remove", icon: Trash2, run: remove },
  ];
}

function NextRun({
  status: { next, selects_nothing, skipped = {} } = {},
}: {
  status?: Schema["ScheduleStatus"];
}): ReactNode {
  const skippedCount = Object.keys(skipped).length;
  return (
    <>
      <Time at={next} />
      {selects_nothing && <span className="muted">, but selects no VM</span>}
      {skippedCount > 0 && <span className="bad">, {count(skippedCount, "VM")} skipped</span>}
    </>
  );
}

export function Schedules({ pool }: { pool: Pool }): ReactNode {
  const [mayEdit, schedules] = [useCan()("update", "Pool"), schedulesOf(pool)];
  const add = mayEdit && (
    <Button icon={Plus} onClick={() => openDialog(<AddSchedule pool={pool} />)}>
      Add schedule
    </Button>
  );
  return (
    <Panel title="Backup schedules" actions={add} isFlush>
      {schedules.length === 0 ? (
        <Empty icon={CalendarClock} title="No schedules" />
      ) : (
        <Table
          label="Backup schedules"
          rows={schedules}
          keyOf={([name]) => name}
          columns={[
            { title: "Name", cell: ([name]) => <b>{name}</b> },
            { title: "Next run", cell: ([name]) => <NextRun status={pool.status.schedules?.[name]} /> },
            { title: "When", look: "text", cell: ([, plan]) => timesText(plan) },
            { title: "VMs", look: "text", cell: ([, { vms }]) => vms || "all" },
            { title: "Keeps", look: "minor", cell: ([, plan]) => keepText(plan) },
            mayEdit && {
              title: "Actions",
              look: "end",
              cell: (row) => <Menu label={`Actions for ${row[0]}`} actions={actionsOf(pool, row)} />,
            },
          ]}
        />
      )}
    </Panel>
  );
}
