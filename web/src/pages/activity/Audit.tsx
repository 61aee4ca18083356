import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { ChevronLeft, ChevronRight, Download, ScrollText, ShieldCheck } from "lucide-react";
import { useState, type ReactNode } from "react";
import { api, result } from "../../api/client";
import { useObject } from "../../api/objects";
import type { Schema } from "../../api/types";
import { capitalized, datedName, words } from "../../format";
import { Button } from "../../ui/Button";
import { openDialog } from "../../ui/Dialog";
import { DateTime, None, Status } from "../../ui/display";
import { download } from "../../ui/download";
import type { Option } from "../../ui/Form";
import { SearchBox } from "../../ui/ObjectList";
import { Panel, Picker } from "../../ui/Page";
import { Empty, Loaded, Notice } from "../../ui/states";
import { Table, type Columns } from "../../ui/Table";
import { perform } from "../../ui/Toasts";
import { useParam, useSettled } from "../../url";
import { dayStart, exportLines, newestFirst, oldestFirst, type Cursor, type Filter, type Read } from "./auditPages";
import { actionText, ACTS, isRefusal, OUTCOMES, outcomeText } from "./auditText";
import { VerifyAudit } from "./VerifyAudit";

/** The log is no object, so no watch reports its lines. */
const INTERVAL_MS = 10_000;
/** Each read searches the files of all controllers, so it waits for a pause in typing. */
const TYPING_MS = 300;

const read: Read = (query) => result(api.GET("/v1/audit", { params: { query } }));

const COLUMNS: Columns<Schema["AuditLine"]> = [
  { title: "Time", cell: ({ at }) => <DateTime at={at} /> },
  { title: "User", cell: ({ who }) => <b>{who || <None />}</b> },
  { title: "Action", look: "text", cell: actionText },
  { title: "Project", look: "minor", cell: ({ project }) => project ?? <None /> },
  {
    title: "Outcome",
    cell: (line) => (
      <span className="verdict">
        <Status state={isRefusal(line) ? "Refused" : "Allowed"} isIconOnly />
        {outcomeText(line)}
      </span>
    ),
  },
  { title: "Source", look: "minor", cell: ({ from, via }) => from || via },
];

function ChoiceFilter({ param, label, options }: { param: string; label: string; options: Option[] }): ReactNode {
  const [value, onChange] = useParam(param);
  return <Picker {...{ label, value, onChange }} options={[["", `Any ${label.toLowerCase()}`], ...options]} />;
}

function DayFilter({ param }: { param: string }): ReactNode {
  const [day, setDay] = useParam(param);
  return (
    <label className="day">
      {capitalized(param)}
      <input type="date" max="9999-12-31" defaultValue={day} onChange={({ target }) => setDay(target.value)} />
    </label>
  );
}

const useTyped = (param: string): string => useSettled(useParam(param)[0].trim(), TYPING_MS);

function useFilter(vm?: string): Filter {
  const typedVm = useTyped("vm") || undefined;
  return {
    user: useTyped("user") || undefined,
    vm: vm ?? typedVm,
    verb: useParam("action")[0] || undefined,
    outcome: useParam("outcome")[0] || undefined,
    since: dayStart(useTyped("from")),
    until: dayStart(useTyped("to"), 1),
  };
}

function Entries({ filter, controllers }: { filter: Filter; controllers: number[] }): ReactNode {
  const [cursors, setCursors] = useState<Cursor[]>([]);
  const [cursor, hasPeriod] = [cursors.at(-1) ?? {}, !!(filter.since ?? filter.until)];
  const query = useQuery({
    queryKey: ["audit", filter, cursor, hasPeriod && controllers],
    queryFn: () => (hasPeriod ? oldestFirst(read, controllers, filter, cursor) : newestFirst(read, filter, cursor)),
    placeholderData: keepPreviousData,
    refetchInterval: cursors.length === 0 && INTERVAL_MS,
  });
  return (
    <Loaded query={query}>
      {({ lines, next, missing, isCutOff }) => (
        <>
          {missing.length > 0 && (
            <Notice tone="warning">
              Controller {missing.join(", ")} is not responding, so its entries are missing.
            </Notice>
          )}
          {lines.length === 0 ? (
            <Empty icon={ScrollText} title="No entries match" />
          ) : (
            <Table
              label="Audit log"
              view={`${cursors.length}`}
              rows={lines}
              keyOf={({ controller, seq }) => `${controller} ${seq}`}
              columns={COLUMNS}
            />
          )}
          <div className="pager">
            {isCutOff && "Choose a period to see older entries. "}
            Page {cursors.length + 1}, {hasPeriod ? "oldest" : "newest"} first
            <Button
              icon={ChevronLeft}
              label="Previous page"
              disabled={cursors.length === 0}
              onClick={() => setCursors(cursors.slice(0, -1))}
            />
            <Button
              icon={ChevronRight}
              label="Next page"
              disabled={!next || query.isPlaceholderData}
              onClick={() => next && setCursors([...cursors, next])}
            />
          </div>
        </>
      )}
    </Loaded>
  );
}

/** All entries, or those about one VM. */
export function Audit({ vm }: { vm?: string }): ReactNode {
  const [filter, cluster] = [useFilter(vm), useObject("Cluster", "")];
  const controllers = cluster.data?.status.controllers.map(({ id }) => id) ?? [];
  const save = async (): Promise<void> =>
    download(new Blob(await exportLines(read, controllers, filter)), `${datedName("audit")}.jsonl`);
  const actions = cluster.data && (
    <>
      {!vm && (
        <Button icon={ShieldCheck} onClick={() => openDialog(<VerifyAudit controllers={controllers} />)}>
          Verify
        </Button>
      )}
      <Button icon={Download} onClick={() => perform(save(), "Exported the matching entries")}>
        Export
      </Button>
    </>
  );
  return (
    <Panel title="Who did what" actions={actions} isFlush>
      <div className="toolbar filters">
        <SearchBox param="user" label="Filter by user" />
        {!vm && <SearchBox param="vm" label="Filter by VM" />}
        <ChoiceFilter param="action" label="Action" options={ACTS.map((act) => [act, capitalized(words(act))])} />
        <ChoiceFilter param="outcome" label="Outcome" options={Object.entries(OUTCOMES)} />
        {cluster.data && ["from", "to"].map((param) => <DayFilter key={param} param={param} />)}
      </div>
      {!cluster.isPending && <Entries key={JSON.stringify(filter)} filter={filter} controllers={controllers} />}
    </Panel>
  );
}
