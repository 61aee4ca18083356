// Which highly available VMs come back if their host fails, and why the others do not.

import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { api, result } from "../../api/client";
import { saveEdit } from "../../api/edit";
import { useObject } from "../../api/objects";
import type { Schema } from "../../api/types";
import { count } from "../../format";
import { Prose } from "../../remedies/Prose";
import { Button } from "../../ui/Button";
import { confirm } from "../../ui/confirm";
import { None, ObjectLink, Status } from "../../ui/display";
import { Panel } from "../../ui/Page";
import { Loaded, Notice } from "../../ui/states";
import { Table } from "../../ui/Table";
import { perform } from "../../ui/Toasts";

/** Rows of the table. Unprotected VMs come first. */
const VMS_MAX = 200;
/** How long a suspension lasts: enough for work on a switch. `dunlin ha suspend` takes other times. */
const SUSPENSION_HOURS = 2;
/** The end of a suspension changes no object. */
const FORECAST_INTERVAL_MS = 30_000;

function Suspension({ cluster, nowMs }: { cluster: Schema["Cluster"]; nowMs: number }): ReactNode {
  const until = cluster.spec.ha?.suspended_until;
  const change = (to?: string): Promise<void> =>
    saveEdit(cluster, { spec: { ha: { suspended_until: until } } }, { spec: { ha: { suspended_until: to } } });
  if (until && Date.parse(until) > nowMs)
    return <Button onClick={() => perform(change(), "Failed hosts are fenced again")}>Resume</Button>;
  const suspend = (): void =>
    confirm({
      title: "Suspend high availability?",
      submit: "Suspend",
      consequence: `For ${SUSPENSION_HOURS} hours no host is fenced, and the VMs of a failed one stay down.`,
      run: () => change(new Date(Date.now() + SUSPENSION_HOURS * 3_600_000).toISOString()),
    });
  return <Button onClick={suspend}>Suspend</Button>;
}

function Forecasts({ forecast }: { forecast: Schema["HaForecast"] }): ReactNode {
  const vms = forecast.vms.filter(({ priority }) => typeof priority === "number");
  const [fine, exposed] = [vms.filter((vm) => vm.bound_s), vms.filter((vm) => !vm.bound_s)];
  return (
    <>
      <Notice tone={exposed.length > 0 ? "warning" : "info"}>
        <Prose
          text={[`Protected: ${fine.length} of ${count(vms.length, "highly available VM")}`, ...forecast.notes].join(
            "; ",
          )}
        />
      </Notice>
      <Table
        label="Highly available VMs"
        rows={[...exposed, ...fine].slice(0, VMS_MAX)}
        keyOf={({ vm }) => vm}
        columns={[
          { title: "VM", cell: ({ vm }) => <ObjectLink kind="Vm" name={vm} /> },
          { title: "State", cell: ({ bound_s }) => <Status state={bound_s ? "Fine" : "Warning"} /> },
          { title: "Host", cell: ({ host }) => <ObjectLink kind="Host" name={host} /> },
          { title: "Priority", cell: ({ priority }) => priority },
          { title: "Back within", cell: ({ bound_s }) => (bound_s ? `${bound_s} s` : <None />) },
          { title: "Why", cell: ({ why }) => <Prose text={why} /> },
        ]}
      />
    </>
  );
}

export function Protection(): ReactNode {
  const query = useQuery({
    queryKey: ["forecast"],
    queryFn: () => result(api.GET("/v1/ha/forecast")),
    meta: { kinds: ["Vm", "Host", "Pool", "Cluster"], costly: true },
    refetchInterval: FORECAST_INTERVAL_MS,
  });
  const { data: cluster } = useObject("Cluster", "");
  const suspension = useCan()("update", "Cluster") && cluster && (
    <Suspension cluster={cluster} nowMs={query.dataUpdatedAt} />
  );
  return (
    <Panel title="High availability" actions={suspension} isFlush>
      <Loaded query={query}>{(forecast) => <Forecasts forecast={forecast} />}</Loaded>
    </Panel>
  );
}
