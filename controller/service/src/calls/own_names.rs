//! Names as people write them: `NAME`, or with what tells it from others of that name: `PROJECT/NAME`, `USER/TOKEN`, `VM/SNAPSHOT`,
//! `POOL/VOLUME` or `PROJECT/POOL/VOLUME`.
//!
//! An alias alone means nothing to a caller with several projects. Otherwise the name would pass to another project's object when its
//! holder is deleted, and a repeated deletion would take both.

use std::borrow::Cow;
use std::sync::Arc;

use dunlin_model::{Fault, Invalid, Kind, Name, Object, VmId};
use dunlin_state::rights::Grants;
use dunlin_state::{Rejected, State};

use super::reads::find;
use crate::fault;

/// Separates the name of the owner from that of the object. Names do not contain it.
pub(super) const OF_OWNER: char = '/';

const fn has_owner(kind: Kind) -> bool {
    kind.is_namespaced() || matches!(kind, Kind::Snapshot)
}

/// The object that is named together with its owner. None: the text names no owner.
pub(super) fn of_owner<'a>(
    state: &'a State,
    kind: Kind,
    text: &str,
) -> Option<Result<&'a Arc<Object>, Fault>> {
    let (owner, name) = text.rsplit_once(OF_OWNER).filter(|_| has_owner(kind))?;
    let found = name.parse().ok().and_then(|name| match kind {
        Kind::Snapshot => {
            let vm = VmId(find(state, Kind::Vm, owner).ok()?.uid());
            state.object(kind, state.snapshot_of_vm(vm, &name)?.metadata.uid.0)
        }
        Kind::Volume => volume_of(state, owner, &name),
        _ => state.in_namespace(kind, &owner.parse().ok()?, &name).next(),
    });
    // The error does not tell whether the owner exists.
    Some(found.ok_or_else(|| fault::rejected(state.unknown(kind, text))))
}

fn volume_of<'a>(state: &'a State, owner: &str, name: &Name) -> Option<&'a Arc<Object>> {
    if let Ok(pool) = find(state, Kind::Pool, owner) {
        return state.object(Kind::Volume, state.volume_of_pool(pool.name(), name)?.metadata.uid.0);
    }
    let (project, pool) =
        owner.split_once(OF_OWNER).map_or((owner, None), |(project, pool)| (project, Some(pool)));
    let project = project.parse().ok()?;
    let mut all = state.in_namespace(Kind::Volume, &project, name).filter(|volume| is_in_pool(volume, pool));
    all.next().filter(|_| all.next().is_none())
}

/// False only for a volume in another storage pool than the given one.
pub(super) fn is_in_pool(object: &Object, pool: Option<&str>) -> bool {
    !matches!((object, pool), (Object::Volume(volume), Some(pool)) if volume.spec.pool.as_str() != pool)
}

/// The only object of that name, if there is one. Refuses a name that several objects have.
pub(super) fn only<'a>(
    state: &'a State,
    kind: Kind,
    name: &Name,
) -> Result<Option<&'a Arc<Object>>, Invalid> {
    let mut all = state.objects_called(kind, name);
    match (all.next(), all.next()) {
        (Some(_), Some(_)) => {
            let owner = if kind == Kind::Volume { "POOL" } else { "VM" };
            Err(ambiguous(kind, name, format!("{owner}{OF_OWNER}{name}")))
        }
        (only, _) => Ok(only),
    }
}

fn ambiguous(kind: Kind, name: &Name, allowed: String) -> Invalid {
    let what = if kind == Kind::Volume { "pools have a volume" } else { "VMs have a snapshot" };
    Invalid::new("name", format!("several {what} called {name}"), allowed)
}

/// A text by which [`find`] finds the object that a caller means. Objects that do not exist for the caller are never in the way.
pub(super) fn settled<'a>(
    state: &State,
    grants: &Grants,
    (kind, text): (Kind, &'a str),
) -> Result<Cow<'a, str>, Fault> {
    let unchanged = Ok(Cow::Borrowed(text));
    let (pool, name) = match (kind, text.rsplit_once(OF_OWNER)) {
        (Kind::Snapshot, Some((vm, name))) => {
            return Ok(format!("{}{OF_OWNER}{name}", settled(state, grants, (Kind::Vm, vm))?).into());
        }
        (Kind::Volume, Some((pool, name))) => (Some(pool), name),
        _ => (None, text),
    };
    let is_uid = text.parse().is_ok_and(|uid| state.object(kind, uid).is_some());
    let Some(name) = name.parse::<Name>().ok().filter(|_| has_owner(kind) && !is_uid) else {
        return unchanged;
    };
    let aliased = grants.namespace(kind).map(|_| state.aliased(kind, &name)).into_iter().flatten();
    let mut all: Vec<_> =
        state.objects_called(kind, &name).chain(aliased).filter(|one| is_in_pool(one, pool)).collect();
    let is_contested = all.iter().filter(|one| one.alias() != Some(&name)).count() > 1;
    all.retain(|one| grants.knows(state, one));
    // The first holder keeps the name. That of volumes in several pools stays ambiguous, because it passes on when one is deleted.
    let is_first = |one: &&&Arc<Object>| {
        if kind == Kind::Volume { pool.is_some() && one.alias().is_none() } else { *one.name() == name }
    };
    if let Some(first) = all.iter().find(is_first).copied() {
        all.retain(|one| one.namespace() == first.namespace());
    }
    match all[..] {
        [] if is_contested => Err(fault::rejected(Rejected::not_found(kind, text))),
        [] => unchanged,
        [only] if !is_contested && only.alias() != Some(&name) => unchanged,
        [only] if matches!(kind, Kind::Volume | Kind::Snapshot) => Ok(only.uid().to_string().into()),
        [only] => Ok(only.name().to_string().into()),
        _ => {
            let mut names: Vec<String> = all.iter().filter_map(|object| with_owner(object)).collect();
            names.sort();
            Err(ambiguous(kind, &name, names.join(", ")).into())
        }
    }
}

/// The object that a caller means. It may be one that the caller must not see.
pub(super) fn meant<'a>(
    state: &'a State,
    grants: &Grants,
    (kind, text): (Kind, &str),
) -> Result<&'a Arc<Object>, Fault> {
    find(state, kind, &settled(state, grants, (kind, text))?)
}

fn with_owner(object: &Object) -> Option<String> {
    let (owner, name) = match object {
        Object::Snapshot(snapshot) => (&snapshot.spec.vm_name, snapshot.called()),
        Object::Volume(volume) => (&volume.spec.pool, volume.called()),
        _ => return None,
    };
    Some(format!("{owner}{OF_OWNER}{name}"))
}
