import { Database, Plus } from "lucide-react";
import { useState, type ReactNode } from "react";
import { useCan, type Can } from "../../api/account";
import { create } from "../../api/objects";
import type { Pool, Schema } from "../../api/types";
import { mib } from "../../format";
import { Button } from "../../ui/Button";
import { deletion } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { None, ObjectLink, Status, Usage } from "../../ui/display";
import { FormDialog, Input, Row, Select } from "../../ui/Form";
import type { Actions } from "../../ui/Menu";
import { menuColumn, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import type { Values } from "../../ui/values";
import { scheduleAction, takesBackups } from "./Schedules";

export function locationOf({ spec: { local, nfs, iscsi, path } }: Pool): string {
  if (local) return "On each host";
  if (nfs) return `NFS ${nfs.server}:${nfs.export}`;
  return iscsi ? `iSCSI ${iscsi.portal}` : (path ?? "");
}

export function stateOfPool({ spec, status }: Pool): string {
  if (spec.maintenance) return "Maintenance";
  if (Object.values(status.hosts ?? {}).some(({ problem }) => problem)) return "Warning";
  return status.nearly_full ? "Nearly full" : "Ready";
}

function AddPool(): ReactNode {
  const [kind, setKind] = useState("nfs");
  const add = async (values: Values): Promise<string> => {
    const specs: Record<string, Schema["PoolSpec"]> = {
      nfs: { nfs: { server: values.text("server"), export: values.text("export") } },
      iscsi: { iscsi: { portal: values.text("portal"), target: values.text("target") } },
      directory: { path: values.text("path") },
    };
    await create("Pool", {
      metadata: { name: values.text("name") },
      spec: { ...specs[kind], description: values.text("description") },
    });
    return `Added pool ${values.text("name")}`;
  };
  return (
    <FormDialog title="Add a storage pool" submit="Add pool" onSubmit={add}>
      <Input name="name" label="Name" required />
      <Select
        name="kind"
        label="Kind"
        options={[
          ["nfs", "NFS share"],
          ["directory", "Directory that all hosts have mounted"],
          ["iscsi", "iSCSI target"],
        ]}
        value={kind}
        onChange={({ target }) => setKind(target.value)}
      />
      {kind === "nfs" && (
        <Row>
          <Input name="server" label="Server" placeholder="nas.example.org" required />
          <Input name="export" label="Export" placeholder="/srv/vms" required />
        </Row>
      )}
      {kind === "iscsi" && (
        <Row>
          <Input name="portal" label="Portal" placeholder="10.0.0.5:3260" required />
          <Input name="target" label="Target" placeholder="iqn.…" required />
        </Row>
      )}
      {kind === "directory" && <Input name="path" label="Path" placeholder="/mnt/vms" required />}
      <Input name="description" label="Description" />
    </FormDialog>
  );
}

export function actionsOf(pool: Pool, can: Can): Actions {
  return [
    can("update", "Pool") && takesBackups(pool) && scheduleAction(pool),
    can("delete", "Pool") &&
      !pool.spec.local &&
      deletion(
        pool,
        "The cluster stops using this storage. A pool that still has disks, images or backups is not deleted.",
      ),
  ];
}

export function Pools(): ReactNode {
  const can = useCan();
  const add = can("create", "Pool") && (
    <Button tone="accent" icon={Plus} onClick={() => openDialog(<AddPool />)}>
      Add pool
    </Button>
  );
  const used = ({ status: { room } }: Pool): ReactNode =>
    room?.total_mib ? (
      <Usage
        value={room.used_mib ?? 0}
        promised={room.promised_mib}
        max={room.total_mib}
        text={`${mib(room.used_mib ?? 0)} of ${mib(room.total_mib)}`}
      />
    ) : (
      <None />
    );
  return (
    <ObjectList
      noun="pools"
      listing={useListing("Pool")}
      tools={add}
      empty={<Empty icon={Database} title="No storage pools" action={add} />}
      columns={[
        {
          title: "Name",
          sort: "name",
          cell: ({ metadata }) => (
            <b>
              <ObjectLink kind="Pool" name={metadata.name} />
            </b>
          ),
        },
        { title: "State", cell: (pool) => <Status state={stateOfPool(pool)} /> },
        { title: "Used", cell: used },
        { title: "Promised", cell: ({ status }) => mib(status.room?.promised_mib ?? 0) },
        { title: "Location", look: "text", cell: locationOf },
        menuColumn((pool: Pool) => actionsOf(pool, can)),
      ]}
    />
  );
}
