//! Resolves the text by which a caller names an object.
//!
//! | text | names |
//! | --- | --- |
//! | a uid | that object, even if another has it as its name |
//! | `NAME` | what has that name in the cluster, in its pool or VM, or in the caller's own project |
//! | `PROJECT/NAME`, `USER/TOKEN`, `PROJECT/POOL/VOLUME` | what has that name there |
//! | `POOL/VOLUME` | what `VOLUME` names in that pool |
//! | `VM/SNAPSHOT` | that snapshot of what `VM` names |
//!
//! Objects that do not exist for the caller are never in the way. A text that still names several is refused.
//!
//! A caller with several projects has no own one. Otherwise a name would pass to another project's object when its holder is deleted,
//! and a repeated deletion would take both.

use std::sync::Arc;

use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Name, Object, VmId};
use dunlin_state::State;
use dunlin_state::rights::Grants;

use crate::fault;

/// Separates the name of the owner from that of the object. Names do not contain it.
pub(super) const OF_OWNER: char = '/';

/// Can the same text name different objects of this kind, depending on the caller?
pub(super) const fn has_owner(kind: Kind) -> bool {
    kind.is_namespaced() || matches!(kind, Kind::Snapshot)
}

/// The object that a caller means. It may be one that the caller must not see.
pub(super) fn meant<'a>(
    state: &'a State,
    grants: &Grants,
    (kind, text): (Kind, &str),
) -> Result<&'a Arc<Object>, Fault> {
    Resolver { state, grants: Some(grants) }.resolve(kind, text)
}

/// The same for a text that means the same to every caller, as those in a resolved request do.
pub(super) fn find<'a>(state: &'a State, kind: Kind, text: &str) -> Result<&'a Arc<Object>, Fault> {
    Resolver { state, grants: None }.resolve(kind, text)
}

/// False only for a volume in another storage pool than the given one.
pub(super) fn is_in_pool(object: &Object, pool: Option<&str>) -> bool {
    !matches!((object, pool), (Object::Volume(volume), Some(pool)) if volume.spec.pool.as_str() != pool)
}

#[derive(Clone, Copy)]
struct Resolver<'a, 'g> {
    state: &'a State,
    grants: Option<&'g Grants>,
}

impl<'a> Resolver<'a, '_> {
    fn resolve(self, kind: Kind, text: &str) -> Result<&'a Arc<Object>, Fault> {
        if let (Kind::Cluster, "") = (kind, text) {
            let cluster = self.state.objects_of(kind).next();
            return cluster
                .ok_or_else(|| Fault::new(ErrorCode::Unavailable, "the cluster is still being created"));
        }
        let mut all = self.readings(kind, text)?;
        all.sort_by_key(|object| object.uid());
        all.dedup_by_key(|object| object.uid());
        if let (Some(grants), [_, _, ..]) = (self.grants, &all[..]) {
            all.retain(|object| grants.knows(self.state, object));
        }
        match all[..] {
            // The error does not tell whether the owner exists.
            [] => Err(fault::rejected(self.state.unknown(kind, text))),
            [only] => Ok(only),
            _ => Err(self.ambiguous(kind, text, &all).into()),
        }
    }

    /// The objects that the text names by any row of the table.
    fn readings(self, kind: Kind, text: &str) -> Result<Vec<&'a Arc<Object>>, Fault> {
        let Some((owner, name)) = text.rsplit_once(OF_OWNER).filter(|_| has_owner(kind)) else {
            let (name, by_uid) =
                (text.parse()?, text.parse().ok().and_then(|uid| self.state.object(kind, uid)));
            return Ok(by_uid.map_or_else(|| self.called(kind, &name), |object| vec![object]));
        };
        let Ok(name) = &name.parse() else { return Ok(Vec::new()) };
        let in_pool = |mut volumes: Vec<&'a Arc<Object>>, pool: &str| {
            let pool = self.readings(Kind::Pool, pool).unwrap_or_default();
            volumes.retain(|volume| pool.iter().any(|pool| is_in_pool(volume, Some(pool.name().as_str()))));
            volumes
        };
        Ok(match (kind, owner.split_once(OF_OWNER)) {
            (Kind::Snapshot, _) => {
                let vms = self.readings(Kind::Vm, owner).unwrap_or_default();
                let snapshots = vms.iter().filter_map(|vm| self.state.snapshot_of_vm(VmId(vm.uid()), name));
                snapshots.filter_map(|snapshot| self.state.object(kind, snapshot.metadata.uid.0)).collect()
            }
            (Kind::Volume, Some((project, pool))) => in_pool(self.within(kind, project, name), pool),
            (Kind::Volume, None) => {
                [self.within(kind, owner, name), in_pool(self.called(kind, name), owner)].concat()
            }
            _ => self.within(kind, owner, name),
        })
    }

    fn called(self, kind: Kind, name: &Name) -> Vec<&'a Arc<Object>> {
        // Somebody who reads every project and creates in one has chosen the names there.
        let own = self.grants.filter(|_| kind.is_namespaced()).and_then(|grants| {
            grants.namespace(kind).or_else(|| grants.home(kind).filter(|_| kind != Kind::ApiToken))
        });
        let own = own.into_iter().flat_map(|own| self.state.in_namespace(kind, own, name));
        self.state.objects_called(kind, name).chain(own).collect()
    }

    fn within(self, kind: Kind, namespace: &str, name: &Name) -> Vec<&'a Arc<Object>> {
        namespace
            .parse()
            .iter()
            .flat_map(|namespace| self.state.in_namespace(kind, namespace, name))
            .collect()
    }

    fn ambiguous(self, kind: Kind, text: &str, all: &[&Arc<Object>]) -> Invalid {
        let problem = match (kind, text.contains(OF_OWNER)) {
            (Kind::Volume, false) => format!("several pools have a volume called {text}"),
            (Kind::Snapshot, false) => format!("several VMs have a snapshot called {text}"),
            _ => format!("{text} names several objects"),
        };
        // Without a caller it is unknown which of them may be shown.
        if self.grants.is_none() {
            return Invalid::new("name", problem, "a name with its project, pool or VM");
        }
        let mut paths: Vec<_> = all.iter().map(|object| self.path(object)).collect();
        paths.sort();
        Invalid::new("name", problem, paths.join(", "))
    }

    /// The shortest text with an owner that names only this object.
    fn path(self, object: &Object) -> String {
        let (owned, path) = match object {
            Object::Snapshot(snapshot) => match self.state.object(Kind::Vm, snapshot.spec.vm.0) {
                Some(vm) => (&**vm, format!("{}{OF_OWNER}{}", vm.short_name(), snapshot.called())),
                None => return object.uid().to_string(),
            },
            Object::Volume(volume) => {
                (object, format!("{}{OF_OWNER}{}", volume.spec.pool, volume.short_name()))
            }
            _ => (object, object.short_name().to_string()),
        };
        let mut all = self.readings(object.kind(), &path).unwrap_or_default();
        all.retain(|other| self.grants.is_none_or(|grants| grants.knows(self.state, other)));
        match owned.namespace() {
            Some(namespace) if all.is_empty() || all.iter().any(|other| other.uid() != object.uid()) => {
                format!("{namespace}{OF_OWNER}{path}")
            }
            _ => path,
        }
    }
}
