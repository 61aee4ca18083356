import type { ReactNode } from "react";
import { useCan } from "../api/account";
import { useObject } from "../api/objects";
import { ActionButton } from "../ui/actions";
import { Facts, Labels, ObjectLink, Tags } from "../ui/display";
import { Menu } from "../ui/Menu";
import { Page, Panel, Tabs } from "../ui/Page";
import { Loaded, Notice } from "../ui/states";
import { yamlTab } from "../ui/yamlTab";
import { useRoute } from "../url";
import { Events } from "./activity/Events";
import { TaskNotices } from "./activity/Tasks";
import { planActions, taskActions } from "./recovery/actions";
import { LastReport } from "./recovery/Report";
import { drillText, missedText, type RecoveryPlan } from "./recovery/text";

/** The other VMs that miss the target are only counted. */
const MISSED_MAX = 20;

export default function RecoveryPlanPage(): ReactNode {
  const { name, tab } = useRoute();
  const [can, query] = [useCan(), useObject("RecoveryPlan", name)];
  const actions = query.data && (
    <>
      {taskActions(query.data, can).map((action) => action && <ActionButton key={action.label} action={action} />)}
      <Menu label="More actions" actions={planActions(query.data, can)}>
        More
      </Menu>
    </>
  );
  return (
    <Page title={name} actions={actions}>
      <Loaded query={query}>
        {(plan) => (
          <Tabs
            base={`/recovery/${name}`}
            current={tab}
            tabs={[
              { id: "summary", label: "Summary", content: <Summary plan={plan} /> },
              can("read", "Event") && { id: "events", label: "Events", content: <Events about={plan.metadata.uid} /> },
              yamlTab(plan, can("update", "RecoveryPlan")),
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}

function Summary({ plan }: { plan: RecoveryPlan }): ReactNode {
  const [{ pool, vms, rpo_min, networks, pools, bandwidth_mib_s }, { missed = [] }] = [plan.spec, plan.status];
  const facts = {
    "Pool with the backups": <ObjectLink kind="Pool" name={pool} />,
    VMs: vms || "All that are backed up to the pool",
    "Tolerated loss": `${rpo_min} min`,
    "Network map": <Labels labels={networks} />,
    "Pool map": <Labels labels={pools} />,
    "Bandwidth limit": bandwidth_mib_s ? `${bandwidth_mib_s} MiB/s` : "Unlimited",
    "Last drill": drillText(plan),
  };
  return (
    <>
      {missed.length > 0 && (
        <Notice tone="warning">
          {missedText(plan)} would lose more than {rpo_min} min: <Tags items={missed.slice(0, MISSED_MAX)} />
        </Notice>
      )}
      <TaskNotices about={plan} />
      <LastReport about={plan} />
      <Panel title="Details">
        <Facts facts={facts} />
      </Panel>
    </>
  );
}
