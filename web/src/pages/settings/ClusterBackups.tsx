// The backups that the cluster makes of itself.

import { CalendarClock } from "lucide-react";
import { useState, type ReactNode } from "react";
import type { Fields } from "../../api/edit";
import type { Schema } from "../../api/types";
import { duration } from "../../format";
import { dialogAction } from "../../ui/actions";
import { Time } from "../../ui/display";
import { EditDialog } from "../../ui/EditDialog";
import { NumberInput, Row } from "../../ui/Form";
import type { Action } from "../../ui/Menu";
import type { Values } from "../../ui/values";
import { PoolSelect } from "../choices";
import { NewKey } from "../storage/bucketFields";

type Cluster = Schema["Cluster"];

const DAY_S = 86_400;
const KEEP = 14;

function backupsOf(values: Values): Fields<Cluster> {
  const minutes = values.integer("every_s");
  const backups = {
    pool: values.optional("pool"),
    every_s: minutes === undefined ? undefined : minutes * 60,
    keep: values.integer("keep"),
    key: values.optional("backup_key"),
  };
  return { spec: { backups } };
}

function EditClusterBackups({ cluster }: { cluster: Cluster }): ReactNode {
  const { pool, every_s = DAY_S, keep = KEEP, key } = cluster.spec.backups ?? {};
  const [chosen, choose] = useState(pool);
  return (
    <EditDialog title="Scheduled backups of the cluster" object={cluster} read={backupsOf}>
      <PoolSelect
        verb="backups"
        none="None: no backups"
        defaultValue={pool ?? ""}
        onChange={({ target }) => choose(target.value)}
        hint="It has to outlast the controllers."
      />
      <Row>
        <NumberInput name="every_s" label="Interval (minutes)" defaultValue={Math.round(every_s / 60)} />
        <NumberInput name="keep" label="Backups to keep" defaultValue={keep} />
      </Row>
      {chosen && !key && <NewKey />}
    </EditDialog>
  );
}

export const scheduleBackups = (cluster: Cluster): Action =>
  dialogAction("Schedule backups", CalendarClock, <EditClusterBackups cluster={cluster} />);

export function backupFacts({ spec: { backups }, status }: Cluster): Record<string, ReactNode> {
  if (!backups?.pool) return { "Scheduled backups": "none" };
  return {
    "Scheduled backups": `every ${duration(backups.every_s ?? DAY_S)} to ${backups.pool}`,
    "Last backup": <Time at={status.backups?.at(-1)?.taken} />,
    "Backup error": status.backup_error,
  };
}
