//! Names of volumes: each is unique in its storage pool, and can be changed. A name that another project has in the pool gets a prefix,
//! and stays as an alias. VMs and their snapshots refer to volumes by their names in the cluster.
//!
//! Hosts know volumes by their uids, so a new name changes nothing there.
use dunlin_model::event::EventLevel;
use dunlin_model::task::{Act, Task};
use dunlin_model::volume::{Volume, VolumeSpec};
use dunlin_model::{ErrorCode, Kind, Level, Name, VolumeId};

use super::refuse_moving;
use crate::disks::volume::moved_by;
use crate::draft::Draft;
use crate::names::namespace::Names;
use crate::names::own_names;
use crate::{Lookup, Rejected, State};

/// The other volumes that go by this name in a storage pool, or may once a task has moved them.
fn holders<'a>(
    state: &'a State,
    uid: VolumeId,
    name: &'a Name,
    pool: &'a Name,
) -> impl Iterator<Item = &'a Volume> {
    let moves = move |task: &Task| {
        let Act::MoveDisk { pool: to, .. } = &task.spec.act else { return false };
        // The volume goes back if its host cannot go on with the copy.
        let from = task.status.disk_move.as_ref().and_then(|moving| moving.from.as_ref());
        to.as_ref() == Some(pool) || from == Some(pool)
    };
    let all = state.called::<Volume>(name).chain(state.lookup(Lookup::Alias(name.clone())));
    all.filter(move |other| {
        other.metadata.uid != uid && (other.spec.pool == *pool || moved_by(state, other).is_some_and(moves))
    })
}

/// The names in its storage pool of a volume with this spec that is to be called `name`.
pub(crate) fn choose(
    state: &State,
    uid: VolumeId,
    spec: &VolumeSpec,
    name: &Name,
) -> Result<Names, Rejected> {
    let holders = || holders(state, uid, name, &spec.pool);
    if holders().any(|other| other.spec.project == spec.project || state.level() < Level::NAMESPACES) {
        return Err(Rejected::new(
            ErrorCode::AlreadyExists,
            format!("a volume called {name} exists in pool {}", spec.pool),
        ));
    }
    Ok(match holders().all(|other| other.status.name_in_project.as_ref() == Some(name)) {
        true => Names::plain(name),
        false => Names::prefixed(state, (Kind::Volume, uid.0), &spec.project, name),
    })
}

/// Refuses to move a volume to a storage pool or project in which it could not keep its names.
pub(crate) fn refuse_move(state: &State, volume: &Volume, to: &VolumeSpec) -> Result<(), Rejected> {
    let choose = |name| choose(state, volume.metadata.uid, to, name);
    for name in [volume.called(), &volume.metadata.name] {
        if choose(name)?.alias.is_some() {
            let message = format!(
                "another project has a volume called {name} in pool {}; rename one first with `dunlin volume rename`",
                to.pool
            );
            return Err(Rejected::new(ErrorCode::AlreadyExists, message));
        }
    }
    choose(volume.short_name()).map(drop)
}

/// The volume with the name `own` in its pool, and `in_cluster` in the cluster.
pub(super) fn under(volume: &Volume, own: &Name, in_cluster: Name) -> Volume {
    let mut named = volume.clone();
    named.status.name_in_pool = (*own != in_cluster).then(|| own.clone());
    named.metadata.name = in_cluster;
    named
}

pub(super) fn rename(draft: &mut Draft<'_>, volume: &Volume, to: &Name) -> Result<(), Rejected> {
    let (from, uid) = (volume.short_name(), volume.metadata.uid);
    if from == to {
        return Ok(());
    }
    let names = choose(draft.state, uid, &volume.spec, to)?;
    refuse_moving(draft.state, volume, "renamed")?;
    if volume.status.uploading {
        let message = format!("volume {from} cannot be renamed yet: it is being uploaded");
        return Err(Rejected::new(ErrorCode::InUse, message));
    }
    let mut renamed = volume.clone();
    renamed.status.name_in_project = names.alias;
    let renamed = give(draft, &renamed, &names.unique);
    draft.event(EventLevel::Normal, "VolumeRenamed", &renamed, format!("volume {from} is now called {to}"));
    Ok(())
}

/// Gives a volume that has moved to another storage pool a name in the cluster that does not begin with the old pool.
pub(crate) fn moved(draft: &mut Draft<'_>, uid: VolumeId) {
    let volume = draft.state.volume(uid).cloned();
    if let Some(volume) = volume.filter(|volume| volume.status.name_in_pool.is_some()) {
        give(draft, &volume, volume.called());
    }
}

/// Replaces the prefix of a volume that has moved to another project, if its name has one.
pub(crate) fn follow_project(draft: &mut Draft<'_>, uid: VolumeId) -> Result<(), Rejected> {
    let volume = draft.take::<Volume>(uid)?;
    if let Some(alias) = &volume.status.name_in_project {
        let names = Names::prefixed(draft.state, (Kind::Volume, uid.0), &volume.spec.project, alias);
        give(draft, &volume, &names.unique);
    }
    Ok(())
}

/// Renames a volume in its pool, and accordingly in the cluster and in every spec that names it.
fn give(draft: &mut Draft<'_>, volume: &Volume, own: &Name) -> Volume {
    let key = (Kind::Volume, volume.metadata.uid.0);
    let named = under(volume, own, own_names::in_cluster(draft.state, key, &volume.spec.pool, own));
    let stored = draft.state.object(key.0, key.1);
    let rewritten = stored
        .map(|stored| crate::holders::renamed(draft.state, stored, &named.metadata.name))
        .unwrap_or_default();
    draft.put(named.clone());
    crate::holders::store(draft, rewritten);
    named
}
