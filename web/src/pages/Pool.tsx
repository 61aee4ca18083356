import type { ReactNode } from "react";
import { useCan } from "../api/account";
import { useObject } from "../api/objects";
import type { Pool } from "../api/types";
import { count, mib, number } from "../format";
import { Prose } from "../remedies/Prose";
import { ActionButton } from "../ui/actions";
import { DateTime, Facts, Meter, ObjectLink, Status } from "../ui/display";
import { LoadGraphs } from "../ui/LoadGraphs";
import { Menu } from "../ui/Menu";
import { Page, Panel, Tabs } from "../ui/Page";
import { Loaded, Notice } from "../ui/states";
import { yamlTab } from "../ui/yamlTab";
import { useRoute } from "../url";
import { Events } from "./activity/Events";
import { TaskNotices } from "./activity/Tasks";
import { LastReport } from "./recovery/Report";
import { cephHealthOf, warningsOf } from "./storage/blockPool";
import { locationOf, stateOfPool, supports, takesSchedules, typeOfPool } from "./storage/pool";
import { actionsOf, editAction } from "./storage/Pools";
import { timesText } from "./storage/schedule";
import { Schedules } from "./storage/Schedules";

/** The other hosts with a problem are only counted. */
const PROBLEMS_MAX = 5;

export default function PoolPage(): ReactNode {
  const { name, tab } = useRoute();
  const [can, query] = [useCan(), useObject("Pool", name)];
  const pool = query.data;
  return (
    <Page
      title={name}
      badge={pool && <Status state={stateOfPool(pool)} />}
      actions={
        pool && (
          <Menu label="More actions" actions={actionsOf(pool, can)}>
            More
          </Menu>
        )
      }
    >
      <Loaded query={query}>
        {(shown) => (
          <Tabs
            base={`/pools/${name}`}
            current={tab}
            tabs={[
              { id: "summary", label: "Summary", content: <Summary pool={shown} /> },
              can("read", "Event") && { id: "events", label: "Events", content: <Events about={shown.metadata.uid} /> },
              yamlTab(shown, can("update", "Pool")),
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}

function Summary({ pool }: { pool: Pool }): ReactNode {
  const { room = {} } = pool.status;
  const [total_mib, used_mib, promised_mib] = [room.total_mib ?? 0, room.used_mib ?? 0, room.promised_mib ?? 0];
  const hosts = Object.entries(pool.status.hosts ?? {});
  const troubled = hosts.filter(([, { problem }]) => problem);
  return (
    <>
      {troubled.slice(0, PROBLEMS_MAX).map(([host, { problem }]) => (
        <Notice key={host} tone="warning">
          <ObjectLink kind="Host" name={host} />:{" "}
          <Prose text={problem ?? ""} about={{ kind: "Pool", name: pool.metadata.name }} />
        </Notice>
      ))}
      <Warnings pool={pool} />
      <TaskNotices about={pool} />
      <div className="meters tiles">
        {!pool.spec.s3 && (
          <>
            <Meter
              label="Used"
              figure={mib(used_mib)}
              detail={`of ${mib(total_mib)}`}
              value={used_mib}
              max={total_mib}
            />
            <Meter
              label="Provisioned"
              figure={mib(promised_mib)}
              detail="if all disks were full"
              value={promised_mib}
              max={total_mib}
            />
          </>
        )}
        <Meter
          label="Connected hosts"
          figure={number(hosts.length - troubled.length)}
          detail={`of ${count(hosts.length, "host")}`}
          value={hosts.length - troubled.length}
          max={hosts.length}
          isProgress
        />
      </div>
      {pool.spec.failover && !pool.spec.follow && <LastReport about={pool} />}
      <Details pool={pool} />
      {takesSchedules(pool) && <Schedules pools={[pool]} />}
      {!pool.spec.s3 && <LoadGraphs of="pools" name={pool.metadata.name} />}
    </>
  );
}

/** Ceph's health is the same from every host, but a failed path to a SAN is not. */
const Warnings = ({ pool }: { pool: Pool }): ReactNode =>
  warningsOf(pool).map(([warning, hosts]) => (
    <Notice key={warning} tone="warning">
      {!pool.spec.ceph && `${hosts.length > PROBLEMS_MAX ? count(hosts.length, "host") : hosts.join(", ")}: `}
      <Prose text={warning} about={{ kind: "Pool", name: pool.metadata.name }} />
    </Notice>
  ));

function Details({ pool }: { pool: Pool }): ReactNode {
  const { ceph, description, trust_locks, overcommit_percent, alarm_percent, verify } = pool.spec;
  const facts = {
    Location: locationOf(pool),
    "Ceph health": ceph && cephHealthOf(pool),
    Monitors: ceph?.monitors.join(", "),
    "Ceph users": ceph && `${ceph.auth.user} for agents, ${ceph.guest_auth.user} for QEMU`,
    Description: description,
    "File locks":
      typeOfPool(pool) === "directory" &&
      (trust_locks ? "Trusted for high availability" : "Not trusted, so HA VMs need hosts with a BMC"),
    "Provisioning limit": overcommit_percent && `${overcommit_percent}% of its size`,
    "Warns at": alarm_percent && `${alarm_percent}% used`,
    "Backup encryption": supports(pool, "backups") && (pool.spec.backup_key ? "On" : "Off"),
    Failovers: pool.spec.failover && "Allowed",
    "Backup verification": verify && timesText(verify),
    "Last verified": pool.status.verified && <DateTime at={pool.status.verified} />,
  };
  return (
    <Panel title="Details" actions={<ActionButton action={useCan()("update", "Pool") && editAction(pool)} />}>
      <Facts facts={facts} />
    </Panel>
  );
}
