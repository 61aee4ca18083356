//! Commands for snapshots.

pub(super) mod temporary;

use clap::{Args, Subcommand};
use dunlin_client::idempotency_key;
use dunlin_model::snapshot::{Snapshot, SnapshotSpec, SnapshotStatus};
use dunlin_model::task::Act;
use dunlin_model::vm::fields::Fields as _;
use dunlin_model::vm::{Power, VmPhase};
use dunlin_model::{Kind, Labels, Metadata, Name, Object, Resource, SnapshotId, VmId};

use super::Session;
use super::shared::objects::{self, each};
use super::shared::snapshot_disk::{self, DownloadArgs};
use super::shared::vms::{self, derived_name, fetch};
use super::shared::{listing, tasks};
use crate::args::{ListArgs, WaitArgs, key_value};
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads, age, bytes};
use crate::output::{self, Surroundings};
use crate::wait;

#[derive(Debug, Subcommand)]
pub enum SnapshotVerb {
    /// Take a snapshot of a VM's disks
    Create(CreateArgs),
    /// List snapshots of one VM or of all VMs
    #[command(visible_alias = "ls")]
    List {
        /// Only snapshots of this VM
        vm: Option<String>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Show one snapshot and the VM's configuration at that time
    Show {
        /// Name of the snapshot, or VM/NAME if the name is ambiguous
        name: String,
    },
    /// Download a disk from a snapshot as a compressed qcow2 file, while the VM runs
    Download(DownloadArgs),
    /// Revert a VM to a snapshot; everything written since is lost
    Revert {
        /// Name of the snapshot, or VM/NAME if the name is ambiguous
        name: String,
        /// Change nothing: only check that the VM can be reverted, and list the settings that would change
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Delete snapshots and free their space; the VMs are not affected
    Delete {
        /// Names of the snapshots, or VM/NAME if the name is ambiguous
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        wait: WaitArgs,
    },
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name of the VM
    vm: String,
    /// Name of the snapshot [default: derived from the VM name]
    name: Option<Name>,
    /// Include the VM's memory: the VM is paused while it is written, and continues from there after a revert
    #[arg(long)]
    memory: bool,
    /// Freeze the guest's file systems through the guest agent during the snapshot, so that they are consistent
    #[arg(long, conflicts_with = "memory")]
    quiesce: bool,
    /// Description of the snapshot
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    /// Label to set on the snapshot
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = key_value)]
    labels: Vec<(String, String)>,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(session: &Session, verb: SnapshotVerb) -> Result<(), Failure> {
    match verb {
        SnapshotVerb::Create(args) => create(session, args).await,
        SnapshotVerb::List { vm, list } => {
            listing::run(session, Kind::Snapshot, &vms::list_of(session, list, vm).await?).await
        }
        SnapshotVerb::Show { name } => objects::show(session, Kind::Snapshot, &name).await,
        SnapshotVerb::Download(args) => snapshot_disk::download(session, &args).await,
        SnapshotVerb::Revert { name, dry_run: true, .. } => try_revert(session, &name).await,
        SnapshotVerb::Revert { name, wait, .. } => revert(session, &name, wait).await,
        SnapshotVerb::Delete { names, wait } => {
            each(session, &names, async |name| {
                let snapshot = objects::delete(session, Kind::Snapshot, name, false).await?;
                if !wait.wait {
                    return output::done(session.format, "will be deleted", &snapshot);
                }
                let snapshot = wait::until(&session.fleet, wait, snapshot, wait::gone).await?;
                output::done(session.format, "deleted", &snapshot)
            })
            .await
        }
    }
}

async fn create(session: &Session, args: CreateArgs) -> Result<(), Failure> {
    let uid = uuid::Uuid::new_v4();
    let name = args.name.map_or_else(|| derived_name(&args.vm, uid), Ok)?;
    let spec = SnapshotSpec {
        // The controller finds the VM by its name.
        vm: VmId(uuid::Uuid::nil()),
        vm_name: vms::reference(session, &args.vm).await?,
        memory: args.memory,
        quiesce: args.quiesce,
        copy_before_write: false,
        description: args.description,
    };
    let snapshot = new_snapshot(name, args.labels.into_iter().collect(), spec);
    let made = session.fleet.create(snapshot, &idempotency_key()).await?;
    if !args.wait.wait {
        return output::done(session.format, "is being taken", &made);
    }
    let taken = wait::until(&session.fleet, args.wait, made, wait::snapshot_taken).await?;
    output::done(session.format, "taken", &taken)
}

/// A snapshot that does not exist yet.
pub(super) fn new_snapshot(name: Name, labels: Labels, spec: SnapshotSpec) -> Snapshot {
    let metadata = Metadata::new(name, SnapshotId(uuid::Uuid::nil()), labels);
    Resource { metadata, spec, status: SnapshotStatus::default() }
}

async fn fetch_snapshot(session: &Session, name: &str) -> Result<Snapshot, Failure> {
    match session.fleet.get(Kind::Snapshot, name).await? {
        Object::Snapshot(snapshot) => Ok(snapshot),
        _ => Err(Failure::Local("the cluster returned an object of the wrong kind".into())),
    }
}

/// The cluster refuses or warns as it would for a real revert.
async fn try_revert(session: &Session, name: &str) -> Result<(), Failure> {
    let snapshot = fetch_snapshot(session, name).await?;
    let uid = snapshot.spec.vm.to_string();
    let vm = fetch(session, &uid).await?;
    let act = Act::Revert { snapshot: snapshot.metadata.name.clone() };
    session.fleet.try_task(Kind::Vm, &uid, act).await?;
    let then = snapshot.status.vm_spec.as_deref().unwrap_or(&vm.spec);
    let changed = vm.spec.changed_fields(then).filter(|field| !field.class.is_single());
    let changed: Vec<&str> = changed.map(|field| field.name).filter(|name| *name != "addresses").collect();
    let settings = match changed.is_empty() {
        true => "no settings".to_owned(),
        false => changed.join(", "),
    };
    let pending = if vm.spec.next.is_some() { ", and applies its pending changes" } else { "" };
    let what = format!(
        "can be reverted to {}, which changes its disks' data and {settings}{pending} (dry run)",
        snapshot.called()
    );
    output::done(session.format, &what, &vm.into())
}

async fn revert(session: &Session, name: &str, wait: WaitArgs) -> Result<(), Failure> {
    let snapshot = fetch_snapshot(session, name).await?;
    let vm = snapshot.spec.vm.to_string();
    let act = Act::Revert { snapshot: snapshot.metadata.name };
    tasks::start_task(session, Kind::Vm, vm.clone(), act, wait).await?;
    if wait.wait {
        // The disks are reverted, but the VM may not have started again.
        let vm = fetch(session, &vm).await?;
        let wanted: &[VmPhase] = match vm.spec.power {
            Power::Running => &[VmPhase::Running],
            Power::Paused => &[VmPhase::Paused],
            Power::Stopped => &[VmPhase::Stopped],
        };
        wait::until(&session.fleet, wait, vm.into(), wait::vm_phase(wanted)).await?;
    }
    Ok(())
}

impl Columns for Snapshot {
    fn heads(&self) -> Heads {
        (&["NAME", "VM", "PHASE", "DISKS", "MEMORY", "PARENT", "AGE"], &["HOST", "DESCRIPTION", "MESSAGE"])
    }

    fn cells(&self, around: &Surroundings) -> Cells {
        let (spec, status) = (&self.spec, &self.status);
        let dash = |name: &Option<Name>| name.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
        let taken = |count| if status.taken.is_some() { bytes(count) } else { "-".to_owned() };
        let narrow = vec![
            self.called().to_string(),
            spec.vm_name.to_string(),
            status.phase.to_string(),
            taken(status.size.disk_bytes),
            if spec.memory { taken(status.size.memory_bytes) } else { "-".to_owned() },
            dash(&status.parent.as_ref().map(|name| around.snapshots.get(name).unwrap_or(name).clone())),
            age(self.metadata.created, around),
        ];
        (narrow, vec![dash(&status.host_name), spec.description.clone(), status.message.clone()])
    }
}
