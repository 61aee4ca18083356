import {
  ArchiveRestore,
  ArrowRightLeft,
  CalendarClock,
  Database,
  Eraser,
  Flag,
  Import,
  LogOut,
  Pencil,
  Plus,
  Unlink,
} from "lucide-react";
import { type ReactNode } from "react";
import { useCan, type Can } from "../../api/account";
import { startTask } from "../../api/objects";
import { outcomeOf } from "../../api/tasks";
import type { Pool } from "../../api/types";
import { mib } from "../../format";
import { dialogAction } from "../../ui/actions";
import { Button } from "../../ui/Button";
import { confirm, deletion } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { None, ObjectLink, Status, Usage } from "../../ui/display";
import type { Action, Actions } from "../../ui/Menu";
import { menuColumn, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import { notify, perform } from "../../ui/Toasts";
import { Takeover } from "../recovery/taskForms";
import { AdoptVolume } from "./AdoptVolume";
import { RemoveLeftover } from "./Leftovers";
import { locationOf, stateOfPool, supports } from "./pool";
import { AddPool, DrainPool, EditPool } from "./poolForms";
import { Recover } from "./Recover";
import { AddSchedule } from "./scheduleForms";
import { verificationActions } from "./Schedules";

function backupActions(pool: Pool): Actions {
  const { name } = pool.metadata;
  const reclaim = (): void => {
    notify(`Freeing the space of deleted backups in ${name}`);
    perform(startTask("Pool", name, "reclaim").then(outcomeOf), ({ message }) => `${name}: ${message}`);
  };
  return [
    dialogAction("Schedule backups", CalendarClock, <AddSchedule pools={[pool]} />),
    ...verificationActions(pool),
    { label: "Reclaim space", icon: Eraser, run: reclaim },
  ];
}

const contentActions = (pool: Pool, { name } = pool.metadata): Actions => [
  ...(supports(pool, "backups") ? backupActions(pool) : []),
  ...(pool.spec.follow ? verificationActions(pool) : []),
  !!pool.spec.failover && !pool.spec.follow && dialogAction("Fail back", ArrowRightLeft, <Takeover about={pool} />),
  supports(pool, "drain") && dialogAction("Drain", LogOut, <DrainPool name={name} />),
  supports(pool, "recovery") && dialogAction("Recover VMs", ArchiveRestore, <Recover name={name} />),
  !!pool.spec.ceph && !pool.spec.follow && dialogAction("Adopt an RBD image", Import, <AdoptVolume pool={name} />),
  !!pool.status.leftovers?.length && dialogAction("Remove leftovers", Eraser, <RemoveLeftover pool={pool} />),
];

const adoption = (name: string): Action => ({
  label: "Take over",
  icon: Flag,
  run: () =>
    confirm({
      title: `Take over pool ${name}?`,
      submit: "Take over",
      consequence: "Its storage gets the marker of this cluster. Another cluster that uses it is locked out.",
      run: () => startTask("Pool", name, "adopt_pool"),
      done: `Taking over pool ${name}`,
    }),
});

const KEY_WARNING = " The cluster forgets its backup key too: unless you have saved that, the backups are lost.";

const forgetting = ({ metadata: { name }, spec }: Pool): Action => ({
  label: "Forget",
  icon: Unlink,
  run: () =>
    confirm({
      title: `Forget pool ${name}?`,
      submit: "Forget",
      consequence: `The pool leaves this cluster with its backups, volumes and images. All of them stay in the storage.${spec.backup_key ? KEY_WARNING : ""}`,
      run: () => startTask("Pool", name, { forget_pool: { key_saved: true } }),
      done: `Forgot pool ${name}`,
    }),
});

/** It is followed, or no host finds the marker of this cluster. */
const isAdoptable = ({ spec, status }: Pool): boolean =>
  !spec.local && !spec.iscsi && (!!spec.follow || Object.values(status.hosts ?? {}).every(({ problem }) => problem));

export const editAction = (pool: Pool): Action => dialogAction("Edit pool", Pencil, <EditPool pool={pool} />);

export function actionsOf(pool: Pool, can: Can): Actions {
  return [
    can("update", "Pool") && editAction(pool),
    ...(can("update", "Pool") ? contentActions(pool) : []),
    can("update", "Pool") && isAdoptable(pool) && adoption(pool.metadata.name),
    can("delete", "Pool") && !pool.spec.local && forgetting(pool),
    can("delete", "Pool") &&
      !pool.spec.local &&
      deletion(
        pool,
        "The cluster stops using this storage. A pool that still has disks, images or backups is not deleted.",
      ),
  ];
}

export function Pools(): ReactNode {
  const can = useCan();
  const add = can("create", "Pool") && (
    <Button tone="accent" icon={Plus} onClick={() => openDialog(<AddPool />)}>
      Add pool
    </Button>
  );
  const used = ({ status: { room } }: Pool): ReactNode =>
    room?.total_mib ? (
      <Usage
        value={room.used_mib ?? 0}
        promised={room.promised_mib}
        max={room.total_mib}
        text={`${mib(room.used_mib ?? 0)} of ${mib(room.total_mib)}`}
      />
    ) : (
      <None />
    );
  return (
    <ObjectList
      noun="pools"
      listing={useListing("Pool")}
      tools={add}
      empty={<Empty icon={Database} title="No storage pools" action={add} />}
      columns={[
        {
          title: "Name",
          sort: "name",
          cell: ({ metadata }) => (
            <b>
              <ObjectLink kind="Pool" name={metadata.name} />
            </b>
          ),
        },
        { title: "State", cell: (pool) => <Status state={stateOfPool(pool)} /> },
        { title: "Used", cell: used },
        { title: "Provisioned", cell: ({ status }) => mib(status.room?.promised_mib ?? 0) },
        { title: "Location", look: "text", cell: locationOf },
        menuColumn((pool: Pool) => actionsOf(pool, can)),
      ]}
    />
  );
}
