// Why a VM runs where it does, or waits.

import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { useCan } from "../../api/account";
import { api, result } from "../../api/client";
import { create, named } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";
import { count } from "../../format";
import { Prose } from "../../remedies/Prose";
import { Button } from "../../ui/Button";
import { Panel } from "../../ui/Page";
import { Loaded } from "../../ui/states";
import { perform } from "../../ui/Toasts";
import { EditButton } from "./EditButton";
import { EditMachine } from "./EditMachine";

export function Sentences({ title, items = [], vm }: { title?: string; items?: string[]; vm?: string }): ReactNode {
  return (
    items.length > 0 && (
      <div>
        {title && <h3>{title}</h3>}
        <ul className="sentences">
          {items.map((item, index) => (
            <li key={index}>
              <Prose text={item} about={vm ? { kind: "Vm", name: vm } : undefined} />
            </li>
          ))}
        </ul>
      </div>
    )
  );
}

export function Remedies({ explanation, vm }: { explanation: Schema["Explanation"]; vm?: string }): ReactNode {
  const [{ would_help = [], make_room = [] }, mayMigrate] = [explanation, useCan()("operate", "Vm")];
  const moves = make_room.map((move) => `move ${move.vm} from ${move.from} to ${move.to}`);
  const makeRoom = (): void =>
    perform(
      Promise.all(make_room.map((move) => create("Migration", { spec: { vm_name: move.vm, to: move.to } }))),
      `Migrating ${count(moves.length, "VM")}`,
    );
  return (
    <>
      <Sentences title="What would help" items={[...would_help, ...moves]} vm={vm} />
      {moves.length > 0 && mayMigrate && (
        <div className="buttons">
          <Button onClick={makeRoom}>Migrate {count(moves.length, "VM")} to make room</Button>
        </div>
      )}
    </>
  );
}

export function Placement({ vm }: { vm: Vm }): ReactNode {
  const [{ name }, { status }] = [vm.metadata, vm];
  const query = useQuery({
    queryKey: ["explanation", name, status.phase, status.host],
    queryFn: () => result(api.GET("/v1/vms/{name}/explanation", named(vm.metadata.uid))),
    meta: { kinds: ["Vm", "Host"], costly: true },
  });
  return (
    <Panel title={status.phase === "Pending" ? "Why it waits" : status.host ? "Why it runs here" : "Placement"}>
      <Loaded query={query}>
        {(explanation) => (
          <>
            <Sentences items={explanation.facts} vm={name} />
            <Remedies explanation={explanation} vm={name} />
            {status.phase === "Pending" && (
              <div className="buttons">
                <EditButton vm={vm} form={EditMachine}>
                  Change CPU and memory
                </EditButton>
                {vm.spec.placement && (
                  <Link className="remedy" href="/rules">
                    Placement rules
                  </Link>
                )}
              </div>
            )}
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
