// What a source has, and whether it fits. Each reading logs in there, so it is repeated only on request or after a change of the source.

import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, result } from "../../api/client";
import type { Schema } from "../../api/types";
import { capitalized, count, mib } from "../../format";
import { Prose } from "../../remedies/Prose";
import { Button } from "../../ui/Button";
import { None, ObjectLink } from "../../ui/display";
import { Panel } from "../../ui/Page";
import { Loaded, Notice } from "../../ui/states";
import { Table } from "../../ui/Table";

/** More rows would slow the page down. Those with problems come first. */
const ROWS_MAX = 500;

export function Survey({ source }: { source: Schema["Source"] }): ReactNode {
  const { name, uid, generation } = source.metadata;
  const query = useQuery({
    queryKey: ["survey", uid, generation],
    queryFn: ({ signal }) =>
      result(api.GET("/v1/sources/{name}/survey", { params: { path: { name }, query: { plan: true } }, signal })),
    retry: false,
    staleTime: Infinity,
  });
  const again = (
    <Button disabled={query.isFetching} onClick={() => void query.refetch()}>
      Read again
    </Button>
  );
  return (
    <Loaded query={query}>
      {({ product, vms, plan }) => (
        <>
          {plan && <Plan plan={plan} />}
          <Panel title={`${count(vms.length, "VM")} on ${product}`} actions={again} isFlush>
            <Vms vms={vms} />
          </Panel>
          {vms.length > ROWS_MAX && (
            <Notice tone="info">
              The first {ROWS_MAX} are shown. <code>dunlin source vms {name}</code> lists all of them.
            </Notice>
          )}
        </>
      )}
    </Loaded>
  );
}

function Plan({ plan }: { plan: Schema["SourcePlan"] }): ReactNode {
  const spare = plan.has_spare ? "with a host to spare" : "but no host is left to spare";
  return (
    <>
      <Notice tone={plan.fits && plan.has_spare ? "info" : "warning"}>
        {plan.fits ? `All VMs fit, ${spare}.` : "Not all VMs can come."}
        {plan.staying.map(({ host, reason }) => (
          <div key={host}>
            Host {host} stays: {reason}.
          </div>
        ))}
      </Notice>
      {plan.waves.length > 0 && (
        <Panel title="Waves" isFlush>
          <Table
            label="Waves"
            rows={plan.waves.map((wave, index) => ({ ...wave, number: String(index + 1) }))}
            keyOf={({ number }) => number}
            columns={[
              { title: "Wave", cell: ({ number }) => <b>{number}</b> },
              { title: "VMs", cell: ({ vms }) => vms },
              { title: "Spare host", cell: ({ has_spare }) => (has_spare ? "Yes" : "No") },
              { title: "Hosts that become empty", look: "text", cell: ({ hosts }) => hosts.join(", ") },
            ]}
          />
        </Panel>
      )}
      {plan.pools.length > 0 && (
        <Panel title="Storage" isFlush>
          <Table
            label="Storage"
            rows={plan.pools}
            keyOf={({ pool }) => pool}
            columns={[
              { title: "Pool", cell: ({ pool }) => <ObjectLink kind="Pool" name={pool} /> },
              { title: "Needed", cell: ({ need_mib }) => mib(need_mib) },
              { title: "Left", cell: ({ left_mib }) => mib(left_mib) },
              { title: "Fits", look: "text", cell: ({ need_mib, left_mib }) => (need_mib <= left_mib ? "Yes" : "No") },
            ]}
          />
        </Panel>
      )}
    </>
  );
}

function Findings({ problems, remarks }: Schema["SourceVm"]): ReactNode {
  if (problems.length + remarks.length === 0) return <None />;
  return (
    <>
      {problems.map((text, index) => (
        <div key={index} className="bad">
          <Prose text={capitalized(text)} />
        </div>
      ))}
      {remarks.length > 0 && (
        <details>
          <summary>{count(remarks.length, "remark")}</summary>
          {remarks.map(({ loss, subject, message }, index) => (
            <div key={index}>
              {loss === "change" ? "Changed" : "Left out"}: {subject}: <Prose text={message.replace(/; --.*/, "")} />
            </div>
          ))}
        </details>
      )}
    </>
  );
}

function Vms({ vms }: { vms: Schema["SourceVm"][] }): ReactNode {
  return (
    <Table
      label="VMs"
      rows={vms.toSorted((one, other) => other.problems.length - one.problems.length).slice(0, ROWS_MAX)}
      keyOf={({ id }) => id}
      columns={[
        { title: "VM", cell: ({ path }) => <b>{path}</b> },
        { title: "Host", look: "minor", cell: ({ host }) => host || <None /> },
        { title: "Power", cell: ({ power }) => capitalized(power) },
        { title: "vCPUs", look: "minor", cell: ({ cpus }) => cpus },
        { title: "Memory", cell: ({ mem_mib }) => mib(mem_mib) },
        { title: "Disks", cell: ({ disk_mib }) => mib(disk_mib) },
        { title: "Name here", look: "minor", cell: ({ name }) => name ?? <None /> },
        { title: "Problems and remarks", look: "text", cell: (vm) => <Findings {...vm} /> },
      ]}
    />
  );
}
