// Problems, each with its cause and remedy.

import { useQuery, type UseQueryResult } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { useCan } from "../../api/account";
import { api, messageOf, result } from "../../api/client";
import type { List, Schema } from "../../api/types";
import { capitalized, count } from "../../format";
import { subjectOf } from "../../remedies/parse";
import { Prose } from "../../remedies/Prose";
import { Status } from "../../ui/display";
import { Panel } from "../../ui/Page";
import { merged } from "./findings";

/** A diagnosis asks every controller, so it is polled slowly. */
const DOCTOR_INTERVAL_MS = 60_000;
/** The others are on the page about health. */
const FINDINGS_MAX = 6;

type Finding = Schema["Finding"];

export function useDiagnosis(enabled = true): UseQueryResult<Schema["Diagnosis"]> {
  const queryFn = (): Promise<Schema["Diagnosis"]> => result(api.GET("/v1/doctor"));
  return useQuery({
    queryKey: ["doctor"],
    queryFn,
    meta: { kinds: ["Cluster", "Host"], costly: true },
    refetchInterval: DOCTOR_INTERVAL_MS,
    enabled,
  });
}

function Problem({
  state,
  title,
  cause,
  children,
}: {
  state: string;
  title: ReactNode;
  cause: string;
  children: ReactNode;
}): ReactNode {
  return (
    <li className="problem">
      <Status state={state} isIconOnly />
      <div>
        <p>
          <b>{title}</b> <Prose text={cause} />
        </p>
        <p className="muted">{children}</p>
      </div>
    </li>
  );
}

export function Findings({
  findings,
  extra,
}: {
  findings: Finding[];
  extra?: (finding: Finding) => ReactNode;
}): ReactNode {
  const rank = ({ grade }: Finding): number => ["error", "warning", "fine"].indexOf(grade);
  return findings
    .toSorted((a, b) => rank(a) - rank(b))
    .map((finding, index) => ({ ...finding, index, more: extra?.(finding) }))
    .map(({ grade, check, about, found, advice, index, more }) => (
      <Problem
        key={index}
        state={capitalized(grade)}
        title={`${capitalized((about || check).replace(/^vm /, "VM "))}:`}
        cause={found}
      >
        <Prose text={advice} about={subjectOf(about)} /> {more}
      </Problem>
    ));
}

export function Attention({ vms }: { vms: List<"Vm"> }): ReactNode {
  const mayDiagnose = useCan()("read", "Cluster");
  const { data, error, isLoading } = useDiagnosis(mayDiagnose);
  const troubled = vms.items.filter(({ status }) => status.message);
  const isListed = ({ about }: Finding): boolean => troubled.some(({ metadata }) => about === `vm ${metadata.name}`);
  const findings = merged(data?.findings.filter((finding) => finding.grade !== "fine" && !isListed(finding)) ?? []);
  if (findings.length + troubled.length === 0) {
    const [state, text] = error
      ? ["Warning", `The cluster could not be checked: ${messageOf(error)}`]
      : isLoading
        ? ["Checking", "Checking the cluster…"]
        : ["Fine", "Nothing needs attention."];
    return (
      <p className="panel all-clear">
        <Status state={state} isIconOnly />
        {text}
      </p>
    );
  }
  const [moreVms, moreFindings] = [(vms.total ?? 0) - vms.items.length, findings.length - FINDINGS_MAX];
  return (
    <Panel title="Needs attention" isFlush>
      <ul className="rows">
        <Findings findings={findings.slice(0, FINDINGS_MAX)} />
        {troubled.map(({ metadata: { name }, status: { phase, message = "" } }) => (
          <Problem
            key={name}
            state={phase}
            title={`${name} ${phase === "Failed" ? "has failed" : "is waiting"}:`}
            cause={message}
          >
            <Link href={`/vms/${name}`}>See why, and what would help</Link>
          </Problem>
        ))}
        {moreVms > 0 && (
          <li>
            <Link href="/vms?phase=Failed,Pending">{count(moreVms, "more VM")}</Link>
          </li>
        )}
        {moreFindings > 0 && (
          <li>
            <Link href="/settings/health">{count(moreFindings, "more finding")}</Link>
          </li>
        )}
      </ul>
    </Panel>
  );
}
