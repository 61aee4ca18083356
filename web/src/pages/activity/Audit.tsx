import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { ScrollText, Search } from "lucide-react";
import type { ReactNode } from "react";
import { api, result } from "../../api/client";
import { None, Status, Time } from "../../ui/display";
import { Empty, Loaded, Notice } from "../../ui/states";
import { Table } from "../../ui/Table";
import { useParam, useSettled } from "../../url";

const LINES = 200;
/** The log is no object, so no watch reports its lines. */
const INTERVAL_MS = 10_000;
/** Each read searches the files of all controllers, so it waits for a pause in typing. */
const TYPING_MS = 300;

/** All lines, or those about one VM. */
export function Audit({ vm }: { vm?: string }): ReactNode {
  const [typed, setUser] = useParam("user");
  const user = useSettled(typed.trim(), TYPING_MS) || undefined;
  const query = useQuery({
    queryKey: ["audit", user, vm],
    queryFn: () => result(api.GET("/v1/audit", { params: { query: { user, vm, limit: LINES } } })),
    placeholderData: keepPreviousData,
    refetchInterval: INTERVAL_MS,
  });
  const missing = query.data?.missing ?? [];
  return (
    <>
      {missing.length > 0 && (
        <Notice tone="warning">
          The lines of controller {missing.join(", ")} are missing, because it does not respond.
        </Notice>
      )}
      <div className="panel">
        <div className="toolbar">
          <label className="search">
            <Search />
            <input
              type="search"
              aria-label="Filter by user"
              placeholder="Filter by user"
              value={typed}
              onChange={({ target }) => setUser(target.value)}
            />
          </label>
          <small>
            The latest {LINES} lines. <code>dunlin audit list</code> has all.
          </small>
        </div>
        <Loaded query={query}>
          {({ items }) =>
            items.length === 0 ? (
              <Empty icon={ScrollText} title="No lines match" />
            ) : (
              <Table
                label="Audit log"
                view={user}
                rows={items.toSorted((a, b) => b.at.localeCompare(a.at))}
                keyOf={({ controller, seq }) => `${controller} ${seq}`}
                columns={[
                  { title: "Who", cell: ({ who }) => <b>{who || <None />}</b> },
                  { title: "Time", cell: ({ at }) => <Time at={at} /> },
                  {
                    title: "Outcome",
                    cell: ({ outcome }) => (
                      <span className="verdict">
                        <Status state={outcome === "ok" ? "Allowed" : "Refused"} isIconOnly />
                        {outcome}
                      </span>
                    ),
                  },
                  { title: "From", look: "minor", cell: ({ from }) => <span className="address">{from}</span> },
                  {
                    title: "Request",
                    look: "text",
                    cell: ({ verb, act, kind, name, detail }) =>
                      [verb, kind, name, act, detail].filter(Boolean).join(" "),
                  },
                ]}
              />
            )
          }
        </Loaded>
      </div>
    </>
  );
}
