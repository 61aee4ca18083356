// How many more VMs of a size fit, and whether the cluster survives the failure of hosts.

import { useState, type ReactNode } from "react";
import { api, result } from "../../api/client";
import { useList } from "../../api/objects";
import type { Schema } from "../../api/types";
import { count, mib, number, words } from "../../format";
import { Prose } from "../../remedies/Prose";
import { ObjectLink } from "../../ui/display";
import { Form, Input, Row, Select } from "../../ui/Form";
import { Panel } from "../../ui/Page";
import { SizeInput } from "../../ui/SizeInput";
import { Notice } from "../../ui/states";
import { Table } from "../../ui/Table";
import type { Values } from "../../ui/values";
import { PoolSelect } from "../choices";

/** Enough hosts to find the drivers in use. */
const SAMPLED_HOSTS = 20;
/** More VMs without room would push the hosts off the screen. */
const MISFITS_MAX = 5;

function requestOf(values: Values): Schema["CapacityBody"] {
  const empty_mib = values.mib("empty_mib");
  const disks = empty_mib ? [{ name: "vda", source: { empty_mib }, pool: values.optional("pool") }] : [];
  const driver = values.optional("driver") as Schema["VmSpec"]["driver"];
  return {
    spec: { cpus: values.integer("cpus"), mem_mib: values.mib("mem_mib") ?? 0, disks, driver },
    failures: values.integer("failures"),
  };
}

function Result({ fits, cpus, mem_mib, survives, verdict, misfits, hosts, pools = [] }: Schema["Capacity"]): ReactNode {
  return (
    <Panel title={`Room for ${count(fits, "more VM")} with ${count(cpus, "vCPU")} and ${mib(mem_mib)}`} isFlush>
      <div className="panel-body">
        <Notice tone={survives ? "info" : "warning"}>
          <Prose text={verdict} />
          {misfits.slice(0, MISFITS_MAX).map(({ vm, text }) => (
            <p key={vm}>
              <ObjectLink kind="Vm" name={vm} />: {text}
            </p>
          ))}
        </Notice>
        {pools.map((pool) => (
          <p key={pool.pool}>
            Pool {pool.pool} has {mib(pool.left_mib)} left, enough for {number(pool.fits)}.
          </p>
        ))}
      </div>
      <Table
        label="Capacity of hosts"
        rows={hosts}
        keyOf={({ host }) => host}
        columns={[
          { title: "Host", cell: ({ host }) => <ObjectLink kind="Host" name={host} /> },
          { title: "Fits", cell: (host) => number(host.fits) },
          { title: "Limited by", cell: ({ limit }) => words(limit) },
          { title: "Free vCPUs", cell: ({ cpus_free }) => number(cpus_free) },
          { title: "Free memory", cell: ({ mem_free_mib }) => mib(mem_free_mib) },
        ]}
      />
    </Panel>
  );
}

export function Capacity(): ReactNode {
  const [capacity, setCapacity] = useState<Schema["Capacity"]>();
  const hosts = useList("Host", { phase: "Up", limit: SAMPLED_HOSTS }).data?.items ?? [];
  const drivers = new Set(hosts.flatMap(({ status }) => status.capabilities.drivers.map(({ name }) => name)));
  const calculate = async (values: Values): Promise<undefined> =>
    void setCapacity(await result(api.POST("/v1/capacity", { body: requestOf(values) })));
  return (
    <div className="columns top">
      <Panel title="How many more VMs fit?">
        <Form submit="Calculate" onSubmit={calculate}>
          <Row>
            <Input name="cpus" label="vCPUs" inputMode="numeric" defaultValue={2} required />
            <SizeInput name="mem_mib" label="Memory" defaultMib={4096} required />
            <SizeInput name="empty_mib" label="Disk" placeholder="None" />
            <PoolSelect none="Local storage" />
            <Input name="failures" label="Host failures to tolerate" inputMode="numeric" defaultValue={1} />
            <Select name="driver" label="Driver" options={[...drivers]} />
          </Row>
        </Form>
      </Panel>
      {capacity && <Result {...capacity} />}
    </div>
  );
}
