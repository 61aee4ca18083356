import type { ReactNode } from "react";
import { ANYWHERE, useCan } from "../api/account";
import { Page, Tabs } from "../ui/Page";
import { useRoute } from "../url";
import { FloatingAddresses } from "./networks/FloatingAddresses";
import { NetworkList } from "./networks/NetworkList";
import { SecurityGroups } from "./networks/SecurityGroups";

export default function Networks(): ReactNode {
  const can = useCan();
  return (
    <Page title="Networks">
      <Tabs
        base="/networking"
        current={useRoute().tab}
        tabs={[
          can("read", "Network", ANYWHERE) && { id: "networks", label: "Networks", content: <NetworkList /> },
          can("read", "SecurityGroup", ANYWHERE) && {
            id: "groups",
            label: "Security groups",
            content: <SecurityGroups />,
          },
          can("read", "FloatingAddress", ANYWHERE) && {
            id: "floating",
            label: "Floating addresses",
            content: <FloatingAddresses />,
          },
        ]}
      />
    </Page>
  );
}
