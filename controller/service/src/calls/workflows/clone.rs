//! The workflow that clones a VM, running or stopped.

use dunlin_model::image::ClonedFrom;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::snapshot::Snapshot;
use dunlin_model::vm::{ClonedDisk, Disk, Vm, VmClone};
use dunlin_model::workflow::{NewClone, shared_image_name};
use dunlin_model::{Fault, Invalid, Name};

use super::steps::{DiskImage, Rehearsal, Steps, Stop, snapshot_of};
use crate::calls::writes::Ask;

/// Whether any disk has data that have to be copied.
fn copies_data(original: &Vm, clone: &VmClone) -> bool {
    let is_copied = |disk: &Disk| !clone.without_disks.contains(&disk.name);
    !original.status.is_unstarted() && (clone.snapshot.is_some() || original.spec.disks.iter().any(is_copied))
}

pub(super) async fn rehearse(
    rehearsal: &Rehearsal<'_>,
    original: &Vm,
    NewClone { vm: clone, quiesce }: &NewClone,
) -> Result<(), Fault> {
    if !clone.disks.is_empty() {
        return Err(Invalid::new("spec.act.clone.vm.disks", "is filled in by the task", "none").into());
    }
    // A disk without snapshots has to be reported first: other errors may suggest leaving it out, which does not help.
    if copies_data(original, clone) && clone.snapshot.is_none() {
        rehearsal.snapshot(original, (&clone.name, *quiesce)).await?;
    }
    rehearsal
        .write(Ask::CloneVm { vm: original.metadata.uid.to_string(), clone: clone.clone() })
        .await
        .map(drop)
}

pub(super) async fn run(steps: &Steps, new: &NewClone) -> Result<(), Stop> {
    let (original, mut clone) = (steps.vm()?, new.vm.clone());
    if copies_data(&original, &clone) {
        let snapshot = match &clone.snapshot {
            Some(name) => snapshot_of(&steps.node.replica.read(), &original, name)?,
            None => steps.snapshot(&original, (&clone.name, new.quiesce)).await?,
        };
        clone.snapshot = Some(snapshot.called().clone());
        let then = snapshot.status.vm_spec.as_deref().unwrap_or(&original.spec);
        let disks = then.cloned(&clone)?.disks;
        for (index, disk) in disks.iter().enumerate() {
            let was_in =
                then.disks.iter().find(|own| own.name == disk.name).and_then(|own| own.pool.as_ref());
            let image = image_for(steps, (&original, &snapshot), &clone, (index, disk, was_in))?;
            let name = image.name.clone();
            let size_mib =
                steps.image(&snapshot, image, (index, disks.len())).await?.filter(|_| !clone.linked);
            clone.disks.insert(disk.name.clone(), ClonedDisk { image: name, size_mib });
        }
    }
    steps.commit_result(Ask::CloneVm { vm: original.metadata.uid.to_string(), clone }).await
}

/// The image that a disk of the clone is made from. One in a storage pool is shared by all clones of the snapshot, and the cluster deletes
/// it when none needs it any more.
fn image_for(
    steps: &Steps,
    (original, snapshot): (&Vm, &Snapshot),
    clone: &VmClone,
    (index, disk, was_in): (usize, &Disk, Option<&Name>),
) -> Result<DiskImage, Fault> {
    let from = ClonedFrom { snapshot: snapshot.metadata.uid, disk: disk.name.clone() };
    let keeps_images = |pool: &Name| {
        steps
            .node
            .replica
            .read()
            .pool_named(pool)
            .is_some_and(|pool| pool.spec.kind().can(PoolVerb::LinkedDisks))
    };
    let pool = disk.pool.as_ref().filter(|pool| clone.linked || was_in == Some(*pool) && keeps_images(pool));
    let name = match pool {
        Some(_) => shared_image_name(&original.metadata.name, &from, pool)?,
        None => steps.own_name(&format!("clone-{}-{}", clone.name, disk.name), index)?,
    };
    // It has the data of the original, so it stays in that project.
    let project = Some(original.spec.project.clone());
    Ok(DiskImage { cloned_from: Some(from), ..DiskImage::of_disk(name, &disk.name, pool.cloned(), project) })
}
