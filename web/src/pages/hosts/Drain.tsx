// Shows the plan of a drain before it starts.

import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, result } from "../../api/client";
import { startTask } from "../../api/objects";
import type { Schema } from "../../api/types";
import { count, duration, mib } from "../../format";
import { Prose } from "../../remedies/Prose";
import { FormDialog } from "../../ui/Form";
import { Loaded, Notice } from "../../ui/states";
import { Table } from "../../ui/Table";

/** More are only counted. */
const MOVES_MAX = 200;

export function Moves({ moves, isOfOneHost }: { moves: Schema["PlannedMove"][]; isOfOneHost?: boolean }): ReactNode {
  return (
    <>
      <Table
        label="Moves"
        rows={moves.slice(0, MOVES_MAX)}
        keyOf={({ vm, wave }) => `${vm} ${wave}`}
        columns={[
          { title: "VM", cell: ({ vm }) => <b>{vm}</b> },
          !isOfOneHost && { title: "From", cell: ({ from }) => from },
          { title: "To", cell: ({ to }) => to },
          { title: "Wave", cell: ({ wave }) => wave },
          { title: "Data", cell: ({ grounds }) => mib(grounds.cost.send_mib) },
          { title: "Downtime", cell: ({ grounds }) => duration(grounds.cost.downtime_ms / 1000) },
        ]}
      />
      {moves.length > MOVES_MAX && <p className="pager">and {count(moves.length - MOVES_MAX, "more move")}</p>}
    </>
  );
}

export function Drain({ host }: { host: string }): ReactNode {
  const plan = useQuery({
    queryKey: ["drain", host],
    queryFn: () => result(api.POST("/v1/plans/drain", { body: { hosts: [host] } })),
    gcTime: 0,
  });
  return (
    <FormDialog
      title={`Drain ${host}`}
      submit="Drain"
      onSubmit={() => startTask("Host", host, "drain").then(() => `Draining ${host}`)}
    >
      <Loaded query={plan}>
        {({ moves, misfits, total_ms }) => (
          <>
            <p>
              {moves.length > 0
                ? `${count(moves.length, "VM")} will move without stopping, in about ${duration(total_ms / 1000)}.`
                : "No VM will move."}{" "}
              The host takes no new VMs until you uncordon it.
            </p>
            {misfits.slice(0, MOVES_MAX).map(({ vm, text }) => (
              <Notice key={vm} tone="warning">
                <b>{vm}</b> cannot move. <Prose text={text} about={{ kind: "Vm", name: vm }} />
              </Notice>
            ))}
            {moves.length > 0 && (
              <div className="panel">
                <Moves moves={moves} isOfOneHost />
              </div>
            )}
          </>
        )}
      </Loaded>
    </FormDialog>
  );
}
