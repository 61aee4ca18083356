import type { ReactNode } from "react";
import { ANYWHERE, useCan } from "../api/account";
import { Page, Tabs } from "../ui/Page";
import { useRoute } from "../url";
import { Audit } from "./activity/Audit";
import { Events } from "./activity/Events";
import { Migrations } from "./activity/Migrations";
import { Tasks } from "./activity/Tasks";

export default function Activity(): ReactNode {
  const can = useCan();
  return (
    <Page title="Activity">
      <Tabs
        base="/activity"
        current={useRoute().tab}
        tabs={[
          can("read", "Task", ANYWHERE) && { id: "tasks", label: "Tasks", content: <Tasks /> },
          can("read", "Migration", ANYWHERE) && { id: "migrations", label: "Migrations", content: <Migrations /> },
          { id: "events", label: "Events", content: <Events /> },
          can("audit", "Cluster") && { id: "audit", label: "Audit log", content: <Audit /> },
        ]}
      />
    </Page>
  );
}
