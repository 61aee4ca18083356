//! Names that are unique within their owner: those of snapshots in their VM, and those of volumes in their storage pool.
//! Different owners may use the same name.
//!
//! In the cluster each of these objects also has a name that is unique for its kind. It is the same name, unless another
//! owner had used it first: then it begins with the name of the owner, as in `web.nightly`. Stored objects refer to it, and
//! so do clients that know no other names.

use std::sync::Arc;

use dunlin_model::snapshot::Snapshot;
use dunlin_model::vm::Vm;
use dunlin_model::volume::Volume;
use dunlin_model::{ErrorCode, Kind, Level, Name, Object, SnapshotId, VmId};
use uuid::Uuid;

use crate::tracked::TrackedSet;
use crate::{Rejected, State, Typed};

/// Objects whose name within their owner differs from that in the cluster, by the former.
pub(crate) type OwnNames = TrackedSet<(Kind, Name, Uuid)>;

impl State {
    /// The snapshot of a VM with this name, within the VM or in the cluster.
    #[must_use]
    pub fn snapshot_of_vm(&self, vm: VmId, name: &Name) -> Option<&Snapshot> {
        self.snapshots_of(vm).find(|snapshot| snapshot.called() == name || snapshot.metadata.name == *name)
    }

    /// The volume of a storage pool with this name, within the pool or in the cluster.
    #[must_use]
    pub fn volume_of_pool(&self, pool: &Name, name: &Name) -> Option<&Volume> {
        self.called::<Volume>(name).find(|volume| volume.spec.pool == *pool)
    }

    /// All objects of a kind with this name, in the cluster or within their owner.
    pub fn objects_called(&self, kind: Kind, name: &Name) -> impl Iterator<Item = &Arc<Object>> {
        let range = (kind, name.clone(), Uuid::nil())..=(kind, name.clone(), Uuid::max());
        let others = self.own_names.range(range).filter_map(move |(_, _, uid)| self.object(kind, *uid));
        self.object_named(kind, name).into_iter().chain(others)
    }

    /// The same for a type of objects.
    pub fn called<T: Typed>(&self, name: &Name) -> impl Iterator<Item = &T> {
        self.objects_called(T::KIND, name).filter_map(|object| T::of(object))
    }
}

/// The name in the cluster for a new snapshot that is to be called `name` in its VM. Refused if the VM has one of that name.
pub(crate) fn of_snapshot(state: &State, vm: &Vm, name: &Name, uid: SnapshotId) -> Result<Name, Rejected> {
    if state.snapshot_of_vm(vm.metadata.uid, name).is_some() {
        return Err(Rejected::new(ErrorCode::AlreadyExists, format!("a snapshot called {name} exists")));
    }
    if state.level() < Level::SNAPSHOT_NAMES {
        return Ok(name.clone());
    }
    Ok(in_cluster(state, (Kind::Snapshot, uid.0), &vm.metadata.name, name))
}

/// The name in the cluster for an object that is to be called `name` within its owner.
pub(crate) fn in_cluster(state: &State, (kind, uid): (Kind, Uuid), owner: &Name, name: &Name) -> Name {
    if state.object_named(kind, name).is_none() {
        name.clone()
    } else {
        prefixed(state, (kind, uid), owner, name)
    }
}

/// A free name that begins with that of the owner.
pub(crate) fn prefixed(state: &State, (kind, uid): (Kind, Uuid), owner: &Name, name: &Name) -> Name {
    let long = format!("{owner}.{name}");
    let is_free =
        |name: &Name| state.objects_called(kind, name).chain(state.aliased(kind, name)).next().is_none();
    if let Some(free) = long.parse::<Name>().ok().filter(is_free) {
        return free;
    }
    Name::with_tail(&long, &uid.simple().to_string()[24..]).unwrap_or_else(|_| name.clone())
}

/// Updates the index after a change of an object.
pub(crate) fn follow(names: &mut OwnNames, old: Option<&Object>, new: Option<&Object>) {
    let entry = |object: &Object| {
        let own = match object {
            Object::Snapshot(one) => &one.status.name_in_vm,
            Object::Volume(one) => &one.status.name_in_pool,
            _ => return None,
        };
        Some((object.kind(), own.clone()?, object.uid()))
    };
    if let Some(old) = old.and_then(entry) {
        names.remove(&old);
    }
    if let Some(new) = new.and_then(entry) {
        names.insert(new);
    }
}
