// The busiest VMs and the latest events.

import { Activity, Gauge } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { useLoads } from "../../api/load";
import { useList } from "../../api/objects";
import { mib, number } from "../../format";
import { ObjectLink, Status, Time, Usage } from "../../ui/display";
import { Panel } from "../../ui/Page";
import { Empty, Loaded, Skeleton } from "../../ui/states";
import { EventSentence } from "../activity/EventSentence";
import { plainText, sentenceOf } from "../activity/eventText";

const ROWS = 8;

export function BusiestVms(): ReactNode {
  const items = useLoads("vms", { by: "cpu", limit: ROWS })?.items;
  const most = Math.max(1000, items?.[0]?.load.cpu_milli ?? 0);
  return (
    <Panel title="Busiest VMs" actions={<Link href="/vms">All VMs</Link>} isFlush>
      {!items && <Skeleton />}
      {items?.length === 0 && <Empty icon={Gauge} title="No load data yet" />}
      <ul className="rows">
        {items?.map(({ name, load }) => (
          <li key={name}>
            <span className="grow">
              <ObjectLink kind="Vm" name={name} />
            </span>
            <Usage value={load.cpu_milli} max={most} text={`${number(load.cpu_milli / 1000)} CPU`} isProgress />
            <span className="figure muted">{mib(load.mem_mib)}</span>
          </li>
        ))}
      </ul>
    </Panel>
  );
}

export function RecentEvents({ project }: { project: string }): ReactNode {
  return (
    <Panel title="Recent events" actions={<Link href="/activity/events">All events</Link>} isFlush>
      <Loaded query={useList("Event", { project, sort: "-name", limit: ROWS })}>
        {({ items }) =>
          items.length === 0 ? (
            <Empty icon={Activity} title="No recent events" />
          ) : (
            <ul className="rows">
              {items.map(({ metadata, spec }) => (
                <li key={metadata.uid}>
                  {spec.level === "warning" && <Status state="Warning" isIconOnly />}
                  <span className="grow" title={plainText(sentenceOf(spec))}>
                    <EventSentence event={spec} />
                  </span>
                  <span className="muted">
                    <Time at={metadata.created} />
                  </span>
                </li>
              ))}
            </ul>
          )
        }
      </Loaded>
    </Panel>
  );
}
