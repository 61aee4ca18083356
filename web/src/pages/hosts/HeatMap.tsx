// All hosts at a glance, by zone and rack.

import { Server } from "lucide-react";
import { memo, useState, type KeyboardEvent, type MouseEvent, type ReactNode, type SyntheticEvent } from "react";
import { navigate } from "wouter/use-browser-location";
import { useLoads } from "../../api/load";
import type { Load } from "../../api/types";
import { count, percent } from "../../format";
import { Segments } from "../../ui/Page";
import { Empty, Loaded } from "../../ui/states";
import { useParam } from "../../url";
import { stateOfHost, useHostSummaries, type HostSummary } from "./summaries";

/** The most that the API returns. */
const LOADS_MAX = 4_096;
const SHADES = 5;
/** Up to this many hosts, each has room for its name. */
const NAMED_MAX = 48;

const METRICS: Record<string, { label: string; share: (host: HostSummary["status"], load?: Load) => number }> = {
  cpu: {
    label: "CPU load",
    share: ({ capabilities }, load) => percent(load?.cpu_milli ?? 0, capabilities.cpus * 1000),
  },
  memory: {
    label: "Memory used",
    share: ({ capabilities }, load) => percent(load?.mem_mib ?? 0, capabilities.mem_mib),
  },
  reserved: {
    label: "Memory reserved",
    share: ({ capabilities, reserved }) => percent(reserved.mem_mib, capabilities.mem_mib),
  },
};

/** Groups in the order of their names, with numbers as numbers. */
function grouped(hosts: HostSummary[], field: "zone" | "rack"): [string, HostSummary[]][] {
  const groups = new Map<string, HostSummary[]>();
  for (const host of hosts) {
    const key = host.spec?.[field] ?? "";
    groups
      .set(key, groups.get(key) ?? [])
      .get(key)
      ?.push(host);
  }
  return [...groups].sort(([a], [b]) => a.localeCompare(b, "en", { numeric: true }));
}

interface CellProps {
  name: string;
  state: string;
  share: number;
  vms: number;
  isNamed: boolean;
  isFirst: boolean;
}

const Cell = memo(function Cell({ name, state, share, vms, isNamed, isFirst }: CellProps): ReactNode {
  const look =
    state === "Down"
      ? "down"
      : `shade-${Math.min(SHADES - 1, Math.floor((share * SHADES) / 100))} ${state === "Cordoned" ? "cordoned" : ""}`;
  const figures =
    state === "Down" || state === "Standby"
      ? state.toLowerCase()
      : `${share}%, ${count(vms, "VM")}${state === "Cordoned" ? ", cordoned" : ""}`;
  return (
    <a href={`/hosts/${name}`} className={`cell ${look}`} aria-label={`${name} ${figures}`} tabIndex={isFirst ? 0 : -1}>
      {isNamed && (
        <>
          <b>{name}</b> {figures}
        </>
      )}
    </a>
  );
});

/** The map is one stop for Tab. Arrows go through its hosts. */
function moveFocus(event: KeyboardEvent<HTMLElement>): void {
  const step = { ArrowRight: 1, ArrowDown: 10, ArrowLeft: -1, ArrowUp: -10 }[event.key];
  if (!step) return;
  event.preventDefault();
  const cells = [...event.currentTarget.querySelectorAll("a")];
  cells[cells.findIndex((cell) => cell === document.activeElement) + step]?.focus();
}

const cellOf = ({ target }: SyntheticEvent): HTMLAnchorElement | null => (target as HTMLElement).closest("a");

function follow(event: MouseEvent): void {
  const cell = cellOf(event);
  if (!cell || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  navigate(cell.pathname);
}

const Zones = memo(function Zones({ hosts, metric }: { hosts: HostSummary[]; metric: string }): ReactNode {
  const loads = useLoads("hosts", { limit: LOADS_MAX })?.byName;
  const cell = (host: HostSummary, isFirst: boolean, { name } = host.metadata): ReactNode => {
    const share = METRICS[metric]?.share(host.status, loads?.get(name)?.load) ?? 0;
    return (
      <Cell
        key={name}
        {...{ name, share, isFirst }}
        state={stateOfHost(host)}
        vms={host.status.reserved.vms}
        isNamed={hosts.length <= NAMED_MAX}
      />
    );
  };
  return grouped(hosts, "zone").map(([zone, inZone], zoneIndex) => (
    <section key={zone}>
      <h2>
        {zone ? `Zone ${zone}` : "No zone"} <small>{count(inZone.length, "host")}</small>
      </h2>
      <div className="racks">
        {grouped(inZone, "rack").map(([rack, inRack], rackIndex) => (
          <div key={rack} className={`rack ${hosts.length <= NAMED_MAX ? "named" : inRack.length > 50 ? "large" : ""}`}>
            <small>{rack || "No rack"}</small>
            <div>{inRack.map((host, index) => cell(host, zoneIndex + rackIndex + index === 0))}</div>
          </div>
        ))}
      </div>
    </section>
  ));
});

export function HeatMap(): ReactNode {
  const [metric, setMetric] = useParam("metric", "cpu");
  const [pointed, setPointed] = useState("");
  const point = (event: SyntheticEvent): void => setPointed(cellOf(event)?.ariaLabel ?? "");
  return (
    <div className="panel">
      <div className="toolbar sticky">
        <Segments
          label="Shaded by"
          options={Object.entries(METRICS).map(([id, { label }]) => [id, label] as const)}
          value={metric}
          onChange={setMetric}
        />
        <b className="wide-only">{pointed}</b>
        <div className="actions legend" aria-hidden>
          0%
          <span>
            {Array.from({ length: SHADES }, (_, shade) => (
              <i key={shade} className={`cell shade-${shade}`} />
            ))}
          </span>
          100%
          <i className="cell shade-0 cordoned" />
          Cordoned
          <i className="cell down" />
          Down
        </div>
      </div>
      <Loaded query={useHostSummaries()}>
        {(hosts) =>
          hosts.length === 0 ? (
            <Empty icon={Server} title="No hosts yet" />
          ) : (
            <div className="panel-body" onPointerOver={point} onFocus={point} onKeyDown={moveFocus} onClick={follow}>
              <Zones hosts={hosts} metric={metric} />
            </div>
          )
        }
      </Loaded>
    </div>
  );
}
