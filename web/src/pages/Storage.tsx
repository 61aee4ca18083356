import type { ReactNode } from "react";
import { ANYWHERE, useCan } from "../api/account";
import { Page, Tabs } from "../ui/Page";
import { useRoute } from "../url";
import { Backups } from "./storage/Backups";
import { Pools } from "./storage/Pools";
import { AllSchedules } from "./storage/Schedules";
import { Volumes } from "./storage/Volumes";

export default function Storage(): ReactNode {
  const can = useCan();
  return (
    <Page title="Storage">
      <Tabs
        base="/storage"
        current={useRoute().tab}
        tabs={[
          can("read", "Pool", ANYWHERE) && { id: "pools", label: "Pools", content: <Pools /> },
          { id: "volumes", label: "Volumes", content: <Volumes /> },
          { id: "backups", label: "Backups", content: <Backups /> },
          can("read", "Pool") && { id: "schedules", label: "Backup schedules", content: <AllSchedules /> },
        ]}
      />
    </Page>
  );
}
