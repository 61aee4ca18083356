// What needs attention, then capacity, load and activity. Members see the same of their projects.

import { Plus } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { ANYWHERE, currentProject, useCan } from "../api/account";
import { useList } from "../api/objects";
import { useStore } from "../store";
import { Page } from "../ui/Page";
import { Loaded } from "../ui/states";
import { Attention } from "./overview/Attention";
import { Capacity, Quotas } from "./overview/Capacity";
import { FirstSteps } from "./overview/FirstSteps";
import { BusiestVms, RecentEvents } from "./overview/Recent";

export default function Overview(): ReactNode {
  const [can, project] = [useCan(), useStore(currentProject)];
  const seesVms = can("read", "Vm", ANYWHERE);
  const troubled = useList("Vm", { project, phase: "Failed,Pending", limit: 5, totals: true }, seesVms);
  const phases = troubled.data?.phases ?? {};
  const isEmpty = !!troubled.data && Object.values(phases).every((count) => count === 0);
  const create = can("create", "Vm", ANYWHERE) && !isEmpty && (
    <Link className="button accent" href="/create">
      <Plus />
      Create VM
    </Link>
  );
  if (!seesVms)
    return (
      <Page title="Overview">
        <p className="muted">You do not have access to any VMs yet. Ask an admin for a role.</p>
      </Page>
    );
  return (
    <Page title="Overview" actions={create}>
      <Loaded query={troubled}>
        {(vms) => (
          <>
            {isEmpty && <FirstSteps />}
            <Attention vms={vms} />
            {can("read", "Host") && !project ? (
              <Capacity phases={phases} />
            ) : (
              <Quotas project={project} phases={phases} />
            )}
            <div className="columns">
              <BusiestVms />
              {can("read", "Event", ANYWHERE) && <RecentEvents project={project} />}
            </div>
          </>
        )}
      </Loaded>
    </Page>
  );
}
