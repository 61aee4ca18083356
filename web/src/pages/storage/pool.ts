// What kind of storage a pool is, and how its form becomes its spec.

import type { Pool } from "../../api/types";
import type { Values } from "../../ui/values";
import { canonicalWwid, cephOf, warningsOf } from "./blockPool";

/** Where hosts mount NFS shares by default, as with `dunlin pool create`. The API has no default. */
export const MOUNT_ROOT = "/var/lib/dunlin-pools";

export type PoolType = "local" | "nfs" | "iscsi" | "ceph" | "san" | "s3" | "directory";

export const typeOfPool = ({ spec }: Pool): PoolType =>
  (["local", "nfs", "iscsi", "ceph", "san", "s3"] as const).find((type) => spec[type]) ?? "directory";

export type PoolVerb = "backups" | "disks" | "drain" | "linked_disks" | "moves" | "recovery" | "upload" | "volumes";

export const supports = ({ status }: Pool, verb: PoolVerb): boolean => !!status.verbs?.includes(verb);

/** The pools that all hosts share, and that support an operation. */
export const sharedPools = (pools: Pool[] | undefined, verb: PoolVerb): Pool[] =>
  pools?.filter((pool) => !pool.spec.local && supports(pool, verb)) ?? [];

/** Those of a followed pool are for the VMs that this cluster has taken over. */
export const takesSchedules = (pool: Pool): boolean => !!pool.spec.failover || supports(pool, "backups");

export const BACKUP_TYPES: PoolType[] = ["directory", "nfs", "s3"];

export function locationOf({ spec: { local, nfs, iscsi, ceph, san, s3, path } }: Pool): string {
  if (local) return "On each host";
  if (ceph) return `Ceph ${ceph.pool}/${ceph.namespace}`;
  if (san) return `SAN ${san.wwid}`;
  if (s3) return `S3 ${[s3.endpoint, s3.bucket, s3.prefix].filter(Boolean).join("/")}`;
  if (nfs) return `NFS ${nfs.server}:${nfs.export}`;
  return iscsi ? `iSCSI ${iscsi.portal}` : (path ?? "");
}

export function stateOfPool(pool: Pool): string {
  const { spec, status } = pool;
  if (spec.maintenance) return "Maintenance";
  if (Object.values(status.hosts ?? {}).some(({ problem }) => problem)) return "Warning";
  if (status.nearly_full) return "Nearly full";
  return warningsOf(pool).length > 0 ? "Warning" : "Ready";
}

function bucketOf(values: Values): Pool["spec"]["s3"] {
  const server = values.text("endpoint").toLowerCase().replace(/\/+$/, "");
  return {
    endpoint: server.includes("://") ? server : `https://${server}`,
    bucket: values.text("bucket"),
    prefix: values.text("prefix").split("/").filter(Boolean).join("/"),
    region: values.optional("region"),
    ca: values.optional("ca"),
    virtual_hosted: values.flag("virtual_hosted"),
    access_key: values.text("access_key"),
    secret_key: values.text("secret_key"),
    lock_days: values.integer("lock_days"),
    as_of: values.optional("as_of"),
  };
}

export function poolSpecOf(type: PoolType, values: Values): Pool["spec"] {
  const user = values.optional("user");
  const auth = user ? { user, password: values.raw("password") || undefined } : undefined;
  const locations = {
    nfs: {
      path: values.optional("path") ?? `${MOUNT_ROOT}/${values.text("name")}`,
      nfs: { server: values.text("server"), export: values.text("export"), options: values.optional("options") },
    },
    iscsi: { iscsi: { portal: values.text("portal"), target: values.text("target"), auth } },
    directory: { path: values.text("path"), trust_locks: values.flag("trust_locks") },
    ceph: { ceph: cephOf(values) },
    san: { san: { wwid: canonicalWwid(values.text("wwid")), wipe: values.flag("wipe") } },
    s3: { s3: bucketOf(values) },
    local: {},
  };
  return {
    ...locations[type],
    description: values.text("description"),
    overcommit_percent: values.integer("overcommit_percent"),
    alarm_percent: values.integer("alarm_percent"),
    lock_timeout_s: values.integer("lock_timeout_s"),
    backup_key: values.optional("backup_key"),
    adopt: values.flag("adopt"),
    follow: values.flag("follow"),
    failover: values.flag("failover"),
    maintenance: values.flag("maintenance"),
  };
}
