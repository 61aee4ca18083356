// Checks the hash chain of each controller's audit log.

import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, result } from "../../api/client";
import { count, number } from "../../format";
import { Dialog } from "../../ui/Dialog";
import { DateTime } from "../../ui/display";
import { Loaded, Notice } from "../../ui/states";

function Check({ controller }: { controller: number }): ReactNode {
  const query = useQuery({
    queryKey: ["audit check", controller],
    queryFn: () => result(api.GET("/v1/audit/check", { params: { query: { controller } } })),
    gcTime: 0,
  });
  return (
    <Loaded query={query}>
      {({ lines, broken, missing, missing_since }) => (
        <Notice tone={broken ? "bad" : missing ? "warning" : "info"}>
          <b>Controller {controller}:</b>{" "}
          {broken
            ? `the log was altered after entry ${number(lines)}: ${broken}.`
            : `the log is intact (${count(lines, "line")}).`}
          {missing > 0 && (
            <p>
              At least {number(missing)} could not be written, starting at <DateTime at={missing_since} />.
            </p>
          )}
        </Notice>
      )}
    </Loaded>
  );
}

export const VerifyAudit = ({ controllers }: { controllers: number[] }): ReactNode => (
  <Dialog shape="box" title="Verify the audit log">
    <div className="panel-body">
      {controllers.map((controller) => (
        <Check key={controller} controller={controller} />
      ))}
    </div>
  </Dialog>
);
