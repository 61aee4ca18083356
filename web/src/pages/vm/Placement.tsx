// Why a VM runs where it does, or waits.

import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, result } from "../../api/client";
import { named } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { Prose } from "../../remedies/Prose";
import { Panel } from "../../ui/Page";
import { Loaded } from "../../ui/states";

export function Sentences({ title, items = [] }: { title?: string; items?: string[] }): ReactNode {
  return (
    items.length > 0 && (
      <div>
        {title && <h3>{title}</h3>}
        <ul className="sentences">
          {items.map((item, index) => (
            <li key={index}>
              <Prose text={item} />
            </li>
          ))}
        </ul>
      </div>
    )
  );
}

export function Remedies({
  explanation: { would_help = [], make_room = [] },
}: {
  explanation: Schema["Explanation"];
}): ReactNode {
  return (
    <Sentences
      title="What would help"
      items={[...would_help, ...make_room.map(({ vm, from, to }) => `move ${vm} from ${from} to ${to}`)]}
    />
  );
}

export function Placement({
  vm: {
    metadata: { name },
    status,
  },
}: {
  vm: Vm;
}): ReactNode {
  const query = useQuery({
    queryKey: ["explanation", name, status.phase, status.host],
    queryFn: () => result(api.GET("/v1/vms/{name}/explanation", named(name))),
    meta: { kinds: ["Vm", "Host"], costly: true },
  });
  return (
    <Panel title={status.phase === "Pending" ? "Why it waits" : status.host ? "Why it runs here" : "Placement"}>
      <Loaded query={query}>
        {(explanation) => (
          <>
            <Sentences items={explanation.facts} />
            <Remedies explanation={explanation} />
            {!!explanation.hosts?.length && (
              <details>
                <summary>Host by host</summary>
                <Sentences
                  items={explanation.hosts.map(
                    ({ host, fits, score, text }) => `\`${host}\` ${fits ? `fits, with a score of ${score}` : text}`,
                  )}
                />
              </details>
            )}
          </>
        )}
      </Loaded>
    </Panel>
  );
}
