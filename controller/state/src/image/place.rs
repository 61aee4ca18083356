//! Moves images from one storage pool to another. Linked disks keep building on the copy in their own pool.

use dunlin_model::event::EventLevel;
use dunlin_model::holders::SpecPlace;
use dunlin_model::image::Image;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::template::Template;
use dunlin_model::vm::references::Site;
use dunlin_model::{ErrorCode, Name, Object};

use crate::command::ImageCopy;
use crate::draft::Draft;
use crate::{Rejected, State};

impl State {
    /// Refuses to move an image that has to stay where it is, or to a pool that cannot take it.
    pub fn check_image_move(&self, image: &Image, to: &Name) -> Result<(), Rejected> {
        let target = &self.find::<Pool>(to)?.spec;
        target.refuse_without(PoolVerb::LinkedDisks, "spec.act.pool", to)?;
        let refuse = |code, why: &str| {
            Err(Rejected::new(code, format!("image {} cannot be moved: {why}", image.metadata.name)))
        };
        if image.spec.pool.is_none() {
            return refuse(
                ErrorCode::WrongState,
                "the controllers keep it, and any pool gets a copy when it needs one",
            );
        }
        let is_awaited = self
            .vms()
            .flat_map(|vm| vm.status.disk_copies.values())
            .any(|copy| copy.sha256 == image.spec.sha256);
        if is_awaited || image.spec.is_exclusive() || image.spec.host().is_some() {
            return refuse(ErrorCode::InUse, "a clone is yet to be made from it; start that first");
        }
        let object = Object::from(image.clone());
        for holder in self.holders_of(&object).filter(|holder| holder.place != SpecPlace::Backup) {
            let user = || format!("{} {}", holder.object.kind(), holder.object.name());
            let is_running = matches!(&**holder.object, Object::Vm(vm) if vm.status.host.is_some());
            // The file of a medium or kernel is opened where it is.
            if !matches!(holder.reference.site, Site::DiskSource(_))
                && (is_running || target.kind().is_block_storage())
            {
                return refuse(ErrorCode::InUse, &format!("{} has it as a medium or kernel", user()));
            }
        }
        for template in self.templates().filter(|template| is_made_for(image, template)) {
            let mut drivers = template.spec.versions.iter().map(|version| version.vm.driver);
            drivers.try_for_each(|driver| target.refuse_driver(driver, "spec.act.pool", to))?;
        }
        Ok(())
    }
}

fn is_made_for(image: &Image, template: &Template) -> bool {
    template.spec.versions.iter().any(|version| version.images.contains(&image.metadata.name))
}

/// The disks of the templates that the image was made for follow it, so that new VMs go to its new pool.
pub(crate) fn moved(draft: &mut Draft, copy: &ImageCopy) -> Result<(), Rejected> {
    let (mut image, to) = (draft.take::<Image>(copy.image)?, &copy.pool);
    draft.state.check_image_move(&image, to)?;
    let Some(from) = image.spec.pool.replace(to.clone()).filter(|from| from != to) else { return Ok(()) };
    let templates = draft.state.templates().filter(|template| is_made_for(&image, template));
    for mut template in templates.cloned().collect::<Vec<_>>() {
        for disk in template.spec.versions.iter_mut().flat_map(|version| &mut version.vm.disks) {
            if disk.source.image() == Some(&image.metadata.name) && disk.pool.as_ref() == Some(&from) {
                disk.pool = Some(to.clone());
            }
        }
        template.metadata.generation = template.metadata.generation.next();
        draft.put(template);
    }
    draft.event(EventLevel::Normal, "ImageMoved", &image, format!("from pool {from} to pool {to}"));
    (image.spec.size_bytes, image.status.disk_bytes) = (copy.size_bytes, Some(copy.disk_bytes));
    image.status.former_pools.remove(to);
    image.status.former_pools.insert(from);
    image.metadata.generation = image.metadata.generation.next();
    draft.put(image);
    Ok(())
}
