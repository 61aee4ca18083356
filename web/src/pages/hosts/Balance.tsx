// The balancer's plan: the load of the hosts before and after it, and its moves.

import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { useCan } from "../../api/account";
import { api, result } from "../../api/client";
import type { Schema } from "../../api/types";
import { count, percent } from "../../format";
import { Prose } from "../../remedies/Prose";
import { Button } from "../../ui/Button";
import { ObjectLink, Usage } from "../../ui/display";
import { Panel } from "../../ui/Page";
import { Loaded } from "../../ui/states";
import { Table } from "../../ui/Table";
import { perform } from "../../ui/Toasts";
import { Moves } from "./Drain";

/** Planning takes the leader's time, and loads change slowly. */
const PLAN_INTERVAL_MS = 30_000;
/** Hosts in the table. The picture has all. */
const HOSTS_MAX = 20;

type HostLoad = Schema["HostLoad"];

const before = (host: HostLoad): number => percent(host.asked_milli, host.cpu_milli);
const after = (host: HostLoad): number => percent(host.asked_after_milli, host.cpu_milli);

/** One bar for each host, the busiest first. A balanced cluster is flat. */
function Skyline({ title, shares, top }: { title: string; shares: number[]; top: number }): ReactNode {
  const sorted = shares.toSorted((a, b) => b - a);
  const [width, summary] = [sorted.length > 100 ? 1 : 0.85, `${sorted.at(-1) ?? 0}% to ${sorted[0] ?? 0}%`];
  return (
    <figure className="skyline">
      <figcaption>
        <b>{title}</b> <span className="muted">CPU demand from {summary}</span>
      </figcaption>
      <svg viewBox={`0 0 ${sorted.length} ${top}`} preserveAspectRatio="none" aria-hidden>
        {sorted.map((share, index) => (
          <rect
            key={index}
            x={index + (1 - width) / 2}
            y={top - share}
            width={width}
            height={share}
            className={share > 100 ? "bad" : "info"}
          />
        ))}
        <line x2={sorted.length} y1={top - 100} y2={top - 100} />
      </svg>
    </figure>
  );
}

function Plan({ plan: { verdict, mode, moves, hosts } }: { plan: Schema["BalancePlan"] }): ReactNode {
  const top = Math.max(105, ...hosts.map(before));
  const changed = hosts.filter((host) => before(host) !== after(host)).sort((a, b) => before(b) - before(a));
  const apply = (): void => perform(result(api.POST("/v1/plans/balance/apply", { body: {} })), "Balancing the load");
  const action = useCan()("operate", "Vm") && moves.length > 0 && (
    <Button onClick={apply}>Apply {count(moves.length, "move")}</Button>
  );
  return (
    <>
      <Panel title="Plan" actions={action}>
        <p>
          <Prose text={verdict} />.{" "}
          <span className="muted">
            The balancer is set to <Link href="/settings">{mode}</Link>.
          </span>
        </p>
        <div className="columns">
          <Skyline title="Now" shares={hosts.map(before)} top={top} />
          <Skyline title="After the plan" shares={hosts.map(after)} top={top} />
        </div>
      </Panel>
      {moves.length > 0 && (
        <div className="columns top">
          <Panel title="Hosts that change most" isFlush>
            <Table
              label="Hosts"
              rows={changed.slice(0, HOSTS_MAX)}
              keyOf={({ host }) => host}
              columns={[
                {
                  title: "Host",
                  cell: ({ host }) => (
                    <b>
                      <ObjectLink kind="Host" name={host} />
                    </b>
                  ),
                },
                { title: "Now", cell: (host) => <Usage value={before(host)} max={100} /> },
                { title: "After", cell: (host) => <Usage value={after(host)} max={100} /> },
              ]}
            />
          </Panel>
          <Panel title="Moves" isFlush>
            <Moves moves={moves} />
          </Panel>
        </div>
      )}
    </>
  );
}

export function Balance(): ReactNode {
  const query = useQuery({
    queryKey: ["balance"],
    queryFn: () => result(api.GET("/v1/plans/balance")),
    meta: { kinds: ["Migration"], costly: true },
    refetchInterval: PLAN_INTERVAL_MS,
  });
  return <Loaded query={query}>{(plan) => <Plan plan={plan} />}</Loaded>;
}
