//! The snapshots and images that a command needs while it makes a clone, a template or an export.

use std::time::Duration;

use dunlin_client::idempotency_key;
use dunlin_model::image::{ClonedFrom, ImageSpec};
use dunlin_model::snapshot::{Snapshot, SnapshotSpec};
use dunlin_model::vm::Vm;
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Labels, Name, Object};
use dunlin_proto::v1;
use futures_util::future::LocalBoxFuture;
use uuid::Uuid;

use super::new_snapshot;
use crate::args::WaitArgs;
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::verbs::shared::snapshot_disk;
use crate::verbs::shared::vms::derived_name;
use crate::verbs::{Session, image};
use crate::{output, wait};

/// Limit for an unwanted snapshot to be finished, so that it can be deleted. One without memory is fast.
const SETTLE_LIMIT: Duration = Duration::from_secs(30);

/// What to do about a disk that does not support snapshots.
const DISK_ADVICE: &str = " (a snapshot includes all disks, even those that --without-disk leaves out: stop the VM, remove this disk with `dunlin vm set \
     --remove-disk`, clone the VM, and add the disk again. Or back the VM up, which copies all disks that it alone writes to, and restore \
     the backup with `dunlin vm restore --as`; see `dunlin manual images-and-templates`)";

/// An image to be made from a disk. The fields are those of [`ImageSpec`].
pub(crate) struct NewImage {
    pub(crate) name: Name,
    pub(crate) pool: Option<Name>,
    pub(crate) project: Option<Name>,
    pub(crate) cloned_from: Option<ClonedFrom>,
}

/// Makes an image of a disk of a snapshot, on the controllers or in a storage pool. Returns the size of the disk, MiB.
pub(crate) async fn make_image(
    session: &Session,
    (snapshot, disk): (&str, &Name),
    NewImage { name, pool, project, cloned_from }: NewImage,
    made: &mut Temporary,
) -> Result<Option<u64>, Failure> {
    let mut progress = Progress::new(&format!("disk {disk}"));
    let wanted = (snapshot, disk.as_str());
    let copy = snapshot_disk::store(session, wanted, pool.as_ref(), &mut progress).await?;
    drop(progress);
    let size_mib = Some(copy.disk_bytes.div_ceil(1 << 20)).filter(|mib| *mib > 0);
    made.note_image(&name, cloned_from.as_ref().filter(|_| pool.is_some()));
    let spec = ImageSpec { cloned_from, project, ..image::of_copy(copy, wanted, pool) };
    let image = image::new_image(name, Labels::new(), spec);
    // The controllers copy the data to each other before they answer. They finish this even if the command is interrupted, and an image can
    // only be deleted once it exists.
    let fleet = session.fleet.for_transfers();
    let making = async move { fleet.create(image, &idempotency_key()).await.map(drop) };
    let settled = made.making.insert(Box::pin(making)).await;
    made.making = None;
    settled?;
    Ok(size_mib)
}

/// The snapshot that a VM is cloned from.
fn wanted_snapshot(original: &Vm, (copy, quiesce): (&Name, bool)) -> Result<Snapshot, Invalid> {
    let name = derived_name(&format!("clone-{copy}"), Uuid::new_v4())?;
    let spec = SnapshotSpec {
        vm: original.metadata.uid,
        vm_name: original.metadata.name.clone(),
        memory: false,
        quiesce,
        copy_before_write: false,
        description: format!("made to clone the VM as {copy}, and deleted afterwards"),
    };
    Ok(new_snapshot(name, Labels::new(), spec))
}

pub(crate) async fn take_snapshot(
    session: &Session,
    original: &Vm,
    copy: (&Name, bool),
    wait: WaitArgs,
    made: &mut Temporary,
) -> Result<Name, Failure> {
    let wanted = wanted_snapshot(original, copy)?;
    let name = wanted.metadata.name.clone();
    made.snapshot = Some(name.clone());
    let begun = session.fleet.create(wanted, &idempotency_key()).await.map_err(advised)?;
    wait::until(&session.fleet, wait, begun, wait::snapshot_taken).await?;
    Ok(name)
}

pub(crate) async fn rehearse_snapshot(
    session: &Session,
    original: &Vm,
    copy: (&Name, bool),
) -> Result<(), Failure> {
    let request = v1::CreateRequest {
        idempotency_key: idempotency_key(),
        object: Some(Object::from(wanted_snapshot(original, copy)?).into()),
        dry_run: true,
    };
    let tried = session.fleet.object(async |mut client| client.create(request.clone()).await).await;
    tried.map_err(advised)?;
    Ok(())
}

/// Explains why no snapshot is possible. An invalid request always means a disk that does not support snapshots.
fn advised(fault: Fault) -> Fault {
    let is_disk = fault.code == ErrorCode::InvalidArgument;
    let advice = if is_disk { DISK_ADVICE } else { "" };
    let message = format!("cloning takes a snapshot of the VM: {}{advice}", fault.message);
    Fault { message, ..fault }
}

/// The temporary objects of a clone. Their names start with `clone-`, so that those of a killed command can be recognised.
#[derive(Default)]
pub(crate) struct Temporary {
    snapshot: Option<Name>,
    pub(crate) images: Vec<Name>,
    /// The request for the last image, while its result is unknown.
    making: Option<LocalBoxFuture<'static, Result<(), Fault>>>,
}

impl Temporary {
    /// Notes an image that is about to be created, unless it is for linked clones: other VMs may already use that one.
    fn note_image(&mut self, name: &Name, linked_from: Option<&ClonedFrom>) {
        if linked_from.is_none() {
            self.images.push(name.clone());
        }
    }

    pub(crate) async fn remove(self, session: &Session) {
        if let Some(making) = self.making {
            // The result does not matter.
            let _ = tokio::time::timeout(SETTLE_LIMIT, making).await;
        }
        for name in &self.images {
            remove(session, Kind::Image, name).await;
        }
        let Some(name) = &self.snapshot else { return };
        if let Ok(snapshot) = session.fleet.get(Kind::Snapshot, name.as_str()).await {
            // It cannot be deleted while it is being taken. The result does not matter.
            let _ = session.fleet.wait(snapshot, SETTLE_LIMIT, wait::snapshot_taken, |_, _| {}).await;
        }
        remove(session, Kind::Snapshot, name).await;
    }
}

/// Deletes an object, or reports that it is left.
pub(crate) async fn remove(session: &Session, kind: Kind, name: &Name) {
    match session.fleet.delete(kind, name.as_str(), false, &idempotency_key()).await {
        Err(fault) if fault.code != ErrorCode::NotFound => {
            let noun = kind.to_string().to_lowercase();
            let advice = format!("delete it with `dunlin {noun} delete {name}`");
            output::remark(&format!("{noun} {name} is left: {fault}; {advice}"));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::SnapshotId;

    use super::*;

    /// A failed clone keeps the images that other linked clones may use.
    #[test]
    fn images_of_linked_clones_stay() {
        let name = |text: &str| text.parse::<Name>().unwrap();
        let from = ClonedFrom::new(SnapshotId(Uuid::from_u128(1)), name("vda"));
        let mut made = Temporary::default();
        made.note_image(&name("clone-full"), None);
        made.note_image(&name("clone-linked"), Some(&from));
        assert_eq!(made.images, [name("clone-full")]);
    }
}
