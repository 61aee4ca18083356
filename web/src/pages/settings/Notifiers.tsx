import { Bell, Pencil } from "lucide-react";
import { type ReactNode } from "react";
import { useCan } from "../../api/account";
import type { Schema } from "../../api/types";
import { dialogAction } from "../../ui/actions";
import { AddButton } from "../../ui/AddButton";
import { deletion } from "../../ui/confirm";
import { None, Status, Time } from "../../ui/display";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import { deliveryText } from "./notifier";
import { EditNotifier, NewNotifier } from "./notifierForms";

export function Notifiers(): ReactNode {
  const can = useCan();
  const tools = can("create", "Notifier") && <AddButton dialog={<NewNotifier />}>Add notifier</AddButton>;
  return (
    <ObjectList
      noun="notifiers"
      listing={useListing("Notifier")}
      tools={tools}
      empty={
        <Empty icon={Bell} title="Nobody is notified" action={tools}>
          A notifier sends events, such as a failed backup, by mail, to a chat or to a webhook.
        </Empty>
      }
      columns={[
        NAME,
        { title: "State", cell: ({ status }) => <Status state={status.problem ? "Failed" : "Active"} /> },
        { title: "Sends", cell: ({ spec }) => deliveryText(spec) },
        { title: "Last sent", cell: ({ status }) => <Time at={status.delivered} /> },
        { title: "Problem", look: "text", cell: ({ status }) => status.problem || <None /> },
        menuColumn((notifier: Schema["Notifier"]) => [
          can("update", "Notifier") && dialogAction("Edit", Pencil, <EditNotifier notifier={notifier} />),
          can("delete", "Notifier") && deletion(notifier, "It sends no more events, and its settings are lost."),
        ]),
      ]}
    />
  );
}
