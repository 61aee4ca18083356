//! Images: names for data that are stored already.
//!
//! Users delete images. Only those that were made for clones or as media are deleted automatically, once nothing needs them.

pub(crate) mod exclusive;
pub(crate) mod place;
pub(crate) mod project;

use dunlin_model::event::EventLevel;
use dunlin_model::image::{Image, ImageSpec, ImageStatus, MEDIUM_LABEL};
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::vm::{Disk, Vm};
use dunlin_model::{ErrorCode, ImageId, Invalid, Kind, Labels, Level, Name, Revision, Timestamp, meta};

use crate::draft::{Draft, refuse_stale};
use crate::{Lookup, Rejected, State, holders, quota, usage};

/// How long an image may wait for its linked clone, ms: the image of the first disk exists while the other disks are still copied.
const CLONING_MAX_MS: u64 = 24 * 3_600_000;
/// How long the copy of a volume may wait for its VM, ms: the other media of the VM are copied meanwhile.
const MEDIUM_WAIT_MS: u64 = 3_600_000;

pub(crate) fn create(
    draft: &mut Draft,
    uid: ImageId,
    name: &Name,
    labels: &Labels,
    spec: &ImageSpec,
) -> Result<(), Rejected> {
    spec.validate()?;
    exclusive::refuse_alias(draft.state, spec)?;
    if let Some(pool) = spec.pool.as_ref().filter(|_| spec.host().is_none()) {
        let found = draft.state.find::<Pool>(pool)?;
        found.spec.refuse_without(PoolVerb::LinkedDisks, "spec.pool", pool)?;
    }
    quota::admit_image(draft.state, spec)?;
    meta::validate_labels(labels)?;
    let metadata = draft.new_metadata::<Image, _>(uid, uid.0, name, labels)?;
    let image = Image { metadata, spec: spec.clone(), status: ImageStatus::default() };
    let message = format!("{} bytes, {}", spec.size_bytes, spec.format.as_str());
    draft.event(EventLevel::Normal, "ImageImported", &image, message);
    draft.put(image);
    // These disks were made from a deleted image of the same name.
    if draft
        .state
        .lookup::<Vm>(Lookup::of_reference(Kind::Image, name))
        .flat_map(|vm| &vm.spec.disks)
        .any(|disk| disk.source.image() == Some(name))
    {
        usage::count_anew(draft.state);
    }
    Ok(())
}

/// Stores the virtual size of the disk in an image. All disks that are made from the image count with it, also existing ones.
pub(crate) fn measured(draft: &mut Draft, uid: ImageId, disk_bytes: u64) -> Result<(), Rejected> {
    let mut image = draft.take::<Image>(uid)?;
    image.status.disk_bytes = Some(disk_bytes);
    draft.put(image);
    Ok(())
}

pub(crate) fn update(
    draft: &mut Draft,
    uid: ImageId,
    read: Revision,
    labels: &Labels,
    spec: &ImageSpec,
) -> Result<(), Rejected> {
    let mut image = draft.take::<Image>(uid)?;
    refuse_stale(image.clone(), read)?;
    meta::validate_labels(labels)?;
    if image.spec.project != spec.project {
        let problem =
            "cannot be changed by an update; transfer the image, or import it again under another name";
        let allowed = image.spec.project.as_ref().map_or("none", Name::as_str);
        return Err(Invalid::new("spec.project", problem, allowed).into());
    }
    // Clients of older releases write an image back without it.
    image.spec.arch = spec.arch.or(image.spec.arch);
    if image.spec != (ImageSpec { arch: image.spec.arch, ..spec.clone() }) {
        let name = &image.metadata.name;
        let message =
            format!("the content of image {name} cannot change; import a new image under another name");
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    image.metadata.labels.clone_from(labels);
    draft.put(image);
    Ok(())
}

pub(crate) fn delete(draft: &mut Draft, uid: ImageId) -> Result<(), Rejected> {
    let image = draft.take::<Image>(uid)?;
    holders::in_use(&image.clone().into(), users(draft.state, &image).into_iter())?;
    remove(draft, &image);
    Ok(())
}

/// Stores the size of the image for the disks that were made from it, and that count with that size.
fn pass_size_on(draft: &mut Draft, image: &Image) {
    let is_copy = |disk: &&Disk| disk.source.image() == Some(&image.metadata.name);
    let vms = draft.state.lookup::<Vm>(Lookup::of_reference(Kind::Image, &image.metadata.name));
    for mut vm in vms.cloned().collect::<Vec<_>>() {
        for disk in vm.spec.disks.iter().filter(is_copy) {
            let size_mib = usage::held_mib(draft.state, &vm.status, disk);
            vm.status.disk_sizes_mib.insert(disk.name.clone(), size_mib);
        }
        draft.put(vm);
    }
}

fn remove(draft: &mut Draft, image: &Image) {
    pass_size_on(draft, image);
    let message = draft.worded("it was deleted", "the name was given up");
    draft.event(EventLevel::Normal, "ImageDeleted", image, message);
    draft.remove(Kind::Image, image.metadata.uid.0);
}

/// Deletes those of the images that still exist and that nothing uses.
pub(crate) fn delete_unused(draft: &mut Draft, uids: &[ImageId]) {
    for uid in uids {
        if let Some(image) =
            draft.state.image(*uid).filter(|image| users(draft.state, image).is_empty()).cloned()
        {
            remove(draft, &image);
        }
    }
}

/// What needs an image, in words: its holders, and what is made from it without a spec that says so.
fn users(state: &State, image: &Image) -> Vec<String> {
    let name = &image.metadata.name;
    let counts_full = image.spec.pool.is_none() || state.level() < Level::SPENT_SOURCES;
    // Data in a storage pool exist only while an image names them, and a copy of a disk may still have to be made from them.
    let is_copied = |vm: &&Vm| vm.status.disk_copies.values().any(|copy| copy.sha256 == image.spec.sha256);
    let clones = image.spec.pool.iter().flat_map(|_| state.vms()).filter(is_copied).map(|vm| {
        match image.spec.is_open_to(Some(&vm.spec.project)) {
            true => format!("VM {}", vm.metadata.name),
            false => "a VM of another project".to_owned(),
        }
    });
    // A volume is made from its image when it is first used.
    let volumes = state.volumes().filter(|volume| volume.spec.image.as_ref() == Some(name));
    let volumes = volumes.filter(|volume| counts_full || volume.spec.linked || !volume.status.made);
    let volumes = volumes.map(|volume| match image.spec.is_open_to(Some(&volume.spec.project)) {
        true => format!("volume {}", volume.metadata.name),
        false => "a volume of another project".to_owned(),
    });
    let templates = state.templates().filter(|template| {
        template
            .spec
            .versions
            .iter()
            .any(|version| version.images.contains(name) && !version.vm.images().contains(name))
    });
    let templates = templates.map(|template| format!("template {}", template.metadata.name));
    holders::blockers(state, &image.clone().into()).chain(clones).chain(volumes).chain(templates).collect()
}

impl State {
    /// Images that were made for clones or as media, and that nothing needs any more.
    #[must_use]
    pub fn spent_images(&self, now: Timestamp) -> Vec<ImageId> {
        // While the snapshot of the original exists, a clone may still be made from the image. After a day that is no longer expected.
        let is_over = |image: &&Image| {
            let age_ms = now.millis_since(image.metadata.created);
            let from = image.spec.cloned_from.as_ref();
            from.is_some_and(|from| age_ms >= CLONING_MAX_MS || self.snapshot(from.snapshot).is_none())
                || exclusive::is_task_over(self, &image.spec)
                || age_ms >= MEDIUM_WAIT_MS && image.metadata.labels.contains_key(MEDIUM_LABEL)
        };
        // VMs need most of these images, and the index says so without a search.
        let is_named = |image: &Image| {
            let mut vms = self.lookup::<Vm>(Lookup::of_reference(Kind::Image, &image.metadata.name));
            vms.any(|vm| vm.spec.images().contains(&image.metadata.name))
        };
        let spent = self.images().filter(is_over).filter(|image| !is_named(image));
        spent.filter(|image| users(self, image).is_empty()).map(|image| image.metadata.uid).collect()
    }
}
