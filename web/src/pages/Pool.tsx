import type { ReactNode } from "react";
import { useCan } from "../api/account";
import { useObject } from "../api/objects";
import type { Pool } from "../api/types";
import { count, mib, number } from "../format";
import { Facts, Meter, ObjectLink, Status, Time } from "../ui/display";
import { LoadGraphs } from "../ui/LoadGraphs";
import { Menu } from "../ui/Menu";
import { Page, Panel, Tabs } from "../ui/Page";
import { Loaded, Notice } from "../ui/states";
import { yamlTab } from "../ui/yamlTab";
import { useRoute } from "../url";
import { Events } from "./activity/Events";
import { TaskNotices } from "./activity/Tasks";
import { actionsOf, locationOf, stateOfPool } from "./storage/Pools";
import { timesText } from "./storage/schedule";
import { Schedules, takesBackups } from "./storage/Schedules";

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
  const [hosts, { description, verify }] = [Object.entries(pool.status.hosts ?? {}), pool.spec];
  const troubled = hosts.filter(([, { problem }]) => problem);
  const verification = verify && (
    <>
      {timesText(verify)}; next <Time at={pool.status.next_verification} />
    </>
  );
  return (
    <>
      {troubled.slice(0, PROBLEMS_MAX).map(([host, { problem }]) => (
        <Notice key={host} tone="warning">
          <ObjectLink kind="Host" name={host} />: {problem}
        </Notice>
      ))}
      <TaskNotices about={pool} />
      <div className="meters tiles">
        <Meter label="Used" figure={mib(used_mib)} detail={`of ${mib(total_mib)}`} value={used_mib} max={total_mib} />
        <Meter
          label="Promised"
          figure={mib(promised_mib)}
          detail="if all disks were full"
          value={promised_mib}
          max={total_mib}
        />
        <Meter
          label="Hosts that have it"
          figure={number(hosts.length - troubled.length)}
          detail={`of ${count(hosts.length, "host")}`}
          value={hosts.length - troubled.length}
          max={hosts.length}
          isProgress
        />
      </div>
      {takesBackups(pool) && <Schedules pool={pool} />}
      <LoadGraphs of="pools" name={pool.metadata.name} />
      <Panel title="Details">
        <Facts facts={{ Location: locationOf(pool), Description: description, "Backups are verified": verification }} />
      </Panel>
    </>
  );
}
