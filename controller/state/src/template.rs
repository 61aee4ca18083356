//! Users' writes of templates. A VM that was made from a template does not need it, but it needs the images in there.

use dunlin_model::project::Project;
use dunlin_model::template::{Template, TemplateStatus, TemplateVersion};
use dunlin_model::vm::VmSpec;
use dunlin_model::{Invalid, Name, VmId};
use uuid::Uuid;

use crate::admission::{self, Path, Subject};

use crate::draft::Draft;
use crate::plain::Plain;
use crate::{Rejected, State};

impl Plain for Template {
    /// Refuses another project, and a new version with the number of one that was deleted.
    fn complete(&mut self, _: &State, stored: Option<&Self>) -> Result<(), Rejected> {
        let Some(stored) = stored else { return Ok(()) };
        if self.spec.project != stored.spec.project {
            let allowed = stored.spec.project.as_ref().map_or("none", Name::as_str);
            return Err(Invalid::new("spec.project", "cannot be changed", allowed).into());
        }
        let last = stored.status.last_number;
        let is_there = |number| stored.spec.versions.iter().any(|version| version.number == number);
        let is_reused = |version: &&TemplateVersion| version.number <= last && !is_there(version.number);
        let Some(TemplateVersion { number, .. }) = self.spec.versions.iter().find(is_reused) else {
            return Ok(());
        };
        let problem = format!("there was another version {number}");
        Err(Invalid::new("spec.versions", problem, format!("{} and more", last.saturating_add(1))).into())
    }

    fn check(&self, state: &State) -> Result<(), Rejected> {
        self.spec.validate()?;
        let project = self.spec.project.as_ref();
        project.map(|project| state.find::<Project>(project)).transpose()?;
        self.spec.images().into_iter().try_for_each(|image| state.image_for(project, image).map(drop))?;
        // Older clients make public images for every new version, which would show the disks of a project to all.
        let mut own = self.spec.versions.iter().flat_map(|version| &version.images);
        match own
            .find(|name| state.image_named(name).is_some_and(|image| image.spec.project.as_ref() != project))
        {
            Some(name) => {
                let problem = format!("image {name} was made for the template, but is public");
                Err(Invalid::new("spec.versions", problem, "images of the template's project").into())
            }
            None => Ok(()),
        }
    }

    fn created(&self, draft: &mut Draft<'_>, _: &Name) -> Result<(), Rejected> {
        self.changed(draft, self)
    }

    /// Stores the highest version number that was ever used.
    fn changed(&self, draft: &mut Draft<'_>, _: &Self) -> Result<(), Rejected> {
        if let Some(version) =
            self.spec.versions.last().filter(|version| version.number > self.status.last_number)
        {
            let (name, project) =
                (&self.metadata.name, self.spec.project.as_ref().unwrap_or(&version.vm.project));
            let mut spec = VmSpec { project: project.clone(), ..version.vm.clone() };
            let notes = admission::admit(
                draft.state,
                Path::Template,
                Subject::new(VmId(Uuid::nil()), (name, name)),
                &mut spec,
            )?;
            notes.iter().for_each(|note| draft.warn(format!("template {name}: {}", note.text)));
        }
        let newest = self.spec.versions.last().map_or(0, |version| version.number);
        if newest > self.status.last_number {
            let status = TemplateStatus { last_number: newest };
            draft.put(Self { status, ..self.clone() });
        }
        Ok(())
    }
}
