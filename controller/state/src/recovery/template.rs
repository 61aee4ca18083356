//! Recovers images and templates from a storage pool. The images of a template that are in the pool come with it, because
//! VMs are made from them.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::image::Image;
use dunlin_model::recovery::{FoundObject, FoundTemplate, ImageRecord, TemplateRecord};
use dunlin_model::template::{Template, TemplateSpec, TemplateStatus, TemplateVersion};
use dunlin_model::{ErrorCode, Kind, Name, Object};

use super::{listed, metadata_for, name_with_uid, take_lost_media};
use crate::command::ObjectWrite;
use crate::draft::Draft;
use crate::{Rejected, State, image, plain};

impl State {
    /// The image that a storage pool has kept, if the cluster knows it. Somebody may have created it again, with the same name and data.
    #[must_use]
    pub fn known_image(&self, record: &ImageRecord) -> Option<&Image> {
        let is_same = |image: &&Image| {
            image.spec.sha256 == record.spec.sha256 && image.spec.project == record.spec.project
        };
        let again = || self.image_named(&record.name).filter(is_same);
        self.image(record.uid).or_else(again)
    }
}

/// Adds an image, unless the state has it. If its name is taken by now, it gets another one.
pub(super) fn add_image(
    draft: &mut Draft<'_>,
    record: &ImageRecord,
) -> Result<Option<FoundObject>, Rejected> {
    if draft.state.known_image(record).is_some() {
        return Ok(None);
    }
    let name = match draft.state.image_named(&record.name) {
        Some(_) => name_with_uid(&record.name, record.uid.0),
        None => record.name.clone(),
    };
    image::create(draft, record.uid, &name, &record.labels, &record.spec)?;
    Ok(Some(FoundObject { name: name.to_string(), ..listed::image(record) }))
}

/// Adds a template. Returns it and the images that came with it.
pub(super) fn add(
    draft: &mut Draft<'_>,
    found: &FoundTemplate,
    without_missing: bool,
) -> Result<Vec<FoundObject>, Rejected> {
    let TemplateRecord { uid, name, labels, spec, last_number, .. } = &found.template;
    let (mut images, mut names) = (Vec::new(), BTreeMap::new());
    for image in &found.images {
        images.extend(add_image(draft, image)?);
        let here = draft.state.known_image(image).map(|known| known.metadata.name.clone());
        names.extend(here.map(|here| (&image.name, here)));
    }
    let (spec, lacks) = as_here(draft.state, spec, &names, without_missing)?;
    let template =
        Template { metadata: metadata_for(name, *uid, labels), spec, status: TemplateStatus::default() };
    let object = Box::new(Object::from(template));
    plain::write(draft, &ObjectWrite::Create { uid: uid.0, object })?;
    let mut template = draft.take::<Template>(*uid)?;
    // The numbers of deleted versions are never used again.
    template.status.last_number = template.status.last_number.max(*last_number);
    draft.put(template);
    let template = FoundObject { lacks, ..listed::template(found) };
    Ok(std::iter::once(template).chain(images).collect())
}

/// The template with the versions whose images exist here, under their names here, and what it lacks.
fn as_here(
    state: &State,
    spec: &TemplateSpec,
    names: &BTreeMap<&Name, Name>,
    without_missing: bool,
) -> Result<(TemplateSpec, Vec<String>), Rejected> {
    let is_lost = |image: &&Name| state.image_for(spec.project.as_ref(), image).is_err();
    let (mut versions, mut lacks) = (Vec::new(), Vec::new());
    let (mut left_out, mut missing) = (Vec::new(), BTreeSet::new());
    for version in &spec.versions {
        let mut version = renamed(version, names);
        let number = version.number;
        let media = take_lost_media(state, spec.project.as_ref(), &mut version.vm);
        let lost: Vec<String> =
            version.vm.images().into_iter().filter(is_lost).map(Name::to_string).collect();
        if lost.is_empty() {
            lacks.extend(media.into_iter().map(|medium| format!("{medium} in version {number}")));
            version.images.retain(|image| !is_lost(&image));
            versions.push(version);
        } else {
            missing.extend(lost);
            left_out.push(format!("version {number}"));
        }
    }
    if missing.is_empty() || without_missing && !versions.is_empty() {
        lacks.extend(left_out);
        return Ok((TemplateSpec { versions, ..spec.clone() }, lacks));
    }
    let missing = Vec::from_iter(missing).join(", ");
    let way_out = match versions.is_empty() {
        true => String::new(),
        false => format!(", or leave out {}: --without-missing-disks", left_out.join(" and ")),
    };
    let message = format!("missing images: {missing}; import them{way_out}");
    Err(Rejected::new(ErrorCode::WrongState, message))
}

fn renamed(version: &TemplateVersion, names: &BTreeMap<&Name, Name>) -> TemplateVersion {
    let here = |name: &Name| names.get(name).unwrap_or(name).clone();
    let mut version = version.clone();
    version.vm.rename_references(|reference| (reference.kind == Kind::Image).then(|| here(reference.name)));
    version.images = version.images.iter().map(here).collect();
    version
}
