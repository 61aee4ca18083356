import { MoveRight } from "lucide-react";
import type { ReactNode } from "react";
import { ANYWHERE, currentProject, useCan } from "../../api/account";
import { api, result } from "../../api/client";
import { useLoads } from "../../api/load";
import { named } from "../../api/objects";
import type { Schema } from "../../api/types";
import { bytes, duration } from "../../format";
import { Prose } from "../../remedies/Prose";
import { useStore } from "../../store";
import { Button } from "../../ui/Button";
import { DateTime, None, ObjectLink, Status, Usage } from "../../ui/display";
import { ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import { perform } from "../../ui/Toasts";

const PROGRESS_INTERVAL_MS = 1_000;

type Migration = Schema["Migration"];

const isActive = ({ status }: Migration): boolean => !["Done", "Aborted"].includes(status.phase);

/** Returns the progress of each of these migrations. */
function useProgress(migrations: Migration[]): (migration: Migration) => ReactNode {
  const names = migrations.filter(isActive).map(({ spec }) => spec.vm_name);
  const loads = useLoads("vms", { names: names.join(), limit: names.length }, PROGRESS_INTERVAL_MS)?.byName;
  return function progress({ spec, status }: Migration): ReactNode {
    const sent = status.phase === "Copying" && loads?.get(spec.vm_name)?.migration;
    if (!sent)
      return (
        <Status state={status.outcome === "moved" ? "Moved" : status.phase === "Done" ? "Warning" : status.phase} />
      );
    return (
      <Usage
        value={sent.total_bytes - sent.remaining_bytes + sent.disk_bytes}
        max={sent.total_bytes + sent.disk_total_bytes}
        isProgress
      />
    );
  };
}

function Cancel({ migration }: { migration: Migration }): ReactNode {
  const cancel = (): void =>
    perform(
      result(api.POST("/v1/migrations/{name}/cancel", named(migration.metadata.uid))),
      "Cancelling the migration",
    );
  return (
    useCan()("operate", "Vm", ANYWHERE) &&
    isActive(migration) && (
      <Button
        aria-label={`Cancel the migration of ${migration.spec.vm_name}`}
        disabled={migration.status.cancel}
        onClick={cancel}
      >
        Cancel
      </Button>
    )
  );
}

const routeOf = ({ status }: Migration): string => `${status.from_name ?? "…"} → ${status.to_name ?? "…"}`;

export function MigrationNotice({ migration }: { migration: Migration }): ReactNode {
  return (
    <div className="panel progress">
      <b>Migration {routeOf(migration)}</b>
      {useProgress([migration])(migration)}
      <span className="muted grow">{migration.status.message}</span>
      <Cancel migration={migration} />
    </div>
  );
}

function resultOf({ status: { figures, message, outcome } }: Migration): ReactNode {
  if (outcome !== "moved" || !figures) return message ? <Prose text={message} /> : <None />;
  return `${bytes(figures.transferred_bytes + figures.disk_bytes)} in ${duration(figures.total_ms / 1000)}, paused for ${duration(figures.downtime_ms / 1000)}`;
}

export function Migrations(): ReactNode {
  const listing = useListing("Migration", { project: useStore(currentProject), sort: "-created" });
  const progress = useProgress(listing.query.data?.items ?? []);
  return (
    <ObjectList
      noun="migrations"
      listing={listing}
      empty={
        <Empty icon={MoveRight} title="No migrations">
          VMs move when you ask for it, when a host is drained, and to balance the load.
        </Empty>
      }
      columns={[
        {
          title: "VM",
          cell: ({ spec }) => (
            <b>
              <ObjectLink kind="Vm" name={spec.vm_name} />
            </b>
          ),
        },
        { title: "Route", cell: routeOf },
        { title: "State", sort: "phase", cell: progress },
        { title: "Cause", look: "minor", cell: ({ spec }) => spec.cause },
        { title: "Started", sort: "created", cell: ({ metadata }) => <DateTime at={metadata.created} /> },
        { title: "Result", look: "text", cell: resultOf },
        { title: "Actions", look: "end", cell: (migration) => <Cancel migration={migration} /> },
      ]}
    />
  );
}
