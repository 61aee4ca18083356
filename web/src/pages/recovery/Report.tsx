// What the last forecast, drill, failover or failback says about each VM.

import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { useList } from "../../api/objects";
import type { Pool, Schema } from "../../api/types";
import { Prose } from "../../remedies/Prose";
import { DateTime, None, ObjectLink, Status, Time } from "../../ui/display";
import { Panel } from "../../ui/Page";
import { Table } from "../../ui/Table";
import { taskTitle } from "../activity/taskText";
import { lossText, startText, type RecoveryPlan } from "./text";

/** Tasks among which the last report is searched. A pool has many others, for its backups. */
const RECENT = { RecoveryPlan: 3, Pool: 50 };

const Drill = ({ drill }: { drill?: Schema["DrillResult"] }): ReactNode =>
  drill ? (
    <span title={drill.problem}>
      {typeof drill.took_s === "number" ? `${drill.took_s} s` : "Failed"}, <Time at={drill.at} />
    </span>
  ) : (
    <None />
  );

function Remarks({ problem, notes = [] }: Schema["SiteVm"]): ReactNode {
  const remarks = problem ? [problem, ...notes] : notes;
  if (remarks.length === 0) return <None />;
  return remarks.map((text) => (
    <div key={text} className={text === problem ? "bad" : undefined}>
      <Prose text={text} />
    </div>
  ));
}

export function LastReport({ about }: { about: RecoveryPlan | Pool }): ReactNode {
  const query = { field_selector: `spec.uid=${about.metadata.uid}`, sort: "-created", limit: RECENT[about.kind] };
  const tasks = useList("Task", query, useCan()("read", "Task")).data?.items;
  const last = tasks?.find(({ spec, status }) => spec.uid === about.metadata.uid && status.site);
  if (!last || typeof last.spec.act === "string" || !("site" in last.spec.act)) return null;
  const { action = "forecast" } = last.spec.act.site;
  const drills = about.kind === "RecoveryPlan" && new Map(Object.entries(about.status.drills ?? {}));
  const state = (
    <>
      <Status state={last.status.phase} />
      <DateTime at={last.metadata.created} />
    </>
  );
  return (
    <Panel title={taskTitle(last.spec.act, about.kind)} actions={state} isFlush>
      <Table
        label="Report"
        rows={(last.status.site?.vms ?? []).toSorted((one, other) => Number(!one.problem) - Number(!other.problem))}
        keyOf={({ name }) => name}
        columns={[
          { title: "VM", cell: ({ name }) => <b>{name}</b> },
          { title: "Backup", look: "minor", cell: ({ backup }) => backup ?? <None /> },
          { title: "Loss", cell: ({ loss_s }) => (typeof loss_s === "number" ? lossText(loss_s) : <None />) },
          { title: "Start", cell: (vm) => startText(vm, action) ?? <None /> },
          { title: "Host", cell: ({ host }) => <ObjectLink kind="Host" name={host} /> },
          drills && { title: "Last drill", cell: ({ name }) => <Drill drill={drills.get(name)} /> },
          { title: "Remarks", look: "text", cell: (vm) => <Remarks {...vm} /> },
        ]}
      />
    </Panel>
  );
}
