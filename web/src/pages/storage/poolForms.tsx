// The forms that add, change and empty a storage pool.

import { useState, type ReactNode } from "react";
import { create, startTask, useAll } from "../../api/objects";
import type { Pool } from "../../api/types";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, FormDialog, Input, Row, Select } from "../../ui/Form";
import type { Values } from "../../ui/values";
import { CephFields, SanFields } from "./blockPoolFields";
import { BucketFields, EncryptionFields } from "./bucketFields";
import { BACKUP_TYPES, MOUNT_ROOT, poolSpecOf, sharedPools, typeOfPool, type PoolType } from "./pool";
import { BandwidthField } from "./volumeForms";

const TYPES = {
  nfs: "NFS share",
  directory: "Directory mounted on all hosts",
  ceph: "Ceph RBD",
  san: "SAN LUN, shared by LVM",
  iscsi: "iSCSI target",
  s3: "S3 bucket, for backups",
};

const NfsFields = ({ nfs, path }: Pool["spec"]): ReactNode => (
  <>
    <Row>
      <Input name="server" label="Server" placeholder="nas.example.org" defaultValue={nfs?.server} required />
      <Input name="export" label="Export" placeholder="/srv/vms" defaultValue={nfs?.export} required />
    </Row>
    <Input name="path" label="Mount point" placeholder={`${MOUNT_ROOT}/NAME`} defaultValue={path} readOnly={!!path} />
    <Input name="options" label="Mount options" hint="Optional, such as vers=4.1." defaultValue={nfs?.options} />
  </>
);

const IscsiFields = ({ iscsi }: Pool["spec"]): ReactNode => (
  <>
    <Row>
      <Input name="portal" label="Portal" placeholder="10.0.0.5:3260" defaultValue={iscsi?.portal} required />
      <Input name="target" label="Target" placeholder="iqn.…" defaultValue={iscsi?.target} required />
    </Row>
    <Row>
      <Input name="user" label="CHAP user" placeholder="None" defaultValue={iscsi?.auth?.user} />
      <Input
        name="password"
        label="CHAP password"
        type="password"
        autoComplete="new-password"
        placeholder={iscsi?.auth ? "Unchanged" : ""}
      />
    </Row>
  </>
);

const DirectoryFields = ({ path, trust_locks }: Pool["spec"]): ReactNode => (
  <>
    <Input name="path" label="Path" placeholder="/mnt/vms" defaultValue={path} readOnly={!!path} required />
    <Checkbox
      name="trust_locks"
      label="Trust file locks for high availability"
      hint="HA VMs in this pool then need no BMC. Only safe if locks work across hosts, and a host that loses them can no longer write."
      defaultChecked={trust_locks}
    />
  </>
);

const LimitFields = ({ overcommit_percent, alarm_percent }: Pool["spec"]): ReactNode => (
  <Row>
    <Input
      name="overcommit_percent"
      label="Provisioning limit, %"
      inputMode="numeric"
      placeholder="No limit"
      hint="Above 100 allows overcommit."
      defaultValue={overcommit_percent ?? ""}
    />
    <Input
      name="alarm_percent"
      label="Warn at, % used"
      inputMode="numeric"
      placeholder="85"
      defaultValue={alarm_percent ?? ""}
    />
  </Row>
);

const LockTimeoutField = ({ lock_timeout_s }: Pool["spec"]): ReactNode => (
  <Input
    name="lock_timeout_s"
    label="Lock timeout, seconds"
    inputMode="numeric"
    placeholder="90 for NFS, otherwise 0"
    hint="How long the storage keeps a dead host's locks. Used for the HA forecast."
    defaultValue={lock_timeout_s ?? ""}
  />
);

const FailoverField = ({ failover }: Pool["spec"]): ReactNode => (
  <Checkbox
    name="failover"
    label="Allow failovers"
    hint="Clusters that share the pool may take VMs over from each other. This one then stops the VMs that another claims."
    defaultChecked={failover}
  />
);

function PoolFields({ type, pool }: { type: PoolType; pool?: Pool }): ReactNode {
  const [spec, hasFiles] = [pool?.spec ?? {}, type === "nfs" || type === "directory"];
  return (
    <>
      {type === "nfs" && <NfsFields {...spec} />}
      {type === "iscsi" && <IscsiFields {...spec} />}
      {type === "ceph" && <CephFields {...spec} />}
      {type === "san" && <SanFields pool={pool} />}
      {type === "s3" && <BucketFields {...spec} />}
      {type === "directory" && <DirectoryFields {...spec} />}
      <Input name="description" label="Description" defaultValue={spec.description} />
      {(hasFiles || type === "ceph" || type === "san") && <LimitFields {...spec} />}
      {hasFiles && <LockTimeoutField {...spec} />}
    </>
  );
}

export function AddPool(): ReactNode {
  const [type, setType] = useState<PoolType>("nfs");
  const add = async (values: Values): Promise<string> => {
    const { metadata } = await create("Pool", {
      metadata: { name: values.text("name") },
      spec: poolSpecOf(type, values),
    });
    return `Added pool ${metadata.name}`;
  };
  return (
    <FormDialog title="Add a storage pool" submit="Add pool" onSubmit={add}>
      <Input name="name" label="Name" required />
      <Select
        name="kind"
        label="Kind"
        options={Object.entries(TYPES)}
        onChange={({ target }) => setType(target.value as PoolType)}
      />
      <PoolFields type={type} />
      {BACKUP_TYPES.includes(type) && <EncryptionFields isDefault={type === "s3"} />}
      {BACKUP_TYPES.includes(type) && (
        <Checkbox
          name="follow"
          label="Only read the backups of another cluster"
          hint="They are listed as they come, and can be restored. Nothing is written there."
        />
      )}
      {BACKUP_TYPES.includes(type) && <FailoverField />}
      {type !== "iscsi" && (
        <Checkbox
          name="adopt"
          label="Take it over from another cluster"
          hint="For disaster recovery. The other cluster can no longer use it."
        />
      )}
    </FormDialog>
  );
}

export function EditPool({ pool }: { pool: Pool }): ReactNode {
  const type = typeOfPool(pool);
  return (
    <EditDialog
      title={`Edit ${pool.metadata.name}`}
      object={pool}
      read={(values) => ({ spec: poolSpecOf(type, values) })}
    >
      <PoolFields type={type} pool={pool} />
      {BACKUP_TYPES.includes(type) && <EncryptionFields stored={pool.spec} />}
      {BACKUP_TYPES.includes(type) && <FailoverField {...pool.spec} />}
      {type !== "local" && (
        <Checkbox
          name="maintenance"
          label="Maintenance mode"
          hint="Hosts stop using the pool, and VMs that need it cannot start."
          defaultChecked={pool.spec.maintenance}
        />
      )}
    </EditDialog>
  );
}

export function DrainPool({ name }: { name: string }): ReactNode {
  const others = sharedPools(useAll("Pool").data, "drain")
    .map(({ metadata }) => metadata.name)
    .filter((other) => other !== name);
  const drain = async (values: Values): Promise<string> => {
    await startTask("Pool", name, {
      drain_pool: { to: values.text("to"), bandwidth_mib_s: values.integer("bandwidth_mib_s") },
    });
    return `Draining ${name}`;
  };
  return (
    <FormDialog title={`Drain ${name}`} submit="Drain" onSubmit={drain}>
      <p>All disks and volumes move to another pool while their VMs keep running. Backups and images stay.</p>
      <Select
        name="to"
        label="Destination pool"
        options={others}
        hint={others.length === 0 ? "Add another shared pool first." : undefined}
        required
      />
      <BandwidthField />
    </FormDialog>
  );
}

export function VerifyBackups({ name }: { name: string }): ReactNode {
  const verify = (values: Values): Promise<string> =>
    startTask("Pool", name, { check_backups: { verify: !values.flag("quick") } }).then(
      () => `Verifying the backups in ${name}`,
    );
  return (
    <FormDialog shape="box" title={`Verify the backups in ${name}`} submit="Verify" onSubmit={verify}>
      <p>Reads every backup, marks damaged ones, and adds any that the cluster does not know about.</p>
      <Checkbox name="quick" label="Quick scan" hint="Does not read the backups' data." />
    </FormDialog>
  );
}
