import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { useCan } from "../api/account";
import { api, result } from "../api/client";
import { useObject } from "../api/objects";
import type { Schema } from "../api/types";
import { capitalized } from "../format";
import { DialogButton } from "../ui/DialogButton";
import { Status } from "../ui/display";
import { FormDialog } from "../ui/Form";
import { Page, Panel, Tabs } from "../ui/Page";
import { Loaded } from "../ui/states";
import { Table } from "../ui/Table";
import { yamlTab } from "../ui/yamlTab";
import { useRoute } from "../url";
import { Findings, useDiagnosis } from "./overview/Attention";
import { AddressRanges } from "./settings/AddressRanges";
import { General } from "./settings/General";
import { Isolation } from "./settings/Isolation";
import { Logins } from "./settings/Logins";
import { Notifiers } from "./settings/Notifiers";
import { Policies } from "./settings/Policies";

/** That a follower is gone changes no object. */
const CONTROLLERS_INTERVAL_MS = 10_000;

export default function Settings(): ReactNode {
  const [can, { tab }] = [useCan(), useRoute()];
  return (
    <Page title="Settings">
      <Loaded query={useObject("Cluster", "")}>
        {(cluster) => (
          <Tabs
            base="/settings"
            current={tab}
            tabs={[
              {
                id: "cluster",
                label: "Cluster",
                content: (
                  <div className="columns top">
                    <div className="stack">
                      <General cluster={cluster} />
                      <Policies cluster={cluster} />
                    </div>
                    <div className="stack">
                      <Controllers />
                      <Logins cluster={cluster} />
                      <Isolation cluster={cluster} />
                      <AddressRanges cluster={cluster} />
                    </div>
                  </div>
                ),
              },
              { id: "health", label: "Health", content: <Health /> },
              can("read", "Notifier") && { id: "notifications", label: "Notifications", content: <Notifiers /> },
              yamlTab(cluster, can("update", "Cluster")),
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}

function Controllers(): ReactNode {
  const query = useQuery({
    queryKey: ["controllers"],
    queryFn: () => result(api.GET("/v1/controllers")),
    meta: { kinds: ["Cluster"] },
    refetchInterval: CONTROLLERS_INTERVAL_MS,
  });
  return (
    <Panel title="Controllers" isFlush>
      <Loaded query={query}>
        {({ controllers, leader }) => (
          <Table
            label="Controllers"
            rows={controllers}
            keyOf={({ id }) => String(id)}
            columns={[
              { title: "Controller", cell: ({ id }) => <b>{id}</b> },
              { title: "State", cell: ({ answers }) => <Status state={answers ? "Up" : "Down"} /> },
              { title: "Role", cell: ({ id, votes }) => (id === leader ? "leader" : votes ? "follower" : "learner") },
              {
                title: "Address",
                cell: ({ api_endpoint }) => <span className="address">{api_endpoint.replace("https://", "")}</span>,
              },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

/** An acknowledged warning is a fine finding that has kept its id. */
function Acknowledge({ id = "", grade }: Schema["Finding"]): ReactNode {
  const undo = grade === "fine";
  const send = async (): Promise<string> =>
    capitalized((await result(api.POST("/v1/doctor/acknowledge", { body: { id, undo } }))).steps.join("; "));
  const dialog = (
    <FormDialog
      shape="box"
      title={undo ? "Report this warning again?" : "Acknowledge this warning?"}
      submit="Confirm"
      onSubmit={send}
    >
      <p>An acknowledged warning counts as fine for everybody, until its cause changes.</p>
    </FormDialog>
  );
  return <DialogButton dialog={dialog}>{undo ? "Report again" : "Acknowledge"}</DialogButton>;
}

function Health(): ReactNode {
  const mayAcknowledge = useCan()("operate", "Cluster");
  return (
    <Panel title="Checks" isFlush>
      <Loaded query={useDiagnosis()}>
        {({ findings }) => (
          <ul className="rows">
            <Findings findings={findings} extra={(one) => mayAcknowledge && one.id && <Acknowledge {...one} />} />
          </ul>
        )}
      </Loaded>
    </Panel>
  );
}
