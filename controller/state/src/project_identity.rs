//! Keeps what a storage pool has of one project from another that has its name.
//!
//! After the loss of a cluster, or of its latest history, admins create the missing projects again under their old names. So a name
//! counts for what an admin recovers or restores, unless the cluster can tell that it has passed to another project. With strict projects,
//! a name alone gives a project nothing.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::backup::{Backup, BackupStatus};
use dunlin_model::project::{ProjectIdentity, default_project, is_default};
use dunlin_model::recovery::{ImageRecord, PoolFind, VolumeRecord};
use dunlin_model::{Level, Name, Timestamp, VmId};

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
    #[must_use]
    pub fn has_lost_name(&self, name: &Name, identity: Option<ProjectIdentity>) -> bool {
        let Some((cluster, then)) = self.cluster().zip(identity) else { return false };
        let has_predecessor = self.project_named(name).is_some_and(|now| now.metadata.created < then.created);
        then.cluster == cluster.metadata.uid
            && self.project(then.uid).is_none()
            && (then.restored_at == cluster.status.restored_at || has_predecessor)
    }

    /// May the members of the project with this name see a backup that was found in a pool?
    fn is_entitled(&self, name: &Name, backup: &BackupStatus) -> bool {
        is_default(name)
            || !self.cluster().is_some_and(|cluster| cluster.spec.strict_projects)
            || backup.project_identity.is_some_and(|then| self.project(then.uid).is_some())
            || backup.vm.and_then(|vm| self.vm(vm)).is_some_and(|vm| vm.spec.project == *name)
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

/// Decides whether a backup that was found goes to the project with its project's name, or is left to the admins of the cluster.
pub(crate) fn assign_backup(state: &State, Backup { status, .. }: &mut Backup) {
    let name = status.restore_project().filter(|name| !state.has_lost_name(name, status.project_identity));
    (status.project, status.lost_project) = match name.cloned() {
        Some(name) if state.is_entitled(&name, status) => (Some(name), None),
        name => (None, name),
    };
}

/// Gives the project of a VM that has come back the backups that were found of it.
pub(crate) fn assign_backups_of(draft: &mut Draft, vm: VmId) {
    let waiting = draft.state.backups_of(vm).filter(|backup| backup.status.lost_project.is_some());
    for mut backup in waiting.cloned().collect::<Vec<_>>() {
        assign_backup(draft.state, &mut backup);
        draft.put(backup);
    }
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
        Some((backup.status.restore_project()?, then, backup))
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
        (backup.status.project, backup.status.lost_project) = (None, None);
        draft.put(backup);
    }
}

/// Says what has become of the backups of lost projects that were found since then, as the end of a sentence. Empty if there are none.
pub(crate) fn matched_by_name(state: &State, since: Timestamp) -> String {
    let is_found = |backup: &&Backup| {
        let is_known = backup.status.project_identity.is_some_and(|then| state.project(then.uid).is_some());
        backup.metadata.created >= since && !is_known && state.level() >= Level::PROJECT_UIDS
    };
    let list = |introduction: &str, project: fn(&BackupStatus) -> Option<&Name>| {
        let projects = state.backups().filter(is_found).filter_map(|backup| project(&backup.status));
        let names: BTreeSet<&str> = projects.filter(|name| !is_default(name)).map(Name::as_str).collect();
        match names.is_empty() {
            true => String::new(),
            false => format!("; {introduction}: {}", Vec::from_iter(names).join(", ")),
        }
    };
    list("these projects get the backups of lost ones with their names", |backup| backup.project.as_ref())
        + &list("until their VMs are back, only admins see the backups of these lost projects", |backup| {
            backup.lost_project.as_ref()
        })
}
