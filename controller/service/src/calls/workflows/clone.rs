//! The workflow that clones a VM, running or stopped.

use std::collections::BTreeMap;

use dunlin_model::image::ClonedFrom;
use dunlin_model::local_pool::local_pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::snapshot::Snapshot;
use dunlin_model::vm::{ClonedDisk, Disk, Power, Vm, VmClone};
use dunlin_model::workflow::{NewClone, shared_image_name};
use dunlin_model::{Fault, HostId, Invalid, Level, Name, Object};
use dunlin_reconcile::suits_clone;
use dunlin_state::State;

use super::steps::{DiskImage, Rehearsal, Steps, Stop, snapshot_of};
use crate::calls::advice;
use crate::calls::writes::Ask;

/// Whether any disk has data that have to be copied.
fn copies_data(original: &Vm, clone: &VmClone) -> bool {
    let mut copied = original.spec.disks.iter().filter(|disk| !clone.without_disks.contains(&disk.name));
    match original.status.is_unstarted() {
        // The clone can make the others from the same sources.
        true => copied.any(|disk| disk.volume().is_some() || disk.path().is_some()),
        false => clone.snapshot.is_some() || copied.next().is_some(),
    }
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
        let source = (&original, &snapshot);
        let host = Box::pin(local_host(steps, source, &clone)).await?;
        let mut disks = Box::pin(copy_disks(steps, source, &clone, host)).await?;
        // The host may have filled up, or been cordoned, during the copy.
        if host.is_some() && Box::pin(local_host(steps, source, &clone)).await? != host {
            disks = Box::pin(copy_disks(steps, source, &clone, None)).await?;
        }
        clone.disks = disks;
    }
    steps.commit_result(Ask::CloneVm { vm: original.metadata.uid.to_string(), clone }).await
}

/// The host on which the copies of local disks can stay: the original's, if the clone starts at once and that host suits it. Nobody knows
/// which host will suit a clone that starts later.
async fn local_host(
    steps: &Steps,
    (original, snapshot): (&Vm, &Snapshot),
    clone: &VmClone,
) -> Result<Option<HostId>, Fault> {
    let host = exclusive_host(&steps.node.replica.read(), snapshot, clone, &local_pool());
    let Some(host) = host.filter(|_| clone.power != Power::Stopped) else { return Ok(None) };
    let ask = Ask::CloneVm { vm: original.metadata.uid.to_string(), clone: clone.clone() };
    let preview = Rehearsal { node: &steps.node, caller: &steps.caller }.write(ask).await?;
    advice::on_own_thread(&steps.node, preview.0, move |fleet, preview| {
        let Some(Object::Vm(vm)) = preview.as_deref() else { return Ok(None) };
        Ok(suits_clone(fleet.state, fleet.observed, fleet.now, vm, host).then_some(host))
    })
    .await
}

/// The host of the snapshot, if it can write exclusive images for this clone to the pool.
fn exclusive_host(state: &State, snapshot: &Snapshot, clone: &VmClone, pool: &Name) -> Option<HostId> {
    let host = state.host(state.snapshot_host(snapshot)?)?;
    let is_able = !clone.linked && state.level() >= Level::EXCLUSIVE_IMAGES && state.has_pool(host, pool);
    is_able.then_some(host.metadata.uid)
}

/// Makes an image of each disk. Those of local disks stay on `local_host`, or else go to the controllers.
async fn copy_disks(
    steps: &Steps,
    (original, snapshot): (&Vm, &Snapshot),
    clone: &VmClone,
    local_host: Option<HostId>,
) -> Result<BTreeMap<Name, ClonedDisk>, Stop> {
    let then = snapshot.status.vm_spec.as_deref().unwrap_or(&original.spec);
    let (disks, mut copies) = (then.cloned(clone)?.disks, BTreeMap::new());
    for (index, disk) in disks.iter().enumerate() {
        let was_in = then.disks.iter().find(|own| own.name == disk.name).and_then(|own| own.pool.as_ref());
        let mut image = image_for(steps, (original, snapshot), clone, (index, disk, was_in))?;
        let (exclusive, host) = match &disk.pool {
            Some(pool) => (exclusive_host(&steps.node.replica.read(), snapshot, clone, pool).is_some(), None),
            None => (local_host.is_some(), local_host),
        };
        if exclusive {
            // Not the name of the image on the controllers, which the same task may need after all.
            image.name =
                steps.own_name(&format!("clone-{}-{}", clone.name, disk.name), disks.len() + index)?;
            image.pool = Some(disk.pool.clone().unwrap_or_else(local_pool));
            image.cloned_from = image.cloned_from.map(|from| ClonedFrom { exclusive, host, ..from });
        }
        let name = image.name.clone();
        let size_mib = steps.image(snapshot, image, (index, disks.len())).await?.filter(|_| !clone.linked);
        copies.insert(disk.name.clone(), ClonedDisk { image: name, size_mib });
    }
    Ok(copies)
}

/// The image that a disk of the clone is made from, unless it gets an exclusive one. One in a storage pool is shared by all clones of the
/// snapshot, and the cluster deletes it when none needs it any more.
fn image_for(
    steps: &Steps,
    (original, snapshot): (&Vm, &Snapshot),
    clone: &VmClone,
    (index, disk, was_in): (usize, &Disk, Option<&Name>),
) -> Result<DiskImage, Fault> {
    let from = ClonedFrom::new(snapshot.metadata.uid, disk.name.clone());
    let keeps_images = |pool: &Name| {
        steps.node.replica.read().pool_named(pool).is_some_and(|pool| pool.spec.can(PoolVerb::LinkedDisks))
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
