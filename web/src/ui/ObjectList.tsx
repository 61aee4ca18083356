// A list of objects of one kind, which the server searches, sorts and divides into pages.

import type { UseQueryResult } from "@tanstack/react-query";
import { ChevronLeft, ChevronRight, Search, SearchX } from "lucide-react";
import type { ReactNode } from "react";
import { useList } from "../api/objects";
import type { Kind, List, ListQuery, Schema } from "../api/types";
import { number } from "../format";
import { useParam, useSettled } from "../url";
import { Button } from "./Button";
import { Menu, type Actions } from "./Menu";
import { Empty, Loaded } from "./states";
import { Table, type Column, type Columns, type Selection } from "./Table";

export const PAGE_SIZE = 100;
/** Keys that follow each other this fast make one search. */
const TYPING_MS = 20;
/** With the name that a list may add, this is within the API's limit for a search. */
const SEARCH_LENGTH_MAX = 180;

export interface Listing<K extends Kind> {
  query: UseQueryResult<List<K>>;
  request: ListQuery;
  /** The text of the search box that is in the request. */
  typed: string;
  /** Whether the user has narrowed the request. */
  isNarrowed: boolean;
}

/** The number of rows before the page that the URL names. */
export const useOffset = (): number => Math.max(0, Math.trunc(Number(useParam("page")[0]) || 1) - 1) * PAGE_SIZE;

/** Reads the page that the URL names. */
export function useListing<K extends Kind>(kind: K, fixed: ListQuery = {}): Listing<K> {
  const search = useSettled(useParam("search")[0], TYPING_MS);
  const [[phase], [sort], offset] = [useParam("phase"), useParam("sort", fixed.sort ?? "name"), useOffset()];
  const request = {
    ...fixed,
    search: `${fixed.search ?? ""} ${search}`.trim(),
    phase,
    sort,
    offset,
    limit: PAGE_SIZE,
    totals: true,
  };
  return { query: useList(kind, request), request, typed: search, isNarrowed: !!(search || phase || offset) };
}

interface Props<K extends Kind> {
  /** In the plural. */
  noun: string;
  listing: Listing<K>;
  columns: Columns<Schema[K]>;
  /** Shown if there is no object at all. */
  empty: ReactNode;
  tools?: ReactNode;
  selection?: Selection;
}

export function ObjectList<K extends Kind>({
  noun,
  listing: { query, request, typed, isNarrowed },
  columns,
  empty,
  tools,
  selection,
}: Props<K>): ReactNode {
  const [search] = useParam("search");
  const order = { value: request.sort ?? "", onChange: useParam("sort")[1] };
  const isFiltered = !!search || isNarrowed;
  if (query.data?.total === 0 && !isFiltered && !query.isPlaceholderData) return <div className="panel">{empty}</div>;
  const [view, isOutdated] = [JSON.stringify(request), query.isPlaceholderData || search !== typed];
  return (
    <div className="panel">
      <div className="toolbar">
        <SearchBox label={`Search ${noun}`} />
        <PhaseFilter counts={query.data?.phases ?? {}} />
        <div className="actions">{tools}</div>
      </div>
      <Loaded query={query}>
        {({ items, total = 0 }) => (
          <>
            {items.length > 0 ? (
              <Table
                label={noun}
                rows={items}
                keyOf={({ metadata }) => metadata.name}
                {...{ columns, order, selection, view, isOutdated }}
              />
            ) : (
              <Empty icon={SearchX} title={`No ${noun} match`}>
                Try other words, or remove the filter.
              </Empty>
            )}
            <Pager offset={request.offset ?? 0} total={total} />
          </>
        )}
      </Loaded>
    </div>
  );
}

/** Its text is a parameter of the URL. */
export function SearchBox({ label, param = "search" }: { label: string; param?: string }): ReactNode {
  const [text, setText] = useParam(param);
  return (
    <label className="search">
      <Search />
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        maxLength={SEARCH_LENGTH_MAX}
        value={text}
        onChange={({ target }) => setText(target.value)}
      />
    </label>
  );
}

function PhaseFilter({ counts }: { counts: Record<string, number> }): ReactNode {
  const [phase, setPhase] = useParam("phase");
  const phases = Object.entries({ ...(phase && { [phase]: 0 }), ...counts }).filter(
    ([name, count]) => count > 0 || name === phase,
  );
  if (phases.length === 0) return null;
  return (
    <div className="chips" role="group" aria-label="Filter by state">
      {phases.sort().map(([name, count]) => (
        <button
          key={name}
          type="button"
          aria-pressed={name === phase}
          onClick={() => setPhase(name === phase ? "" : name)}
        >
          {name} <b>{number(count)}</b>
        </button>
      ))}
    </div>
  );
}

export function Pager({ offset, total }: { offset: number; total: number }): ReactNode {
  const [, setPage] = useParam("page", "1");
  const [page, last] = [offset / PAGE_SIZE + 1, Math.max(1, Math.ceil(total / PAGE_SIZE))];
  if (page === 1 && last === 1) return null;
  return (
    <div className="pager">
      {number(Math.min(offset + 1, total))}–{number(Math.min(offset + PAGE_SIZE, total))} of {number(total)}
      <Button
        icon={ChevronLeft}
        label="Previous page"
        disabled={page === 1}
        onClick={() => setPage(String(Math.min(page - 1, last)))}
      />
      <Button icon={ChevronRight} label="Next page" disabled={page >= last} onClick={() => setPage(String(page + 1))} />
    </div>
  );
}

interface Named {
  metadata: { name: string };
}

export const NAME: Column<Named> = { title: "Name", sort: "name", cell: ({ metadata }) => <b>{metadata.name}</b> };

export function menuColumn<T extends Named>(actionsOf: (row: T) => Actions): Column<T> {
  return {
    title: "Actions",
    look: "end",
    cell: (row) => <Menu label={`Actions for ${row.metadata.name}`} actions={actionsOf(row)} />,
  };
}
