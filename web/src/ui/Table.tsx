// Tables. On a narrow screen their rows become cards.

import { ArrowDown, ArrowUp } from "lucide-react";
import { memo, useEffect, useState, type ReactNode } from "react";

/** Rows that are added in one frame: more than fit on a screen, and few enough that typing stays smooth. */
const ROWS_PER_FRAME = 25;

export interface Column<T> {
  title: string;
  cell: (row: T) => ReactNode;
  /** The API's name for the order by this column. */
  sort?: string;
  /** `minor` is left out on narrow screens, `text` takes the free width and wraps, `end` holds the buttons. */
  look?: "minor" | "text" | "end";
}

export type Columns<T> = (Column<T> | false)[];

export interface Selection {
  keys: ReadonlySet<string>;
  onChange: (keys: Set<string>) => void;
}

interface Props<T> {
  label: string;
  columns: Columns<T>;
  rows: T[];
  keyOf: (row: T) => string;
  order?: { value: string; onChange: (value: string) => void };
  selection?: Selection;
  /** Changes when the rows are others by the user's wish. */
  view?: string;
  /** Other rows are on their way, so these are not drawn again. */
  isOutdated?: boolean;
}

export const Table = memo(Rows, (_, next) => !!next.isOutdated) as typeof Rows;

/** How many rows to show. It grows frame by frame, from the start for each view. */
function useGrowing(count: number, view: string): number {
  const [grown, setGrown] = useState({ view, rows: ROWS_PER_FRAME });
  const rows = grown.view === view ? grown.rows : ROWS_PER_FRAME;
  useEffect(() => {
    if (rows >= count) return;
    const frame = requestAnimationFrame(() => setGrown({ view, rows: rows + ROWS_PER_FRAME }));
    return () => cancelAnimationFrame(frame);
  }, [rows, count, view]);
  return rows;
}

function Rows<T>({ label, columns, rows, keyOf, order, selection, view = "" }: Props<T>): ReactNode {
  const [held, setHeld] = useState<{ view: string; rows: T[] }>();
  const shown = columns.filter((column) => !!column);
  const current = new Map(rows.map((row) => [keyOf(row), row]));
  // Rows keep their places under the pointer, so that a click never hits another object.
  const placed =
    held?.view === view ? new Map([...held.rows.map((row) => [keyOf(row), row] as const), ...current]) : current;
  const limit = useGrowing(placed.size, view);
  return (
    <div className="table-frame" tabIndex={0} role="group" aria-label={label}>
      <table>
        <thead>
          <tr>
            {selection && (
              <th className="pick">
                <Pick label="Select all on this page" keys={[...current.keys()]} selection={selection} />
              </th>
            )}
            {shown.map((column) => (
              <Heading key={column.title} column={column} order={order} />
            ))}
          </tr>
        </thead>
        <tbody
          onPointerEnter={({ pointerType }) => pointerType === "mouse" && setHeld({ view, rows })}
          onPointerLeave={() => setHeld(undefined)}
        >
          {[...placed].slice(0, limit).map(([key, row]) => (
            <tr key={key} inert={!current.has(key)} className={selection?.keys.has(key) ? "selected" : undefined}>
              {selection && (
                <td className="pick">
                  <Pick label={`Select ${key}`} keys={[key]} selection={selection} />
                </td>
              )}
              {shown.map(({ title, cell, look }) => (
                <td key={title} className={look} data-title={title}>
                  {cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function Heading<T>({
  column: { title, sort, look },
  order,
}: {
  column: Column<T>;
  order: Props<T>["order"];
}): ReactNode {
  if (!sort || !order)
    return (
      <th className={look}>
        <span className={look === "end" ? "hidden" : undefined}>{title}</span>
      </th>
    );
  const direction = order.value === sort ? "ascending" : order.value === `-${sort}` ? "descending" : undefined;
  return (
    <th className={look} aria-sort={direction}>
      <button type="button" onClick={() => order.onChange(direction === "ascending" ? `-${sort}` : sort)}>
        {title}
        {direction && (direction === "ascending" ? <ArrowUp /> : <ArrowDown />)}
      </button>
    </th>
  );
}

function Pick({ label, keys, selection }: { label: string; keys: string[]; selection: Selection }): ReactNode {
  const isChecked = keys.every((key) => selection.keys.has(key));
  const toggle = (): void =>
    selection.onChange(
      new Set(isChecked ? [...selection.keys].filter((key) => !keys.includes(key)) : [...selection.keys, ...keys]),
    );
  return <input type="checkbox" aria-label={label} checked={isChecked} onChange={toggle} />;
}
