// Starts a self-test, and shows the steps of the last one.

import { Stethoscope } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { startTask, useList } from "../../api/objects";
import type { Schema } from "../../api/types";
import { capitalized } from "../../format";
import { Prose } from "../../remedies/Prose";
import { Button } from "../../ui/Button";
import { openDialog } from "../../ui/Dialog";
import { DateTime, None, ObjectLink, Status } from "../../ui/display";
import { FormDialog, Input } from "../../ui/Form";
import { Empty, Loaded } from "../../ui/states";
import { Table } from "../../ui/Table";
import type { Values } from "../../ui/values";
import { Notices } from "../activity/Tasks";

/** Tasks of the cluster among which the last self-test is searched. */
const RECENT = 20;

type Step = Schema["SelftestStep"];

const ORDER: Step["outcome"][] = ["failed", "warning", "passed", "skipped"];
const CHECKS: Partial<Record<Step["check"], string>> = { uefi: "UEFI", tpm: "TPM", migration: "Migration to" };

const titleOf = ({ check, subject }: Step): string => `${CHECKS[check] ?? capitalized(check)} ${subject ?? ""}`;

function StartSelftest(): ReactNode {
  const start = async (values: Values): Promise<string> => {
    await startTask("Cluster", "", {
      selftest: { selector: values.optional("selector"), drill: values.optional("drill") },
    });
    return "Started the self-test";
  };
  return (
    <FormDialog title="Run a self-test" submit="Start" onSubmit={start}>
      <p>Small guests try each host, storage pool and network. Other VMs are not disturbed.</p>
      <Input name="selector" label="Hosts with these labels" placeholder="rack=r1" hint="Empty: all hosts." />
      <Input
        name="drill"
        label="Host for a drill of high availability"
        hint="It must have no VMs, and is cut off for a minute. Empty: no drill."
      />
    </FormDialog>
  );
}

function Steps({ steps }: { steps: Step[] }): ReactNode {
  return (
    <Table
      label="Steps"
      rows={ORDER.flatMap((outcome) => steps.filter((step) => step.outcome === outcome))}
      keyOf={({ host, driver, check, subject }) => [host, driver, check, subject].join()}
      columns={[
        { title: "Result", cell: ({ outcome }) => <Status state={capitalized(outcome)} /> },
        { title: "Host", cell: ({ host }) => <ObjectLink kind="Host" name={host} /> },
        { title: "Driver", cell: ({ driver }) => driver ?? <None /> },
        { title: "Step", cell: titleOf },
        {
          title: "Time",
          cell: (step) => (step.outcome === "skipped" ? <None /> : `${(step.took_ms / 1000).toFixed(1)} s`),
        },
        { title: "Details", look: "text", cell: ({ message }) => (message ? <Prose text={message} /> : <None />) },
        { title: "Remedy", look: "text", cell: ({ remedy }) => (remedy ? <Prose text={remedy} /> : <None />) },
      ]}
    />
  );
}

export function Selftest(): ReactNode {
  const query = useList("Task", { field_selector: "spec.kind=Cluster", sort: "-created", limit: RECENT });
  const run = useCan()("operate", "Host") && (
    <Button icon={Stethoscope} onClick={() => openDialog(<StartSelftest />)}>
      Run a self-test
    </Button>
  );
  return (
    <Loaded query={query}>
      {({ items }) => {
        const last = items.find(({ spec: { act } }) => typeof act !== "string" && "selftest" in act);
        if (!last) {
          return (
            <Empty icon={Stethoscope} title="No recent self-test" action={run}>
              A self-test proves hosts, storage and networks with small guests.
            </Empty>
          );
        }
        return (
          <>
            <Notices tasks={[last]} nowMs={query.dataUpdatedAt} />
            <div className="panel progress">
              <Status state={last.status.phase} />
              <DateTime at={last.metadata.created} />
              <span className="muted grow">{last.status.phase === "Succeeded" && last.status.message}</span>
              {run}
            </div>
            <div className="panel">
              <Steps steps={last.status.selftest?.steps ?? []} />
            </div>
          </>
        );
      }}
    </Loaded>
  );
}
