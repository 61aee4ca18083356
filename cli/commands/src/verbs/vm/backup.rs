//! Commands for backups of VMs.

use std::collections::BTreeMap;

use clap::Args;
use dunlin_client::idempotency_key;
use dunlin_model::backup::{Backup, BackupPhase, BackupSpec, BackupStatus};
use dunlin_model::backup_plan::DEFAULT_SCHEDULE;
use dunlin_model::task::Act;
use dunlin_model::vm::{BackupDisk, Disk, Power, VmPhase};
use dunlin_model::{BackupId, Invalid, Kind, Name, Object, Timestamp};
use dunlin_proto::v1;

use super::choice::VmChoice;
use crate::args::{ListArgs, SpeedArgs, VmActArgs, WaitArgs, key_value, once};
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads, age, bytes};
use crate::output::terminal::sanitized;
use crate::output::{self, Surroundings};
use crate::verbs::Session;
use crate::verbs::shared::listing;
use crate::verbs::shared::objects::{create, each, new_object};
use crate::verbs::shared::vms::{self, derived_name};
use crate::wait;

/// Longest wait for the removal of a backup's snapshot, s: it takes a moment, unless its host has just gone.
const REMOVAL_MAX_S: u64 = 30;

#[derive(Debug, Args)]
pub struct BackupArgs {
    #[command(flatten)]
    vms: VmChoice,
    /// Storage pool to store the backup in; only new data is written
    #[arg(long = "to", value_name = "POOL")]
    pool: Name,
    /// Description of the backup
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    #[command(flatten)]
    speed: SpeedArgs,
}

#[derive(Debug, Args)]
pub struct CopyArgs {
    /// Names of the backups, as `vm backups` lists them
    #[arg(required = true)]
    names: Vec<String>,
    /// Storage pool to copy them to; only new data is written
    #[arg(long = "to", value_name = "POOL")]
    pool: Name,
    #[command(flatten)]
    speed: SpeedArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
pub struct BackupsArgs {
    /// Only backups of this VM
    vm: Option<String>,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    pub act: VmActArgs,
    /// Restore the VM from this backup, or from the newest complete one (`latest`). Without --as, the VM must be stopped or deleted; a
    /// stopped VM gets new disks, and its current disks are kept
    #[arg(long)]
    pub backup: Option<Name>,
    /// Create a new VM with this name from the backup
    #[arg(long = "as", value_name = "NAME", requires = "backup")]
    rename: Option<Name>,
    /// Storage pool for the restored disks [default: their original location]
    #[arg(long, requires = "backup")]
    pool: Option<Name>,
    /// Label to add to the VM's current labels or, for a new VM, to those in the backup
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = key_value, requires = "backup")]
    labels: Vec<(String, String)>,
    /// Let the VM start without waiting for its disks, which are copied from the backup while it runs
    #[arg(long, requires = "backup")]
    instant: bool,
    /// Limit for that copy of each disk, MiB/s [default: no limit]
    #[arg(long, value_name = "MIB_S", requires = "instant")]
    bandwidth_mib_s: Option<u64>,
    /// Start the VM immediately; without --instant, its disks are written first
    #[arg(long, requires = "backup")]
    start: bool,
}

pub(super) async fn backup(session: &Session, args: BackupArgs) -> Result<(), Failure> {
    let BackupArgs { vms, pool, description, speed } = args;
    let act = vms.find(session, |vm| vm.status.phase != VmPhase::Deleting).await?;
    // One after the other, also for a selector: the snapshot of a backup that waits for its turn keeps growing.
    each(session, &act.names, async |vm| {
        let (description, bandwidth_mib_s) = (description.clone(), speed.bandwidth_mib_s);
        let spec = BackupSpec {
            description,
            bandwidth_mib_s,
            ..BackupSpec::new(vms::reference(session, vm).await?, pool.clone())
        };
        let name = derived_name(if act.at_once { spec.vm_name.as_str() } else { vm }, uuid::Uuid::new_v4())?;
        let backup: Backup = new_object(name, BackupId, spec, BackupStatus::default());
        let backup = create(session, backup).await?;
        if !act.wait.wait {
            return output::done(session.format, "is being made", &backup);
        }
        // The task that makes a backup has the same uid and knows the progress.
        let task = session.fleet.get(Kind::Task, &backup.uid().to_string()).await?;
        wait::until(&session.fleet, act.wait, task, wait::task_done).await?;
        // The backup is complete whether or not this works.
        let _ = Box::pin(snapshot_removed(session, backup.name(), act.wait)).await;
        let backup = session.fleet.get(Kind::Backup, backup.name().as_str()).await?;
        output::done(session.format, "made", &backup)
    })
    .await
}

pub(super) async fn copy(session: &Session, args: CopyArgs) -> Result<(), Failure> {
    each(session, &args.names, async |name| {
        let Object::Backup(original) = session.fleet.get(Kind::Backup, name).await? else { return Ok(()) };
        let spec = BackupSpec {
            copy_of: Some(original.metadata.name.clone()),
            description: original.spec.description.clone(),
            bandwidth_mib_s: args.speed.bandwidth_mib_s,
            ..BackupSpec::new(original.spec.vm_name.clone(), args.pool.clone())
        };
        let name = derived_name(spec.vm_name.as_str(), uuid::Uuid::new_v4())?;
        let copy: Backup = new_object(name, BackupId, spec, BackupStatus::default());
        let copy = create(session, copy).await?;
        if !args.wait.wait {
            return output::done(session.format, "is being made", &copy);
        }
        let task = session.fleet.get(Kind::Task, &copy.uid().to_string()).await?;
        wait::until(&session.fleet, args.wait, task, wait::task_done).await?;
        output::done(session.format, "made", &session.fleet.get(Kind::Backup, copy.name().as_str()).await?)
    })
    .await
}

/// Waits until the snapshot of a backup is gone: until then the disks of the VM cannot be moved.
async fn snapshot_removed(session: &Session, backup: &Name, wait: WaitArgs) -> Result<(), Failure> {
    let field_selector = format!("status.backup={backup}");
    let its_own = ListArgs { field_selector, ..ListArgs::default() };
    let wait = WaitArgs { wait_s: wait.wait_s.min(REMOVAL_MAX_S), ..wait };
    for snapshot in session.fleet.select(listing::ask(Kind::Snapshot, &its_own)?).await?.objects {
        wait::until(&session.fleet, wait, snapshot, wait::gone).await?;
    }
    Ok(())
}

/// Lists backups by the time that their disks are of. With `--limit` those are the newest.
pub(super) async fn list(session: &Session, args: BackupsArgs) -> Result<(), Failure> {
    // The VM may be deleted, but its backups know its project and its name there.
    let (project, vm) = match args.vm.as_ref().and_then(|vm| vm.split_once('/')) {
        Some((project, name)) if session.fleet.project().is_none() => {
            (Some(project.parse()?), Some(name.to_owned()))
        }
        _ => (None, args.vm),
    };
    let session = &session.clone().select(project.as_ref()).await?;
    let args = vms::list_of(session, args.list, vm).await?;
    listing::run_in_order(session, Kind::Backup, &args, Some(time_of)).await
}

fn time_of(object: &Object) -> Timestamp {
    let Object::Backup(backup) = object else { return Timestamp::default() };
    backup.status.taken.unwrap_or(backup.metadata.created)
}

pub(super) async fn restore(session: &Session, backup: &Name, args: &RestoreArgs) -> Result<(), Failure> {
    let [vm] = &args.act.names[..] else {
        let problem = format!("{} VMs were given, but a backup belongs to one VM", args.act.names.len());
        return Err(Invalid::new("--backup", problem, "one VM").into());
    };
    if args.instant {
        session.fleet.refuse_newer(dunlin_model::Level::SITES).await?;
    }
    let text = |name: &Option<Name>| name.as_ref().map(ToString::to_string);
    let asked = v1::RestoreRequest {
        idempotency_key: idempotency_key(),
        vm: vm.clone(),
        backup: backup.to_string(),
        name: text(&args.rename),
        pool: text(&args.pool),
        dry_run: false,
        labels: once("--label", &args.labels)?,
        instant: args.instant,
        bandwidth_mib_s: args.bandwidth_mib_s.unwrap_or(0),
    };
    let vm = session.fleet.object(async |mut client| client.restore(asked.clone()).await).await?;
    if let Object::Vm(vm) = &vm {
        for note in &vm.status.restore_notes {
            output::remark(&sanitized(&format!("warning: VM {}: {note}", vm.metadata.name)));
        }
    }
    let from = Box::pin(origin(session, &vm)).await;
    if !args.start {
        let what = format!(
            "restored{from}; its disks are written {}",
            if args.instant { "while it runs" } else { "when it starts" }
        );
        return output::done(session.format, &what, &vm);
    }
    let started = session.fleet.set_power(vm.name().as_str(), Power::Running, &idempotency_key()).await;
    let vm = started
        .inspect_err(|_| output::remark(&format!("vm {} restored{from}, but not started", vm.name())))?;
    if !args.act.wait.wait {
        return output::done(session.format, &format!("will be restored{from} and started"), &vm);
    }
    let vm = wait::until(&session.fleet, args.act.wait, vm, wait::vm_phase(&[VmPhase::Running])).await?;
    output::done(session.format, &format!("restored{from} and started"), &vm)
}

pub(super) async fn limit_fill(session: &Session, vm: &str, bandwidth_mib_s: u64) -> Result<(), Failure> {
    change_fills(session, vm, Act::LimitFill { bandwidth_mib_s }).await
}

pub(super) async fn change_fills(session: &Session, vm: &str, act: Act) -> Result<(), Failure> {
    output::done(
        session.format,
        "done",
        &session.fleet.start_task(Kind::Vm, vm, act, &idempotency_key()).await?,
    )
}

/// The backup that the disks of a VM come from, and its time.
async fn origin(session: &Session, vm: &Object) -> String {
    let Object::Vm(vm) = vm else { return String::new() };
    // A backup has no read-only disks, so one of those may come from an earlier restore.
    let mut restored = vm.spec.disks.iter().filter(|disk| !disk.read_only).filter_map(Disk::backup);
    let Some(BackupDisk { name, .. }) = restored.next() else { return String::new() };
    match session.fleet.get(Kind::Backup, name.as_str()).await {
        Ok(Object::Backup(Backup { status: BackupStatus { taken: Some(taken), .. }, .. })) => {
            format!(" from backup {name} of {taken}")
        }
        _ => format!(" from backup {name}"),
    }
}

impl Columns for Backup {
    fn heads(&self) -> Heads {
        (
            &["NAME", "VM", "POOL", "PHASE", "DATA", "ADDED", "AGE"],
            &["TAKEN", "HOST", "READ", "READ WHOLE", "LEFT OUT", "DESCRIPTION", "MESSAGE", "SCHEDULE"],
        )
    }

    fn cells(&self, around: &Surroundings) -> Cells {
        let (spec, status) = (&self.spec, &self.status);
        let is_there = matches!(status.phase, BackupPhase::Ready | BackupPhase::Damaged);
        let stored = |count| if is_there { bytes(count) } else { "-".to_owned() };
        let dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let narrow = vec![
            self.metadata.name.to_string(),
            spec.vm_name.to_string(),
            spec.pool.to_string(),
            status.phase.to_string(),
            stored(status.data_bytes),
            stored(status.stored_bytes),
            age(status.taken.unwrap_or(self.metadata.created), around),
        ];
        let reasons = |disks: &BTreeMap<Name, String>| {
            disks.iter().map(|(disk, why)| format!("{disk}: {why}")).collect::<Vec<_>>().join("; ")
        };
        let more = vec![
            dash(status.taken.map(|taken| taken.to_string())),
            dash(status.host_name.as_ref().map(ToString::to_string)),
            stored(status.read_bytes),
            reasons(&status.read_whole),
            reasons(&status.left_out),
            spec.description.clone(),
            status.message.clone(),
            dash(
                spec.expires
                    .then(|| spec.schedule.as_ref().map_or(DEFAULT_SCHEDULE, Name::as_str).to_owned()),
            ),
        ];
        (narrow, more)
    }
}
