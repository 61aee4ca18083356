// Which VMs come back if their host fails, and why the others do not.

import { useQuery } from "@tanstack/react-query";
import { HeartPulse } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../api/account";
import { api, result } from "../api/client";
import { useObject } from "../api/objects";
import type { Schema } from "../api/types";
import { count, number } from "../format";
import { Prose } from "../remedies/Prose";
import { ActionButton } from "../ui/actions";
import { DateTime, Meter, None, ObjectLink, Status } from "../ui/display";
import { PAGE_SIZE, Pager, SearchBox, useOffset } from "../ui/ObjectList";
import { Page } from "../ui/Page";
import { Empty, Loaded, Notice } from "../ui/states";
import { Table, type Columns } from "../ui/Table";
import { useParam } from "../url";
import { haActions } from "./availability/actions";
import { isSuspended, protectionOf, ranked } from "./availability/forecast";

/** The end of a suspension changes no object. */
const FORECAST_INTERVAL_MS = 30_000;

type Forecast = Schema["HaForecast"];

const COLUMNS: Columns<Schema["VmForecast"]> = [
  { title: "VM", cell: ({ vm }) => <ObjectLink kind="Vm" name={vm} /> },
  { title: "State", cell: (vm) => <Status state={protectionOf(vm)} /> },
  { title: "Host", cell: ({ host }) => <ObjectLink kind="Host" name={host} /> },
  { title: "Priority", cell: ({ priority }) => priority ?? <None /> },
  { title: "Back within", cell: ({ bound_s }) => (bound_s ? `${bound_s} s` : <None />) },
  { title: "Details", look: "text", cell: ({ vm, why }) => <Prose text={why} about={{ kind: "Vm", name: vm }} /> },
];

function Figures({
  forecast: { vms, lease_s },
  spareHosts = 0,
}: {
  forecast: Forecast;
  spareHosts?: number;
}): ReactNode {
  const wanted = vms.filter((vm) => protectionOf(vm) !== "HA off");
  const bounds = wanted.flatMap(({ bound_s }) => bound_s ?? []);
  return (
    <div className="meters tiles">
      <Meter
        label="Protected"
        figure={number(bounds.length)}
        detail={`of ${count(wanted.length, "HA VM")}`}
        value={bounds.length}
        max={wanted.length}
        isProgress
      />
      <Meter
        label="Longest failover"
        figure={bounds.length > 0 ? `${Math.max(...bounds)} s` : "–"}
        detail={`with a lease of ${lease_s} s`}
        value={0}
        max={0}
      />
      <Meter
        label="Spare hosts"
        figure={number(spareHosts)}
        detail="capacity kept free for failover"
        value={0}
        max={0}
      />
    </div>
  );
}

function Vms({ vms, more }: Forecast): ReactNode {
  const [[search], offset] = [useParam("search"), useOffset()];
  const rows = ranked(vms, search);
  return (
    <div className="panel">
      <div className="toolbar">
        <SearchBox label="Search by VM or host" />
        {more > 0 && <small>The forecast leaves out {count(more, "VM")}.</small>}
      </div>
      {rows.length === 0 ? (
        <Empty icon={HeartPulse} title={search ? "No VMs match" : "No VMs are running"} />
      ) : (
        <Table
          label="Forecast"
          view={`${search} ${offset}`}
          rows={rows.slice(offset, offset + PAGE_SIZE)}
          keyOf={({ vm }) => vm}
          columns={COLUMNS}
        />
      )}
      <Pager offset={offset} total={rows.length} />
    </div>
  );
}

export default function Availability(): ReactNode {
  const query = useQuery({
    queryKey: ["forecast"],
    queryFn: () => result(api.GET("/v1/ha/forecast")),
    meta: { kinds: ["Vm", "Host", "Pool", "Cluster"], costly: true },
    refetchInterval: FORECAST_INTERVAL_MS,
  });
  const cluster = useObject("Cluster", "").data;
  const until = cluster && isSuspended(cluster.spec, query.dataUpdatedAt) && cluster.spec.ha?.suspended_until;
  const actions = useCan()("update", "Cluster") && cluster ? haActions(cluster) : [];
  return (
    <Page
      title="High availability"
      badge={query.data && <Status state={until ? "Suspended" : "Active"} />}
      actions={actions.map((action) => (
        <ActionButton key={action.label} action={action} />
      ))}
    >
      <Loaded query={query}>
        {(forecast) => (
          <>
            {until && (
              <Notice tone="warning">
                Failed hosts are not fenced until <DateTime at={until} />.
              </Notice>
            )}
            {forecast.notes.length > 0 && (
              <Notice tone="info">
                {forecast.notes.map((note) => (
                  <p key={note}>
                    <Prose text={note} />
                  </p>
                ))}
              </Notice>
            )}
            <Figures forecast={forecast} spareHosts={cluster?.spec.spare_hosts} />
            <Vms {...forecast} />
          </>
        )}
      </Loaded>
    </Page>
  );
}
