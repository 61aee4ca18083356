import { LifeBuoy } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../api/account";
import { AddButton } from "../ui/AddButton";
import { ObjectLink } from "../ui/display";
import { menuColumn, ObjectList, useListing } from "../ui/ObjectList";
import { Page } from "../ui/Page";
import { Empty } from "../ui/states";
import { planActions, taskActions } from "./recovery/actions";
import { AddPlan } from "./recovery/planForms";
import { drillText, missedText, type RecoveryPlan } from "./recovery/text";

export default function RecoveryPlans(): ReactNode {
  const can = useCan();
  const add = can("create", "RecoveryPlan") && <AddButton dialog={<AddPlan />}>Add plan</AddButton>;
  return (
    <Page title="Recovery plans">
      <ObjectList
        noun="plans"
        listing={useListing("RecoveryPlan")}
        tools={add}
        empty={
          <Empty icon={LifeBuoy} title="No recovery plans" action={add}>
            A plan makes this cluster the second site of another: it can start that cluster's VMs from their backups.
          </Empty>
        }
        columns={[
          {
            title: "Name",
            sort: "name",
            cell: ({ metadata }) => (
              <b>
                <ObjectLink kind="RecoveryPlan" name={metadata.name} />
              </b>
            ),
          },
          { title: "Pool", cell: ({ spec }) => <ObjectLink kind="Pool" name={spec.pool} /> },
          { title: "VMs", look: "text", cell: ({ spec }) => spec.vms || "All" },
          { title: "Tolerated loss", cell: ({ spec }) => `${spec.rpo_min} min` },
          { title: "Missed by", cell: missedText },
          { title: "Last drill", cell: drillText },
          menuColumn((plan: RecoveryPlan) => [...taskActions(plan, can), ...planActions(plan, can)]),
        ]}
      />
    </Page>
  );
}
