// Starts a rolling maintenance, with its plan.

import { useQuery } from "@tanstack/react-query";
import { type ReactNode, useDeferredValue, useState } from "react";
import { api, result } from "../../api/client";
import { startTask } from "../../api/objects";
import type { Schema } from "../../api/types";
import { count, duration } from "../../format";
import { Prose } from "../../remedies/Prose";
import { Checkbox, FormDialog, Input, Row } from "../../ui/Form";
import { Loaded, Notice } from "../../ui/states";
import { Table } from "../../ui/Table";
import type { Values } from "../../ui/values";

function Plan({ plan: { waves, later, obstacles, warnings } }: { plan: Schema["MaintenancePlan"] }): ReactNode {
  return (
    <>
      {[...obstacles, ...warnings].map((text, index) => (
        <Notice key={text} tone={index < obstacles.length ? "bad" : "warning"}>
          <Prose text={text} />
        </Notice>
      ))}
      {waves.length > 0 && (
        <div className="panel">
          <Table
            label="Waves"
            rows={waves}
            keyOf={({ hosts }) => hosts.join()}
            columns={[
              { title: "Wave", cell: (wave) => waves.indexOf(wave) + 1 },
              { title: "Hosts", look: "text", cell: ({ hosts }) => hosts.join(", ") },
              { title: "VMs to move", cell: ({ vms }) => vms },
              { title: "Drain", cell: ({ drain_ms }) => duration(drain_ms / 1000) },
            ]}
          />
          {later > 0 && <p className="pager">and {count(later, "host")} in later waves</p>}
        </div>
      )}
    </>
  );
}

/** For one host, or for those that the user selects by labels. */
export function Maintain({ host }: { host?: string }): ReactNode {
  const [[selector, setSelector], [width, setWidth]] = [useState(""), useState("")];
  const [force, setForce] = useState(false);
  const hosts = host ? [host] : [];
  const body = { hosts, selector: useDeferredValue(selector), width: Number(width) || undefined, force };
  const plan = useQuery({
    queryKey: ["maintenance", body],
    queryFn: () => result(api.POST("/v1/plans/maintenance", { body })),
    gcTime: 0,
    retry: false,
  });
  const start = async (values: Values): Promise<string> => {
    const [obstacle] = plan.data?.obstacles ?? [];
    if (obstacle) throw new Error(obstacle);
    const minutes = values.integer("timeout_s");
    const maintain = { hosts, selector, width: values.integer("width"), timeout_s: minutes && minutes * 60, force };
    await startTask("Cluster", "", { maintain });
    return "Started the maintenance";
  };
  return (
    <FormDialog title={host ? `Maintain ${host}` : "Maintain hosts"} submit="Start" onSubmit={start}>
      <p>Each host is drained, runs its maintenance program, and takes VMs again once it is healthy.</p>
      {!host && (
        <Row>
          <Input
            name="selector"
            label="Hosts with these labels"
            placeholder="rack=r1"
            hint="Empty: all hosts."
            onChange={({ target }) => setSelector(target.value)}
          />
          <Input
            name="width"
            label="Maximum hosts per wave"
            inputMode="numeric"
            placeholder="100"
            onChange={({ target }) => setWidth(target.value)}
          />
        </Row>
      )}
      <Input name="timeout_s" label="Timeout per host, minutes" inputMode="numeric" placeholder="60" />
      <Checkbox
        name="force"
        label="Force, even if the controllers lose their quorum"
        onChange={({ target }) => setForce(target.checked)}
      />
      <Loaded query={plan}>{(found) => <Plan plan={found} />}</Loaded>
    </FormDialog>
  );
}
