//! Keeps what a storage pool has of one project from another that has its name.
//!
//! After the loss of a cluster, or of its latest history, admins create the missing projects again under their old names. So a name
//! counts, unless the cluster can tell that it has passed to another project.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::backup::Backup;
use dunlin_model::project::{ProjectIdentity, default_project, is_default};
use dunlin_model::recovery::{ImageRecord, PoolFind, VolumeRecord};
use dunlin_model::{Level, Name, Timestamp};

use crate::State;
use crate::draft::Draft;

impl State {
    /// The identity of the project that has this name now. The project `default` needs none, since it is never deleted.
    #[must_use]
    pub fn project_identity(&self, name: &Name) -> Option<ProjectIdentity> {
        let cluster = self.cluster().filter(|_| self.level() >= Level::PROJECT_UIDS && !is_default(name))?;
        let (project, restored_at) = (&self.project_named(name)?.metadata, cluster.status.restored_at);
        Some(ProjectIdentity {
            uid: project.uid,
            created: project.created,
            cluster: cluster.metadata.uid,
            restored_at,
        })
    }

    /// Is it certain that the name does not mean that project? It was deleted here, or the cluster was restored to its predecessor.
    fn has_lost_name(&self, name: &Name, identity: Option<ProjectIdentity>) -> bool {
        let Some((cluster, then)) = self.cluster().zip(identity) else { return false };
        let has_predecessor = self.project_named(name).is_some_and(|now| now.metadata.created < then.created);
        then.cluster == cluster.metadata.uid
            && self.project(then.uid).is_none()
            && (then.restored_at == cluster.status.restored_at || has_predecessor)
    }
}

/// Puts a find into the project `default` if its own has lost its name. Returns that name.
pub(crate) fn disown_find(state: &State, find: &mut PoolFind) -> Option<Name> {
    let disown = |project: Option<&mut Name>, identity| {
        project
            .filter(|name| state.has_lost_name(name, identity))
            .map(|name| std::mem::replace(name, default_project()))
    };
    let of_image = |image: &mut ImageRecord| disown(image.spec.project.as_mut(), image.project_identity);
    match find {
        // Its volumes get its project.
        PoolFind::Vm(found) => disown(Some(&mut found.vm.spec.project), found.vm.project_identity),
        PoolFind::Volume(VolumeRecord { spec, project_identity, .. }) => {
            disown(Some(&mut spec.project), *project_identity)
        }
        PoolFind::Image(image) => of_image(image),
        PoolFind::Template(found) => {
            found.images.iter_mut().for_each(|image| drop(of_image(image)));
            disown(found.template.spec.project.as_mut(), found.template.project_identity)
        }
        PoolFind::Unknown(_) | PoolFind::UnknownImage(_) => None,
    }
}

/// Leaves a backup that was found to the admins of the cluster, if its project has lost its name.
pub(crate) fn disown_backup(state: &State, Backup { status, .. }: &mut Backup) {
    status.project.take_if(|name| state.has_lost_name(name, status.project_identity));
}

/// Notes which lost project had the name last: the one that still had this find.
pub(crate) fn note_recovery(draft: &mut Draft, find: &PoolFind) {
    let Some((name, Some(then))) = find.project() else { return };
    let project = draft.state.project_named(name).filter(|_| draft.state.level() >= Level::PROJECT_UIDS);
    if let Some(mut project) = project.filter(|project| project.metadata.uid != then.uid).cloned() {
        project.status.recovered_from =
            project.status.recovered_from.into_iter().chain([then]).max_by_key(|one| one.created);
        draft.put(project);
    }
}

/// The backups that are in a project only by its name, each with that name.
fn of_lost_projects(state: &State) -> impl Iterator<Item = (&Name, ProjectIdentity, &Backup)> {
    state.backups().filter_map(|backup| {
        let then = backup.status.project_identity.filter(|then| state.project(then.uid).is_none())?;
        Some((backup.status.project.as_ref()?, then, backup))
    })
}

/// Leaves backups to the admins if other backups, or a recovery, show that a later project of the lost cluster had their project's name.
pub(crate) fn disown_succeeded(draft: &mut Draft) {
    let state = &*draft.state;
    let recovered =
        state.projects().filter_map(|project| Some((&project.metadata.name, project.status.recovered_from?)));
    let mut newest = BTreeMap::new();
    for (name, then) in of_lost_projects(state).map(|(name, then, _)| (name, then)).chain(recovered) {
        let known = newest.entry((name, then.cluster, then.restored_at)).or_insert(then.created);
        *known = then.created.max(*known);
    }
    let succeeded = of_lost_projects(state)
        .filter(|(name, then, _)| then.created < newest[&(*name, then.cluster, then.restored_at)]);
    for mut backup in succeeded.map(|(.., backup)| backup.clone()).collect::<Vec<_>>() {
        backup.status.project = None;
        draft.put(backup);
    }
}

/// Says which projects have got backups since then only by their names, as the end of a sentence. Empty if none has.
pub(crate) fn matched_by_name(state: &State, since: Timestamp) -> String {
    let is_found = |backup: &&Backup| {
        let is_known = backup.status.project_identity.is_some_and(|then| state.project(then.uid).is_some());
        backup.metadata.created >= since && !is_known && state.level() >= Level::PROJECT_UIDS
    };
    let projects = state.backups().filter(is_found).filter_map(|backup| backup.status.project.as_ref());
    let names: BTreeSet<&str> = projects.filter(|name| !is_default(name)).map(Name::as_str).collect();
    match names.is_empty() {
        true => String::new(),
        false => format!(
            "; these projects get the backups of lost ones with their names: {}",
            Vec::from_iter(names).join(", ")
        ),
    }
}
