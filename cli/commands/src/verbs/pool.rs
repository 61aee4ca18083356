//! Commands for storage pools.

mod bucket;
mod key;
mod keyrings;
mod leftovers;
mod ownership;
mod readiness;
mod recover;
mod room;
mod schedule;
mod server;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use dunlin_client::idempotency_key;
use dunlin_model::capabilities::HostPool;
use dunlin_model::ceph::CephPool;
use dunlin_model::iscsi::IscsiTarget;
use dunlin_model::nfs::NfsShare;
use dunlin_model::pool::{Pool, PoolSpec, PoolStatus};
use dunlin_model::pool_kind::PoolKind;
use dunlin_model::s3::S3Bucket;
use dunlin_model::san::SanLun;
use dunlin_model::task::Act;
use dunlin_model::{Kind, Name, Object, PoolId};

use self::bucket::BucketArgs;
use self::key::KeyArgs;
use self::keyrings::KeyringArgs;
use self::recover::RecoverArgs;
use self::room::RoomArgs;
use self::schedule::ScheduleArgs;
use self::server::ServerArgs;
use super::Session;
use super::load::{self, StatsArgs};
use super::shared::objects::{self, create, delete_and_print, new_object};
use super::shared::{listing, tasks};
use crate::args::{ListArgs, SpeedArgs, WaitArgs, on_off};
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads, age, mib};
use crate::output::{self, Surroundings};
use crate::wait;

#[derive(Debug, Subcommand)]
pub enum PoolVerb {
    /// Create a storage pool from a shared directory, a Ceph pool, a LUN on a SAN, an iSCSI target's LUNs or an S3 bucket
    Create(Box<CreateArgs>),
    /// Change a storage pool's description, server, limits, or backup and verification schedules
    Set(Box<SetArgs>),
    /// List storage pools
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one storage pool
    Show { name: String },
    /// Show a storage pool's space usage history
    Stats(StatsArgs),
    /// List backup and verification schedules with their next run times
    Schedules {
        /// Only this storage pool's schedules
        name: Option<String>,
    },
    /// Reclaim space from deleted and failed backups in a storage pool now; running backups are not affected
    Reclaim {
        name: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Read all backups in a storage pool, mark damaged ones, and register any unknown to the cluster; fails if any is damaged
    Verify {
        name: String,
        /// Do not read the data: only add unknown backups, and mark those whose files are missing
        #[arg(long)]
        quick: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Move all volumes and VM disks to another storage pool while the VMs keep running; backups and images are not moved
    Drain {
        name: String,
        /// Destination storage pool
        #[arg(long)]
        to: Name,
        #[command(flatten)]
        speed: SpeedArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Recover VMs, volumes, images and templates found in a storage pool but unknown to the cluster; recovered VMs are left stopped
    Recover(RecoverArgs),
    /// List the UIDs of VMs and volumes that have data in a storage pool, but are unknown to the cluster
    Leftovers {
        name: String,
        /// Remove the data with this UID, for good
        #[arg(long, value_name = "UID", num_args = 1..)]
        remove: Vec<uuid::Uuid>,
    },
    /// Take over the storage of a followed pool, or take back one whose marker another cluster has taken or that has lost it
    Adopt {
        name: Name,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Remove a storage pool from the cluster, and leave its backups, volumes and images in the storage
    Forget {
        name: String,
        /// Confirm that you have a copy of the pool's backup key; the cluster forgets that too
        #[arg(long)]
        key_saved: bool,
    },
    /// Delete a storage pool
    Delete { name: String },
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    name: Name,
    #[command(flatten)]
    place: Place,
    /// Mount options that extend or override the defaults, e.g. vers=4.1,sec=krb5p
    #[arg(long, value_name = "OPTIONS", requires = "nfs")]
    mount_options: Option<String>,
    /// CHAP user name for the iSCSI target
    #[arg(long, requires = "iscsi", requires = "password_file")]
    user: Option<String>,
    /// File containing the user's password
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    keyrings: KeyringArgs,
    /// Ceph pool for the data of the RBD images, such as an erasure-coded one
    #[arg(long, value_name = "POOL", requires = "ceph")]
    data_pool: Option<String>,
    /// Erase whatever the LUN holds
    #[arg(long, requires = "san", conflicts_with = "adopt")]
    wipe: bool,
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    key: KeyArgs,
    /// Do not encrypt the backups in the S3 bucket
    #[arg(long, requires = "s3", conflicts_with_all = ["encrypt", "backup_key_file"])]
    no_encrypt: bool,
    /// Description
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    /// Take the storage over from another cluster, which can then no longer use it; `pool recover` recovers its VMs, and
    /// `pool verify` adds its backups
    #[arg(long)]
    adopt: bool,
    /// Follow the backups of the cluster that owns the storage: they are listed as they come, and can be restored or taken over
    #[arg(long, conflicts_with_all = ["adopt", "encrypt", "ceph", "san", "iscsi"])]
    follow: bool,
    /// Declare that the directory's file locks work across hosts and block a host that has lost its locks; highly available VMs then
    /// need no BMC. Implied by --nfs
    #[arg(long, conflicts_with = "iscsi")]
    trust_locks: bool,
    /// Seconds that the storage holds a failed host's locks; used only for forecasts [default: 90 with --nfs, otherwise 0]
    #[arg(long, conflicts_with = "iscsi")]
    lock_timeout_s: Option<u32>,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Where the pool is. A group, so that whoever says nothing is told of each way.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct Place {
    /// Absolute path of the directory, the same on every host: mount the share there first, unless you use --nfs [default with --nfs:
    /// /var/lib/dunlin-pools/NAME]
    #[arg(long)]
    path: Option<String>,
    /// NFS export for the hosts to mount at the pool's path
    #[arg(long, value_name = "SERVER:/EXPORT")]
    nfs: Option<NfsShare>,
    /// iSCSI target whose LUNs are the volumes of the pool
    #[arg(long, value_name = "iscsi://HOST[:PORT]/TARGET")]
    iscsi: Option<IscsiTarget>,
    /// Ceph pool in which the volumes are created as RBD images [default namespace: dunlin]
    #[arg(
        long,
        value_name = "MONITOR,.../POOL[/NAMESPACE]",
        requires = "keyring",
        requires = "guest_keyring"
    )]
    ceph: Option<CephPool>,
    /// Multipath LUN on which the volumes are created with LVM
    #[arg(long, value_name = "WWID")]
    san: Option<String>,
    /// Existing S3 bucket, for backups only
    #[arg(long, value_name = "https://HOST/BUCKET[/PREFIX]", conflicts_with = "path")]
    s3: Option<S3Bucket>,
}

impl CreateArgs {
    fn pool(self) -> Result<Pool, Failure> {
        let auth = server::login(self.user.as_deref(), self.password_file.as_deref())?;
        let Self { name, place, mount_options, description, adopt, trust_locks, lock_timeout_s, .. } = self;
        let Place { path, nfs, iscsi, ceph, san, s3 } = place;
        let mut ceph = ceph.map(|pool| CephPool { data_pool: self.data_pool, ..pool });
        self.keyrings.read(ceph.is_some())?.apply(&mut ceph);
        let san = san.map(|wwid| SanLun { wwid: SanLun::canonical_wwid(&wwid), wipe: self.wipe });
        let nfs = nfs.map(|share| NfsShare { options: mount_options.unwrap_or_default(), ..share });
        let iscsi = iscsi.map(|target| IscsiTarget { auth, ..target });
        let mut spec = PoolSpec {
            description,
            adopt,
            follow: self.follow,
            nfs,
            iscsi,
            ceph,
            san,
            s3: self.bucket.bucket(s3.as_ref(), None)?,
            trust_locks,
            lock_timeout_s,
            ..PoolSpec::default()
        };
        spec.path = match path {
            None if spec.kind().facts().has_directory => PoolSpec::usual_path(&name),
            path => path.unwrap_or_default(),
        };
        if !self.no_encrypt {
            spec.backup_key = self.key.key_of_new(&spec)?;
        }
        Ok(new_object(name, PoolId, spec, PoolStatus::default()))
    }
}

#[derive(Debug, Args)]
pub struct SetArgs {
    name: String,
    /// New description
    #[arg(long)]
    description: Option<String>,
    #[command(flatten)]
    schedules: ScheduleArgs,
    #[command(flatten)]
    room: RoomArgs,
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    keyrings: KeyringArgs,
    /// New address of the S3 bucket
    #[arg(long, value_name = "https://HOST/BUCKET[/PREFIX]")]
    s3: Option<S3Bucket>,
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    key: KeyArgs,
    /// Enter (on) or leave (off) maintenance mode. VMs that need the pool wait until it is back in service
    #[arg(long, value_name = "on|off", value_parser = on_off)]
    maintenance: Option<bool>,
    /// Whether the directory's file locks work across hosts and block a host that has lost its locks; highly available VMs then need no BMC
    #[arg(long, value_name = "on|off", value_parser = on_off, num_args = 0..=1, default_missing_value = "on")]
    trust_locks: Option<bool>,
    /// Let a cluster that follows the pool take VMs over; this cluster then stops those that it claims
    #[arg(long, value_name = "on|off", value_parser = crate::args::on_off)]
    failover: Option<bool>,
    /// Seconds that the storage holds a failed host's locks; used only for forecasts
    #[arg(long)]
    lock_timeout_s: Option<u32>,
}

impl SetArgs {
    /// Applies the flags to the settings of the pool.
    fn change(&self, spec: &mut PoolSpec) {
        if let Some(description) = &self.description {
            spec.description.clone_from(description);
        }
        self.room.change(spec);
        spec.maintenance = self.maintenance.unwrap_or(spec.maintenance);
        spec.trust_locks = self.trust_locks.unwrap_or(spec.trust_locks);
        spec.failover = self.failover.unwrap_or(spec.failover);
        if spec.follow && self.failover == Some(false) {
            (spec.backups, spec.schedules) = Default::default();
        }
        spec.lock_timeout_s = self.lock_timeout_s.or(spec.lock_timeout_s);
        self.schedules.change(spec);
    }
}

pub async fn run(session: &Session, verb: PoolVerb) -> Result<(), Failure> {
    match verb {
        PoolVerb::Create(args) => {
            let (key_args, wait, pool) = (args.key.clone(), args.wait, args.pool()?);
            let (name, key) = (pool.metadata.name.clone(), pool.spec.backup_key.clone());
            // Before the wait, which may fail: the key is shown only here.
            key_args.done(session.format, "created", create(session, pool).await?, key)?;
            if wait.wait {
                readiness::until_ready(&session.fleet, &name, Duration::from_secs(wait.wait_s), &[]).await?;
            }
            Ok(())
        }
        PoolVerb::Set(args) => set(session, &args).await,
        PoolVerb::List(args) => listing::run(session, Kind::Pool, &args).await,
        PoolVerb::Show { name } => objects::show(session, Kind::Pool, &name).await,
        PoolVerb::Stats(args) => load::stats(session, Kind::Pool, &args).await,
        PoolVerb::Schedules { name } => schedule::list(session, name.as_deref()).await,
        PoolVerb::Reclaim { name, wait } => reclaim(session, &name, wait).await,
        PoolVerb::Verify { name, quick, wait } => {
            tasks::start_task(session, Kind::Pool, name, Act::CheckBackups { verify: !quick }, wait).await
        }
        PoolVerb::Drain { name, to, speed: SpeedArgs { bandwidth_mib_s }, wait } => {
            tasks::start_task(session, Kind::Pool, name, Act::DrainPool { to, bandwidth_mib_s }, wait).await
        }
        PoolVerb::Recover(args) => recover::run(session, args).await,
        PoolVerb::Leftovers { name, remove } => leftovers::run(session, &name, remove).await,
        PoolVerb::Adopt { name, wait } => ownership::adopt(session, &name, wait).await,
        PoolVerb::Forget { name, key_saved } => ownership::forget(session, &name, key_saved).await,
        PoolVerb::Delete { name } => delete_and_print(session, Kind::Pool, &name).await,
    }
}

async fn set(session: &Session, args: &SetArgs) -> Result<(), Failure> {
    let login = args.server.login()?;
    let (key, mut bucket) = (args.key.key()?, None);
    let mut is_ceph = false;
    if let Object::Pool(pool) = session.fleet.get(Kind::Pool, &args.name).await? {
        args.schedules.refuse_without_plan(&pool.spec)?;
        args.server.refuse_other_kind(&pool.spec)?;
        bucket = args.bucket.bucket(args.s3.as_ref(), pool.spec.s3.as_deref())?;
        is_ceph = pool.spec.ceph.is_some();
    }
    let keyrings = args.keyrings.read(is_ceph)?;
    let edit = |object: &mut Object| {
        if let Object::Pool(pool) = object {
            args.change(&mut pool.spec);
            args.server.change(login.as_ref(), &mut pool.spec);
            pool.spec.s3 = bucket.clone().or(pool.spec.s3.take());
            pool.spec.backup_key = key.clone().or(pool.spec.backup_key.take());
            keyrings.apply(&mut pool.spec.ceph);
        }
    };
    let changed = session.fleet.update(Kind::Pool, &args.name, edit).await?;
    if let Object::Pool(pool) = &changed {
        schedule::remark_on_selectors(pool);
    }
    args.key.done(session.format, "changed", changed, key)
}

async fn reclaim(session: &Session, name: &str, wait: WaitArgs) -> Result<(), Failure> {
    let task = session.fleet.start_task(Kind::Pool, name, Act::Reclaim, &idempotency_key()).await?;
    if !wait.wait {
        return output::done(session.format, "(reclaim) started", &task);
    }
    let task = wait::until(&session.fleet, wait, task, wait::task_done).await?;
    let freed = if let Object::Task(task) = &task { task.status.message.as_str() } else { "" };
    output::done(session.format, &format!("(reclaim) done: {freed}"), &task)
}

impl Columns for Pool {
    fn heads(&self) -> Heads {
        (&["NAME", "HOSTS", "SIZE", "FREE", "PATH", "AGE"], &["USED", "PROMISED", "DESCRIPTION", "PROBLEMS"])
    }

    fn cells(&self, around: &Surroundings) -> Cells {
        let (spec, hosts) = (&self.spec, &self.status.hosts);
        let ready = || hosts.values().filter(|seen| seen.is_ready());
        // Storage that all hosts share is counted once.
        let is_same = spec.kind().facts().is_for_all_hosts;
        let both = |one: u64, other: u64| if is_same { one.min(other) } else { one + other };
        let size =
            |of: fn(&HostPool) -> u64| ready().map(of).reduce(both).map_or_else(|| "-".to_owned(), mib);
        let free_luns = self.status.luns.iter().filter(|lun| lun.volume.is_none()).map(|lun| lun.size_mib);
        let (free, place) = match spec.kind() {
            PoolKind::Local => (size(|seen| seen.free_mib), "on each host".to_owned()),
            PoolKind::Directory | PoolKind::Nfs(_) => (size(|seen| seen.free_mib), spec.path.clone()),
            kind @ (PoolKind::Ceph(_) | PoolKind::San(_)) => (size(|seen| seen.free_mib), kind.to_string()),
            PoolKind::S3(bucket) => ("-".to_owned(), bucket.to_string()),
            PoolKind::Iscsi(target) => (mib(free_luns.sum()), target.to_string()),
        };
        let narrow = vec![
            self.metadata.name.to_string(),
            format!("{}/{}", ready().count(), hosts.len()),
            if spec.s3.is_some() { "-".to_owned() } else { size(|seen| seen.total_mib) },
            free,
            place,
            age(self.metadata.created, around),
        ];
        let problem = |(host, seen): (&Name, &HostPool)| {
            (!seen.problem.is_empty()).then(|| format!("{host}: {}", seen.problem))
        };
        let problems: Vec<String> = hosts.iter().filter_map(problem).collect();
        let room = &self.status.room;
        let used = room.used_mib.map_or_else(|| "-".to_owned(), mib);
        (narrow, vec![used, mib(room.promised_mib), spec.description.clone(), problems.join("; ")])
    }
}
