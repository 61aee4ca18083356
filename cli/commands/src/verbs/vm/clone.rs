//! `vm clone`: copies a VM, running or stopped. The leader does that as a [workflow]. Below feature level 4 this command takes the steps:
//!
//! ```text
//!  dry run --> snapshot --> an image of each disk --> the new VM --> images and snapshot are deleted
//!      `---------no disk has data to copy----------------^
//! ```
//! The temporary objects are always deleted in the end, unless the command is killed. Only the images of linked clones are kept: see
//! [`clone_base`].

use clap::Args;
use dunlin_client::idempotency_key;
use dunlin_model::task::Act;
use dunlin_model::vm::{ClonedDisk, Disk, Power, Vm, VmClone, VmPhase};
use dunlin_model::workflow::NewClone;
use dunlin_model::{ErrorCode, Invalid, Kind, Level, Name, Object};
use dunlin_proto::v1;
use uuid::Uuid;

use super::{clone_base, create};
use crate::args::{WaitArgs, key_value, once};
use crate::failure::Failure;
use crate::verbs::shared::crossing;
use crate::verbs::shared::vms::{derived_name, fetch};
use crate::verbs::shared::{feature_level, workflow};
use crate::verbs::snapshot::temporary::{NewImage, Temporary, make_image, rehearse_snapshot, take_snapshot};
use crate::verbs::{Session, unless_older};
use crate::{output, wait};

/// Tries to make a linked clone. The cluster may delete an image that nothing uses yet while the images of other disks are made.
const LINKED_TRIES_MAX: usize = 3;

#[derive(Debug, Args)]
pub struct VmCloneArgs {
    /// Name of the VM to copy
    vm: String,
    /// Name of the new VM
    name: Name,
    /// Copy the VM as it was in this snapshot [default: as it is now]
    #[arg(long)]
    snapshot: Option<String>,
    /// Briefly freeze the guest's file systems through the guest agent so that they are consistent in the copy
    #[arg(long, conflicts_with = "snapshot")]
    quiesce: bool,
    /// Exclude this disk
    #[arg(long = "without-disk", value_name = "DISK")]
    without_disks: Vec<Name>,
    /// Storage pool for the disks [default: same as each source disk]
    #[arg(long)]
    pool: Option<Name>,
    /// Store only changes; all linked clones of a snapshot share its base data in a storage pool
    #[arg(long)]
    linked: bool,
    /// Project for the new VM [default: same as the source VM]
    #[arg(long)]
    project: Option<Name>,
    /// Label to add to those copied from the source VM
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = key_value)]
    labels: Vec<(String, String)>,
    /// Start the new VM immediately
    #[arg(long)]
    start: bool,
    /// Only check the request and show where the new VM would run
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(session: &Session, args: &VmCloneArgs) -> Result<(), Failure> {
    crossing::check_source(session, Kind::Vm, &args.vm, args.project.as_ref()).await?;
    let original = fetch(session, &args.vm).await?;
    let asked = VmClone {
        project: args.project.clone(),
        labels: once("--label", &args.labels)?,
        power: if args.start { Power::Running } else { Power::Stopped },
        snapshot: args.snapshot.as_deref().map(|text| in_vm(text, &args.vm)).transpose()?,
        without_disks: args.without_disks.iter().cloned().collect(),
        pool: args.pool.clone(),
        linked: args.linked,
        ..VmClone::new(args.name.clone())
    };
    let made = if !args.dry_run && workflow::is_available(session).await {
        let act = Act::Clone(NewClone { vm: asked, quiesce: args.quiesce }.into());
        workflow::run(session, (Kind::Vm, &original.metadata.uid.to_string()), act, "the VM was not cloned")
            .await?;
        session
            .fleet
            .get_in(args.project.as_ref().unwrap_or(&original.spec.project), Kind::Vm, args.name.as_str())
            .await?
    } else {
        let would_be = rehearse(session, &original, &asked, args.quiesce).await?;
        match &would_be {
            _ if args.dry_run => return create::dry_run(session, &would_be).await,
            Object::Vm(would_be) if !original.status.is_unstarted() && !would_be.spec.disks.is_empty() => {
                // Boxed like the future in it, because each holds several specs.
                Box::pin(by_images(session, &original, args, (asked, &would_be.spec.disks))).await?
            }
            _ => send(session, &original, &asked, false).await?,
        }
    };
    if args.start && args.wait.wait {
        let runs = wait::vm_phase(&[VmPhase::Running]);
        let vm = wait::until(&session.fleet, args.wait, made, runs).await?;
        return output::done(session.format, "cloned and started", &vm);
    }
    output::done(session.format, "cloned", &made)
}

/// Returns the VM that would be made. A disk without snapshots has to be reported first: other errors may suggest leaving it out, which does
/// not help while any disk is copied.
async fn rehearse(
    session: &Session,
    original: &Vm,
    asked: &VmClone,
    quiesce: bool,
) -> Result<Object, Failure> {
    let is_copied = |disk: &Disk| !asked.without_disks.contains(&disk.name);
    if !original.status.is_unstarted()
        && asked.snapshot.is_none()
        && original.spec.disks.iter().any(is_copied)
    {
        rehearse_snapshot(session, original, (&asked.name, quiesce)).await?;
    }
    send(session, original, asked, true).await
}

/// The name of a snapshot of this VM. As everywhere, it may follow the name of the VM.
fn in_vm(text: &str, vm: &str) -> Result<Name, Invalid> {
    let its_own = text.strip_prefix(vm).and_then(|rest| rest.strip_prefix('/'));
    let name = its_own.unwrap_or(text).parse::<Name>();
    name.map_err(|refusal| Invalid { field: "--snapshot".to_owned(), ..refusal })
}

async fn send(session: &Session, original: &Vm, asked: &VmClone, dry_run: bool) -> Result<Object, Failure> {
    let request = v1::CloneVmRequest {
        idempotency_key: idempotency_key(),
        vm: original.metadata.uid.to_string(),
        clone: Some(asked.clone().into()),
        dry_run,
    };
    let call = async |mut client: v1::fleet_client::FleetClient<_>| {
        client.clone_vm(request.clone()).await.map_err(|status| unless_older(status, "clone VMs"))
    };
    Ok(session.fleet.object(call).await?)
}

/// Clones a VM that has disks. They are read from a snapshot, so that the VM can keep running.
async fn by_images(
    session: &Session,
    original: &Vm,
    args: &VmCloneArgs,
    (mut asked, disks): (VmClone, &[Disk]),
) -> Result<Object, Failure> {
    let (mut made, mut tries) = (Temporary::default(), 0);
    let cloned = loop {
        tries += 1;
        let prepared = tokio::select! {
            prepared = Box::pin(prepare(session, original, args, (asked, disks), &mut made)) => prepared,
            () = workflow::interrupted() => Err(Failure::Local("interrupted; the VM was not cloned".to_owned())),
        };
        asked = match prepared {
            Ok(asked) => asked,
            Err(failure) => break Err(failure),
        };
        match send(session, original, &asked, false).await {
            Err(failure) if args.linked && tries < LINKED_TRIES_MAX && is_missing(&failure) => {}
            cloned => break cloned,
        }
    };
    made.remove(session).await;
    cloned
}

fn is_missing(failure: &Failure) -> bool {
    failure.code() == Some(ErrorCode::NotFound)
}

/// Makes an image of each disk. Each object is noted before it is created, because it may exist even if no answer arrives.
async fn prepare(
    session: &Session,
    original: &Vm,
    args: &VmCloneArgs,
    (mut asked, disks): (VmClone, &[Disk]),
    made: &mut Temporary,
) -> Result<VmClone, Failure> {
    let from = match &asked.snapshot {
        Some(name) => only_one(session, original, name).await,
        None => {
            let taken = take_snapshot(session, original, (&args.name, args.quiesce), args.wait, made).await?;
            asked.snapshot.insert(taken).to_string()
        }
    };
    // The images have the data of the original, so they stay in its project wherever the cluster can keep them there.
    let has_projects =
        feature_level::level(session).await.is_some_and(|level| level >= Level::PROJECT_IMAGES);
    let project = has_projects.then(|| original.spec.project.clone());
    for disk in disks {
        let copy = if asked.linked {
            let found = clone_base::find_or_make(session, (from.as_str(), disk), project.clone(), made);
            ClonedDisk { image: Box::pin(found).await?, size_mib: None }
        } else {
            let image = derived_name(&format!("clone-{}-{}", asked.name, disk.name), Uuid::new_v4())?;
            let cloned_from = match project {
                Some(_) => Some(clone_base::origin(session, &from, disk).await?.1),
                None => None,
            };
            let new = NewImage { name: image.clone(), pool: None, project: project.clone(), cloned_from };
            let size_mib = make_image(session, (from.as_str(), &disk.name), new, made).await?;
            ClonedDisk { image, size_mib }
        };
        asked.disks.insert(disk.name.clone(), copy);
    }
    Ok(asked)
}

/// The name of this VM's snapshot for the whole cluster: without the VM if the name is unique. Older controllers know only that form.
pub(super) async fn only_one(session: &Session, original: &Vm, name: &Name) -> String {
    match session.fleet.get(Kind::Snapshot, name.as_str()).await {
        Ok(Object::Snapshot(found)) if found.spec.vm == original.metadata.uid => name.to_string(),
        _ => format!("{}/{name}", original.metadata.name),
    }
}
