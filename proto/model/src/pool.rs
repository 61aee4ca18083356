//! Storage pools: directories that several hosts share, such as an NFS mount, for the disks of VMs; and iSCSI targets, whose LUNs are
//! volumes.
//!
//! The directory is mounted by the hosts or by administrators. A marker file in it identifies the pool: a host that cannot read the marker
//! does not have the pool, even if there is a directory at the path. An iSCSI target needs no marker, because its name is unique.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::backup_key::BackupKey;
use crate::backup_plan::{BackupPlan, DEFAULT_SCHEDULE, KeepRules, ScheduleStatus};
use crate::capabilities::{DriverName, HostPool, Lun};
use crate::ceph::CephPool;
use crate::invalid::in_range;
use crate::iscsi::IscsiTarget;
use crate::nfs::NfsShare;
use crate::pool_kind::{PoolFacts, PoolKind, PoolVerb, kind_of};
use crate::pool_room::{ALARM_PERCENT, OVERCOMMIT_PERCENT, PoolRoom};
use crate::s3::S3Bucket;
use crate::san::{LockHolder, SanLun};
use crate::timetable::Timetable;
use crate::vm::device::validate_path;
use crate::{HostId, Invalid, Level, Name, PoolId, Resource, Secret, Shared, Timestamp};

/// Longest description, bytes.
const DESCRIPTION_MAX: u64 = 1_024;
/// Most named schedules of a pool: the leader compares each with every VM every few seconds.
const SCHEDULES_MAX: u64 = 16;
/// For how long Linux's NFS server keeps the locks of a dead client by default, s: `lease-time` in nfs.conf(5).
const NFS_LOCK_TIMEOUT_S: u32 = 90;
/// Folder in which hosts mount shares for pools without a path. It is not below /var/lib/dunlin, because everything there belongs to the
/// controller of the machine.
const MOUNTS: &str = "/var/lib/dunlin-pools";
/// The problem that a host reports once it has followed [`PoolSpec::remove_directory`].
pub const DIRECTORY_REMOVED: &str = "its directory was removed";
/// How the problem begins if the host could not follow it.
pub const DIRECTORY_KEPT: &str = "its directory cannot be removed";
/// How the warning of a host begins that cannot remove what was deleted.
pub const REMOVAL_FAILS: &str = "cannot remove the data of";
/// What hosts report as the preparer of a followed pool. Its marker names a host of another cluster, and may change.
pub const FOLLOWED: HostId = HostId(Uuid::nil());

/// One storage pool.
pub type Pool = Resource<PoolId, PoolSpec, PoolStatus>;

/// Settings of a storage pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PoolSpec {
    /// Description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Absolute path of the directory, the same on every host that has the pool. Empty for a pool of LUNs, which has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// If the directory belongs to a pool of another cluster, take it over. The other cluster can no longer use it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub adopt: bool,
    /// The storage belongs to another cluster. This one lists its backups and restores from them. It changes none of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follow: bool,
    /// The host that creates the directory if it is missing, until the pool is prepared. None: the directory has to exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub create_on: Option<Name>,
    /// The hosts remove the directory if it is empty, and do not use the pool while this is set. Only for a pool that nothing uses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remove_directory: bool,
    /// Schedule of backups of VMs into the pool. It is shown under the name `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupPlan>,
    /// More schedules of backups, by their names; at most 16. Each keeps its own backups.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schedules: BTreeMap<Name, BackupPlan>,
    /// When all backups in the pool are verified. None: only on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify: Option<Timetable>,
    /// NFS share that the hosts mount at the path. None: an administrator has mounted the directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nfs: Option<NfsShare>,
    /// iSCSI target whose LUNs are the volumes of the pool. None: the pool is a directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub iscsi: Option<IscsiTarget>,
    /// Pool in Ceph whose RBD images are the volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ceph: Option<CephPool>,
    /// LUN on a SAN whose logical volumes are the volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub san: Option<SanLun>,
    /// S3 bucket that holds the backups. Such a pool has no volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<Shared<S3Bucket>>,
    /// Key that encrypts the backups: 64 random hex digits. It is never shown, so keep a copy. None: no encryption; an update keeps the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_key: Option<Secret>,
    /// The pool is the storage of each host itself. Only the pool `local` is, which every cluster has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
    /// How much of the pool may be promised to volumes and disks of VMs together, in percent of its size, 1 to 10000. None: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overcommit_percent: Option<u32>,
    /// How much of the pool may be used before it counts as nearly full, in percent, 1 to 99. None: 85.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alarm_percent: Option<u32>,
    /// No host uses the pool: VMs that need it wait, and its share is unmounted once nothing uses it. Not for the pool `local`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub maintenance: bool,
    /// File locks in the directory hold between hosts, and a host that has lost them cannot write any more. Highly available VMs then need
    /// no BMC there. That is assumed of NFS shares that the hosts mount themselves.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trust_locks: bool,
    /// For how long the storage keeps the locks of a dead host, s, up to 3600. Only for forecasts. None: 90 for an NFS share, otherwise 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock_timeout_s: Option<u32>,
    /// Clusters that share the pool may take VMs over from each other. This cluster then stops a VM that another has claimed there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failover: bool,
}

/// State of a storage pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PoolStatus {
    /// The host that prepared the directory. None: no host has yet, and no VM can use the pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prepared_by: Option<HostId>,
    /// UIDs of VMs and volumes that have data in the pool, and that the cluster does not know: the first 100. Determined when the pool is read.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub leftovers: BTreeSet<Uuid>,
    /// The pool is being adopted again: its storage gets a new marker, and is never formatted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub readopting: bool,
    /// The host that prepares the directory, removes deleted volumes and the disks of deleted VMs from it, and writes there what images and
    /// templates are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeper: Option<HostId>,
    /// The host that is changing the metadata of a pool on a SAN.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock: Option<LockHolder>,
    /// Deleted volumes and VMs whose files are still to be removed from the pool, by their uids.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub discard: BTreeSet<Uuid>,
    /// When the schedule of backups was first followed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planned: Option<Timestamp>,
    /// VMs that got no backup for twice as long as the schedule says, and why.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub overdue: BTreeMap<Name, String>,
    /// State of each schedule of backups, by its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schedules: BTreeMap<Name, ScheduleStatus>,
    /// When the last verification began that has read all backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<Timestamp>,
    /// When the next verification is due. Determined when the pool is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_verification: Option<Timestamp>,
    /// Backups are marked for all damage that hosts had met by this time, which is of the storage's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage_checked: Option<Timestamp>,
    /// What each host sees of the pool, by the name of the host. Determined when the pool is read.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<Name, HostPool>,
    /// LUNs that hosts see, and the volume that each of them is. Determined when the pool is read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub luns: Vec<Lun>,
    /// Deleted volumes whose files are still to be removed from their hosts, by their uids. Only in the pool `local`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub discard_on: BTreeMap<Uuid, HostId>,
    /// Size of the pool, and how much of it is used, free and promised. All but the size is determined when the pool is read.
    #[serde(default, skip_serializing_if = "PoolRoom::is_unknown")]
    pub room: PoolRoom,
    /// Since when the pool is nearly full. None: it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nearly_full: Option<Timestamp>,
    /// What can be done with the pool, one word for each. Determined when the pool is read.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub verbs: BTreeSet<String>,
    /// Rises whenever this cluster has news for the other sites.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub site_sequence: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde calls it so.
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl PoolSpec {
    /// Where the share of a pool is mounted if its spec has no path.
    #[must_use]
    pub fn usual_path(pool: &Name) -> String {
        format!("{MOUNTS}/{pool}")
    }

    /// The kind of this pool.
    #[must_use]
    pub fn kind(&self) -> PoolKind<'_> {
        kind_of!(self.local, self)
    }

    /// Do locks keep a host that has failed from writing to disks in the pool?
    #[must_use]
    pub fn has_trusted_locks(&self) -> bool {
        // With these options of nfs(5) the server does not learn of locks.
        let is_local = |option: &str| ["nolock", "local_lock=all", "local_lock=posix"].contains(&option);
        self.nfs.as_ref().map_or(self.trust_locks, |share| !share.options.split(',').any(is_local))
    }

    /// For how long the locks of a dead host keep its VMs from starting elsewhere, s.
    #[must_use]
    pub fn lock_timeout_s(&self) -> u32 {
        self.lock_timeout_s.unwrap_or(if self.nfs.is_some() { NFS_LOCK_TIMEOUT_S } else { 0 })
    }

    /// What follows from its kind, and from whether it is followed.
    #[must_use]
    pub fn facts(&self) -> PoolFacts {
        self.kind().facts().if_followed(self.follow)
    }

    /// Does the pool support the operation?
    #[must_use]
    pub fn can(&self, verb: PoolVerb) -> bool {
        self.facts().verbs.contains(&verb)
    }

    /// What can be done with the pool: see [`PoolStatus::verbs`].
    #[must_use]
    pub fn verbs(&self) -> BTreeSet<String> {
        self.facts().verbs.iter().map(|verb| verb.as_str().to_owned()).collect()
    }

    /// Refuses the operation `verb` if the pool does not support it. `field` is the field of the request that asks for it.
    pub fn refuse_without(&self, verb: PoolVerb, field: &str, pool: &Name) -> Result<(), Invalid> {
        let PoolFacts { verbs, refusal: [why, instead], .. } = self.facts();
        if verbs.contains(&verb) {
            return Ok(());
        }
        Err(Invalid::new(field, format!("pool {pool} {why}"), instead))
    }

    /// Refuses a driver that cannot open the pool's volumes.
    pub fn refuse_driver(&self, driver: DriverName, field: &str, pool: &Name) -> Result<(), Invalid> {
        if driver == DriverName::Qemu || !self.kind().is_block_storage() {
            return Ok(());
        }
        Err(Invalid::new(
            field,
            format!("the driver {driver} cannot open the volumes of pool {pool}"),
            "the driver qemu, or another pool",
        ))
    }

    /// Its secrets, each with the path of its field.
    pub fn secrets_mut(&mut self) -> Vec<(&'static str, &mut Secret)> {
        let mut logins = Vec::new();
        if let Some(auth) = self.iscsi.as_mut().and_then(|target| target.auth.as_mut()) {
            logins.push(("spec.iscsi.auth.password", auth));
        }
        if let Some(CephPool { auth, guest_auth, .. }) = &mut self.ceph {
            logins.extend([("spec.ceph.auth.password", auth), ("spec.ceph.guest_auth.password", guest_auth)]);
        }
        let mut secrets: Vec<_> =
            logins.into_iter().filter_map(|(field, auth)| Some((field, auth.password.as_mut()?))).collect();
        if let Some(S3Bucket { access_key, secret_key, .. }) = self.s3.as_deref_mut() {
            secrets.extend([("spec.s3.access_key", access_key), ("spec.s3.secret_key", secret_key)]);
        }
        secrets.extend(self.backup_key.as_mut().map(|key| ("spec.backup_key", key)));
        secrets
    }

    /// What identifies the storage among others of its kind. The addresses of its servers do not, since they may change.
    #[must_use]
    pub fn place(&self) -> String {
        match self.kind() {
            PoolKind::Local | PoolKind::Directory | PoolKind::Nfs(_) => self.path.clone(),
            PoolKind::Iscsi(target) => target.target.clone(),
            PoolKind::Ceph(ceph) => format!("{}/{}", ceph.pool, ceph.namespace),
            PoolKind::San(lun) => lun.wwid.clone(),
            PoolKind::S3(s3) => format!("{}/{}", s3.bucket, s3.prefix),
        }
    }

    /// Refuses a description that is too long, and an invalid path, share or target.
    pub fn validate(&self) -> Result<(), Invalid> {
        if self.remove_directory && self.nfs.is_some() {
            return Err(Invalid::new("spec.remove_directory", "a share belongs to its server", "false"));
        }
        in_range("spec.description (bytes)", self.description.len() as u64, 0..=DESCRIPTION_MAX)?;
        if let Some(key) = self.backup_key.as_ref().filter(|key| key.expose() != Secret::REDACTED) {
            key.expose().parse::<BackupKey>()?;
        }
        if self.failover
            && (!self.kind().has_backups() || self.s3.as_ref().is_some_and(|bucket| bucket.as_of.is_some()))
        {
            return Err(Invalid::new(
                "spec.failover",
                "sites cannot share such a pool",
                "a directory, or an S3 bucket as it is now",
            ));
        }
        if self.follow {
            self.refuse_writes()?;
        }
        match self.kind() {
            PoolKind::Local => return self.refuse_directory("the pool is the storage of each host itself"),
            PoolKind::Iscsi(target) => {
                target.validate().map_err(|e| e.under("spec.iscsi"))?;
                return self.refuse_directory("a pool of LUNs has no directory");
            }
            PoolKind::Ceph(pool) => pool.validate().map_err(|e| e.under("spec.ceph"))?,
            PoolKind::San(lun) => lun.validate().map_err(|e| e.under("spec.san"))?,
            PoolKind::S3(bucket) => {
                bucket.validate().map_err(|e| e.under("spec.s3"))?;
                if bucket.as_of.is_some() && !self.follow {
                    return Err(Invalid::new("spec.s3.as_of", "the past is read-only", "a followed pool"));
                }
                self.refuse_directory("the pool is an S3 bucket")?;
                return self.validate_schedules();
            }
            PoolKind::Directory | PoolKind::Nfs(_) => {}
        }
        if let Some(percent) = self.overcommit_percent {
            in_range("spec.overcommit_percent", percent.into(), OVERCOMMIT_PERCENT)?;
        }
        if let Some(percent) = self.alarm_percent {
            in_range("spec.alarm_percent", percent.into(), ALARM_PERCENT)?;
        }
        if self.kind().is_block_storage() {
            return self.refuse_directory(&format!("the pool {}", self.kind().facts().refusal[0]));
        }
        in_range("spec.lock_timeout_s", self.lock_timeout_s.unwrap_or(0).into(), 0..=3_600)?;
        validate_path("spec.path", &self.path)?;
        if let Some(share) = &self.nfs {
            share.validate().map_err(|e| e.under("spec.nfs"))?;
            refuse_root(&self.path)?;
        }
        self.validate_schedules()
    }

    /// Refuses the settings of a followed pool that would change its storage.
    fn refuse_writes(&self) -> Result<(), Invalid> {
        if !self.kind().has_backups() {
            return Err(Invalid::new(
                "spec.follow",
                "such a pool has no backups",
                "a directory or an S3 bucket",
            ));
        }
        let writing = [
            ("spec.adopt", self.adopt),
            ("spec.create_on", self.create_on.is_some()),
            ("spec.remove_directory", self.remove_directory),
            // With failovers, its schedules are for the VMs that this cluster has taken over.
            ("spec.backups", self.backups.is_some() && !self.failover),
            ("spec.schedules", !self.schedules.is_empty() && !self.failover),
        ];
        let refusal = |(field, _)| Invalid::new(field, "a followed pool is read-only", "none");
        writing.into_iter().find(|(_, is_set)| *is_set).map(refusal).map_or(Ok(()), Err)
    }

    fn validate_schedules(&self) -> Result<(), Invalid> {
        self.backups.iter().try_for_each(BackupPlan::validate).map_err(|e| e.under("spec.backups"))?;
        in_range("spec.schedules (number)", self.schedules.len() as u64, 0..=SCHEDULES_MAX)?;
        for (name, plan) in &self.schedules {
            let field = format!("spec.schedules[{name}]");
            if name.as_str() == DEFAULT_SCHEDULE {
                return Err(Invalid::new(
                    field,
                    "is the name of the schedule in spec.backups",
                    "another name",
                ));
            }
            plan.validate().map_err(|e| e.under(&field))?;
        }
        self.verify.iter().try_for_each(Timetable::validate).map_err(|e| e.under("spec.verify"))
    }

    /// Refuses time zones that this release does not know. It is for requests: `apply` does not know the rules of time zones.
    pub fn refuse_unknown_zones(&self) -> Result<(), Invalid> {
        let check = |field: &str, times: &Timetable| times.refuse_unknown_zone().map_err(|e| e.under(field));
        self.backups.iter().try_for_each(|plan| check("spec.backups", &plan.timetable()))?;
        for (name, plan) in &self.schedules {
            check(&format!("spec.schedules[{name}]"), &plan.timetable())?;
        }
        self.verify.iter().try_for_each(|times| check("spec.verify", times))
    }

    /// All schedules of backups, with their names.
    pub fn plans(&self) -> impl Iterator<Item = (Name, &BackupPlan)> {
        let default = DEFAULT_SCHEDULE.parse().ok().zip(self.backups.as_ref());
        default.into_iter().chain(self.schedules.iter().map(|(name, plan)| (name.clone(), plan)))
    }

    /// The lowest feature level at which every controller can read it.
    #[must_use]
    pub fn level(&self) -> Level {
        if self.failover
            || self.plans().any(|(_, plan)| plan.every_min.is_some())
            || self.verify.as_ref().is_some_and(|times| times.every_min.is_some())
        {
            return Level::SITES;
        }
        if self.plans().any(|(_, plan)| plan.copy_from.is_some()) {
            return Level::BACKUP_COPIES;
        }
        if self.follow {
            return Level::POOL_OWNERSHIP;
        }
        if self.ceph.as_ref().is_some_and(|ceph| ceph.data_pool.is_some()) {
            return Level::DATA_POOLS;
        }
        if self.kind().is_block_storage() {
            return Level::BLOCK_POOLS;
        }
        if self.s3.is_some() || self.backup_key.is_some() {
            return self.s3.as_deref().map_or(Level::OFF_SITE_BACKUPS, S3Bucket::level);
        }
        if self.create_on.is_some() || self.remove_directory {
            return Level::HOST_FILES;
        }
        if self.trust_locks || self.lock_timeout_s.is_some() {
            return Level::HIGH_AVAILABILITY;
        }
        if !self.schedules.is_empty() || self.verify.is_some() {
            return Level::BACKUP_SCHEDULES;
        }
        self.backups.as_ref().map_or(Level::POOLS, BackupPlan::level)
    }

    /// Leaves out what a client at that level does not know.
    pub(crate) fn lower(&mut self, level: Level) {
        if level < Level::BACKUP_COPIES {
            self.backups.iter_mut().chain(self.schedules.values_mut()).for_each(|plan| plan.copy_from = None);
        }
        if level < Level::SITES {
            self.failover = false;
            self.backups.iter_mut().chain(self.schedules.values_mut()).for_each(|plan| plan.every_min = None);
            self.verify.iter_mut().for_each(|times| times.every_min = None);
        }
        self.follow &= level >= Level::POOL_OWNERSHIP;
        if let Some(ceph) = self.ceph.as_mut().filter(|_| level < Level::DATA_POOLS) {
            ceph.data_pool = None;
        }
        if let Some(bucket) = self.s3.as_deref_mut().filter(|bucket| bucket.level() > level) {
            (bucket.lock_days, bucket.as_of) = (None, None);
        }
        if level < Level::BLOCK_POOLS {
            (self.ceph, self.san) = (None, None);
        }
        if level < Level::OFF_SITE_BACKUPS {
            (self.s3, self.backup_key) = (None, None);
        }
        if level < Level::HOST_FILES {
            (self.create_on, self.remove_directory) = (None, false);
        }
        if level < Level::HIGH_AVAILABILITY {
            (self.trust_locks, self.lock_timeout_s) = (false, None);
        }
        if level < Level::BACKUP_SCHEDULES {
            (self.schedules, self.verify) = (BTreeMap::new(), None);
            if let Some(plan) = &mut self.backups {
                (plan.days, plan.time_zone) = (BTreeSet::new(), String::new());
                plan.keep = KeepRules { yearly: 0, ..plan.keep };
            }
        }
    }

    /// Refuses settings that only a shared directory can have, and those of a second kind of pool.
    fn refuse_directory(&self, why: &str) -> Result<(), Invalid> {
        // Lists all fields, so that a new one does not compile until it is considered here.
        let Self {
            description: _,
            path,
            adopt,
            follow: _,
            failover: _,
            create_on,
            remove_directory,
            backups,
            schedules,
            verify,
            nfs,
            iscsi,
            ceph,
            san,
            s3,
            backup_key,
            local,
            overcommit_percent,
            alarm_percent,
            maintenance,
            trust_locks,
            lock_timeout_s,
        } = self;
        let (kind, is_block_storage) = (self.kind(), self.kind().is_block_storage());
        let has_backups = kind.has_backups();
        let only_directories = [
            ("spec.iscsi", iscsi.is_none() || matches!(kind, PoolKind::Iscsi(_))),
            ("spec.ceph", ceph.is_none() || matches!(kind, PoolKind::Ceph(_))),
            ("spec.san", san.is_none() || matches!(kind, PoolKind::San(_))),
            ("spec.s3", s3.is_none() || matches!(kind, PoolKind::S3(_))),
            ("spec.backup_key", backup_key.is_none() || has_backups),
            ("spec.maintenance", !(*local && *maintenance)),
            ("spec.path", path.is_empty()),
            ("spec.nfs", nfs.is_none()),
            ("spec.adopt", !adopt || is_block_storage || has_backups),
            ("spec.create_on", create_on.is_none()),
            ("spec.remove_directory", !remove_directory),
            ("spec.backups", backups.is_none() || has_backups),
            ("spec.schedules", schedules.is_empty() || has_backups),
            ("spec.verify", verify.is_none() || has_backups),
            ("spec.overcommit_percent", overcommit_percent.is_none() || is_block_storage),
            ("spec.alarm_percent", alarm_percent.is_none() || is_block_storage),
            ("spec.trust_locks", !trust_locks),
            ("spec.lock_timeout_s", lock_timeout_s.is_none()),
        ];
        match only_directories.into_iter().find(|(_, is_unset)| !is_unset) {
            Some((field, _)) => Err(Invalid::new(field, why, "none")),
            None => Ok(()),
        }
    }
}

/// Refuses to mount at the root directory of the host.
fn refuse_root(path: &str) -> Result<(), Invalid> {
    if path.split('/').all(str::is_empty) {
        return Err(Invalid::new("spec.path", "nothing can be mounted at /", "the path of a directory"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The path of a directory is absolute and has no `..`.
    #[test]
    fn a_pool_is_at_a_path() {
        let check = |path: &str, refused: &str| {
            let spec = PoolSpec { path: path.to_owned(), ..PoolSpec::default() };
            let problem = spec.validate().map_err(|e| e.field).err().unwrap_or_default();
            assert_eq!(problem, refused, "{path:?}");
        };
        check("/srv/vms", "");
        check("srv/vms", "spec.path");
        check("/srv/../etc", "spec.path");
        check("", "spec.path");
        let limits = |overcommit, alarm| PoolSpec {
            path: "/srv/vms".to_owned(),
            overcommit_percent: Some(overcommit),
            alarm_percent: Some(alarm),
            ..PoolSpec::default()
        };
        limits(150, 90).validate().unwrap();
        assert_eq!(limits(0, 90).validate().unwrap_err().field, "spec.overcommit_percent");
        assert_eq!(limits(150, 100).validate().unwrap_err().field, "spec.alarm_percent");
    }

    /// A share is mounted at the default path, unless the pool has another one.
    #[test]
    fn a_share_is_mounted_somewhere() {
        let check = |path: String, share: &str, refused: &str| {
            let nfs = Some(NfsShare { export: share.to_owned(), .."nas:/".parse().unwrap() });
            let spec = PoolSpec { path, nfs, ..PoolSpec::default() };
            assert_eq!(spec.validate().map_err(|e| e.field).err().unwrap_or_default(), refused, "{spec:?}");
        };
        let usual = || PoolSpec::usual_path(&"share".parse().unwrap());
        check(usual(), "/vms", "");
        check("/srv/vms".to_owned(), "/vms", "");
        check("//".to_owned(), "/vms", "spec.path");
        check(usual(), "vms", "spec.nfs.export");
    }

    /// A pool of LUNs has no settings that need a directory or files.
    #[test]
    fn luns_are_in_no_directory() {
        let target: IscsiTarget = "iscsi://nas/iqn.2026-01.org.example:tank".parse().unwrap();
        let luns = || PoolSpec { iscsi: Some(target.clone()), ..PoolSpec::default() };
        let check = |spec: PoolSpec, refused: &str| {
            assert_eq!(spec.validate().map_err(|e| e.field).err().unwrap_or_default(), refused, "{spec:?}");
        };
        check(luns(), "");
        check(PoolSpec { maintenance: true, ..luns() }, "");
        check(PoolSpec { path: "/srv/vms".to_owned(), ..luns() }, "spec.path");
        check(PoolSpec { nfs: Some("nas:/vms".parse().unwrap()), ..luns() }, "spec.nfs");
        check(PoolSpec { backups: Some(BackupPlan::default()), ..luns() }, "spec.backups");
        check(PoolSpec { adopt: true, ..luns() }, "spec.adopt");
        check(PoolSpec { overcommit_percent: Some(150), ..luns() }, "spec.overcommit_percent");
        let unnamed = IscsiTarget { target: String::new(), ..target.clone() };
        check(PoolSpec { iscsi: Some(unnamed), ..luns() }, "spec.iscsi.target");
        let pool = "san".parse().unwrap();
        let refused = |spec: PoolSpec| spec.refuse_without(PoolVerb::Disks, "spec.pool", &pool).is_err();
        assert!(refused(luns()) && !refused(PoolSpec::default()));
    }

    /// The pool `local` needs no settings, and cannot keep backups.
    #[test]
    fn a_host_is_no_share() {
        let local = || PoolSpec { local: true, ..PoolSpec::default() };
        let check = |spec: PoolSpec, refused: &str| {
            assert_eq!(spec.validate().map_err(|e| e.field).err().unwrap_or_default(), refused, "{spec:?}");
        };
        check(PoolSpec { description: "disks of the hosts".to_owned(), ..local() }, "");
        check(PoolSpec { path: "/srv/vms".to_owned(), ..local() }, "spec.path");
        check(PoolSpec { nfs: Some("nas:/vms".parse().unwrap()), ..local() }, "spec.nfs");
        let target = "iscsi://nas/iqn.2026-01.org.example:tank".parse().unwrap();
        check(PoolSpec { iscsi: Some(target), ..local() }, "spec.iscsi");
        check(PoolSpec { backups: Some(BackupPlan::default()), ..local() }, "spec.backups");
        check(PoolSpec { maintenance: true, ..local() }, "spec.maintenance");
        let pool = "local".parse().unwrap();
        let refused = |spec: PoolSpec, verb| spec.refuse_without(verb, "spec.pool", &pool).is_err();
        assert!(refused(local(), PoolVerb::Backups) && !refused(local(), PoolVerb::Disks));
        assert!(!refused(PoolSpec::default(), PoolVerb::Backups));
    }
}
