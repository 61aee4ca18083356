// Guests that run on the hosts without being VMs of the cluster.

import { useQuery } from "@tanstack/react-query";
import { ScanSearch } from "lucide-react";
import type { ReactNode } from "react";
import { navigate } from "wouter/use-browser-location";
import { ANYWHERE, useCan } from "../api/account";
import { api, result } from "../api/client";
import { useAll } from "../api/objects";
import type { Schema } from "../api/types";
import { count, mib } from "../format";
import { DialogButton } from "../ui/DialogButton";
import { None, ObjectLink, Status } from "../ui/display";
import { FormDialog, Input } from "../ui/Form";
import { Page } from "../ui/Page";
import { Empty, Loaded } from "../ui/states";
import { Table, type Columns } from "../ui/Table";
import type { Values } from "../ui/values";
import { ProjectSelect } from "./choices";
import { Sentences } from "./vm/Placement";

type Unmanaged = Schema["Unmanaged"];

/** Agents scan every 10 s, and their findings are not in the stream of changes. */
const REFRESH_MS = 5_000;

function AdoptDialog({ guest, host_name }: Unmanaged): ReactNode {
  const adopt = async (values: Values): Promise<string> => {
    const body = { name: guest.vm, host: host_name, rename: values.text("name"), project: values.text("project") };
    const { metadata } = await result(api.POST("/v1/unmanaged/adopt", { body }));
    navigate(`/vms/${metadata.name}`);
    return `Adopting ${metadata.name}`;
  };
  return (
    <FormDialog title={`Adopt ${guest.name}`} submit="Adopt" onSubmit={adopt}>
      <p>The guest keeps running on {host_name}, and becomes a VM like any other.</p>
      <Input name="name" paths="name rename" label="Name" defaultValue={guest.name} required />
      <ProjectSelect kind="Vm" defaultValue={guest.spec?.project} />
      <Sentences title="Settings that the VM's spec will lack" items={guest.left_out} />
    </FormDialog>
  );
}

/** One that cannot be adopted does not hold up the others. */
function AdoptAllDialog({ uids }: { uids: string[] }): ReactNode {
  const adopt = async (): Promise<string> => {
    const failures: unknown[] = [];
    for (const name of uids) {
      await result(api.POST("/v1/unmanaged/adopt", { body: { name } })).catch((error) => failures.push(error));
    }
    if (failures.length > 0) throw failures[0];
    return `Adopting ${count(uids.length, "guest")}`;
  };
  return (
    <FormDialog shape="box" title={`Adopt ${count(uids.length, "guest")}?`} submit="Adopt" onSubmit={adopt}>
      <p>
        They are newer than the backup from which the cluster was restored. They stay as they are, with their disks,
        NICs, addresses and labels.
      </p>
    </FormDialog>
  );
}

/** The uids of the guests that are newer than the restored backup. */
function useNewer(): string[] {
  const hosts = useAll("Host", { fields: "metadata.name,status.strangers" }).data ?? [];
  return [...new Set(hosts.flatMap(({ status }) => status?.strangers ?? []).map(({ vm }) => vm))];
}

export default function Adopt(): ReactNode {
  const [can, newer] = [useCan(), useNewer()];
  const mayAdopt = can("operate", "Host") && can("create", "Vm", ANYWHERE);
  const obstacleOf = ({ guest }: Unmanaged): string =>
    guest.problem || (guest.running || newer.includes(guest.vm) ? "" : "Only a running guest can be adopted");
  const query = useQuery({
    queryKey: ["unmanaged"],
    queryFn: () => result(api.GET("/v1/unmanaged")),
    refetchInterval: REFRESH_MS,
  });
  const columns: Columns<Unmanaged> = [
    { title: "Name", cell: ({ guest }) => <b>{guest.name}</b> },
    { title: "State", cell: ({ guest }) => <Status state={guest.running ? "Running" : "Stopped"} /> },
    { title: "Host", cell: ({ host_name }) => <ObjectLink kind="Host" name={host_name} /> },
    { title: "Driver", look: "minor", cell: ({ guest }) => guest.driver },
    {
      title: "Size",
      cell: ({ guest: { spec } }) => (spec ? `${count(spec.cpus ?? 1, "vCPU")}, ${mib(spec.mem_mib)}` : <None />),
    },
    { title: "Note", look: "text", cell: (one) => obstacleOf(one) || <None /> },
    mayAdopt && {
      title: "Actions",
      look: "end",
      cell: (one) => (
        <DialogButton disabled={!!obstacleOf(one)} dialog={<AdoptDialog {...one} />}>
          Adopt
        </DialogButton>
      ),
    },
  ];
  return (
    <Page
      title="Adopt a guest"
      actions={
        mayAdopt &&
        newer.length > 0 && (
          <DialogButton dialog={<AdoptAllDialog uids={newer} />}>Adopt all after restore</DialogButton>
        )
      }
    >
      <div className="panel">
        <Loaded query={query}>
          {({ items }) =>
            items.length > 0 ? (
              <Table
                label="Unmanaged guests"
                rows={items}
                keyOf={({ host, guest }) => `${host} ${guest.vm}`}
                columns={columns}
              />
            ) : (
              <Empty icon={ScanSearch} title="No unmanaged guests">
                Domains of libvirt and QEMU processes with a QMP socket appear here. They can be adopted without a
                restart.
              </Empty>
            )
          }
        </Loaded>
      </div>
    </Page>
  );
}
