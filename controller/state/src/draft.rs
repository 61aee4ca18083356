//! [`Draft`]: the changes of one command. They are made in the state itself, and undone if the command is refused.
//!
//! Updates whatever depends on objects, however they change: revisions, indexes, reservations, history, events.

pub(crate) mod events;
mod owner_changes;
pub(crate) mod pending;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_model::event::EventSpec;
use dunlin_model::host::Reserved;
use dunlin_model::meta::Metadata;
use dunlin_model::snapshot::SnapshotPhase;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{
    ErrorCode, Generation, HostId, Kind, Labels, Level, Name, Object, Revision, Timestamp, VmId,
};
use uuid::Uuid;

use crate::names::own_names;
use crate::reserve::{claim, held, hosts_of, migration_holds};
use crate::state::Listed;
use crate::{
    Rejected, State, Typed, addresses, claims, devices, lookup, owners, ports, protection, reason, usage,
    vm_ids,
};

type Key = (Kind, Uuid);

pub(crate) struct Draft<'a> {
    pub(crate) state: &'a mut State,
    revision: Revision,
    /// Changed objects, in the order of their first change. For a removed one, the object as it last was.
    touched: Vec<(Key, Option<Arc<Object>>)>,
    /// Objects that have moved to another project or were renamed, as they were before.
    moved: BTreeMap<Key, Arc<Object>>,
    events: Vec<EventSpec>,
    result: Option<(Kind, Uuid)>,
    /// The VMs with pending changes that have become Pending.
    started: Vec<VmId>,
    /// What the author of the command has to know. It is not stored, so it needs no feature level.
    pub(crate) warnings: Vec<String>,
    /// A field manager applies a document, and will own the changed fields.
    pub(crate) claiming: bool,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(state: &'a mut State) -> Self {
        let revision = state.revision.next();
        Self {
            state,
            revision,
            touched: Vec::new(),
            moved: BTreeMap::new(),
            events: Vec::new(),
            result: None,
            started: Vec::new(),
            warnings: Vec::new(),
            claiming: false,
        }
    }

    /// The time of the command.
    pub(crate) fn now(&self) -> Timestamp {
        self.state.time
    }

    /// A copy of an object, to be changed and stored with `put`. Refused if there is none.
    pub(crate) fn take<T: Typed + Clone>(&mut self, id: T::Id) -> Result<T, Rejected> {
        self.result = Some((T::KIND, T::raw(id)));
        let found = self.state.get::<T>(id).cloned();
        found.ok_or_else(|| Rejected::no_uid(T::KIND, T::raw(id)))
    }

    /// The metadata of a new object. Refused if its name or uid is taken.
    pub(crate) fn new_metadata<T: Typed, Id>(
        &mut self,
        uid: Id,
        raw: Uuid,
        name: &Name,
        labels: &Labels,
    ) -> Result<Metadata<Id>, Rejected> {
        self.result = Some((T::KIND, raw));
        self.refuse_taken(T::KIND, name)?;
        if let Some(other) = self.state.objects.get(&(T::KIND, raw)) {
            let noun = T::KIND.to_string().to_ascii_lowercase();
            let message = format!("metadata.uid: {raw} is the uid of the {noun} {}", other.name());
            return Err(Rejected::new(ErrorCode::AlreadyExists, message));
        }
        Ok(Metadata {
            name: name.clone(),
            uid,
            labels: labels.clone(),
            generation: Generation(1),
            revision: self.revision,
            created: self.now(),
        })
    }

    /// Refuses a name that an object of this kind has.
    pub(crate) fn refuse_taken(&self, kind: Kind, name: &Name) -> Result<(), Rejected> {
        if self.state.names.contains_key(&(kind, Listed(name.clone()))) {
            return Err(Rejected::taken(kind, name));
        }
        Ok(())
    }

    /// Stores an object, unless it is unchanged. The pending changes of a VM follow its spec, unless they were changed too.
    pub(crate) fn put(&mut self, object: impl Into<Object>) {
        let mut object: Object = object.into();
        if let Object::Vm(vm) = &mut object {
            pending::follow(self, vm);
        }
        self.put_with_next(object);
    }

    /// The same for a VM whose next spec is as it should be.
    pub(crate) fn put_with_next(&mut self, object: impl Into<Object>) {
        let mut object: Object = object.into();
        let key = (object.kind(), object.uid());
        if let Object::Vm(vm) = &mut object {
            reason::show_host_down(self.state, vm);
            protection::follow(self.state, vm);
            ports::follow(self.state, vm);
            devices::follow(vm);
            crate::disks::filling::follow(vm);
            vm_ids::follow(self.state, vm);
            if matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused) {
                self.state.set_incarnation_in_backup(vm.metadata.uid, None);
            }
            let is_pending = |vm: &Vm| vm.status.phase == VmPhase::Pending;
            if vm.spec.next.is_some()
                && is_pending(vm)
                && !self.state.vm(vm.metadata.uid).is_some_and(is_pending)
            {
                self.started.push(vm.metadata.uid);
            }
        }
        let old = self.state.objects.get(&key).cloned();
        if old.as_deref() == Some(&object) {
            return;
        }
        if let Some(old) = &old
            && !self.claiming
        {
            owners::release(self.state, key, old, &object);
        }
        if let Some(old) =
            old.as_ref().filter(|old| (old.project(), old.name()) != (object.project(), object.name()))
        {
            self.moved.entry(key).or_insert_with(|| Arc::clone(old));
        }
        object.set_revision(self.revision);
        let new = Arc::new(object);
        self.touch(key, None);
        self.state.objects.insert(key, Arc::clone(&new));
        self.reindex(old.as_deref(), Some(&new));
    }

    /// Stores an unchanged object under a new revision, because something has changed about it that it does not contain.
    pub(crate) fn put_anew(&mut self, object: impl Into<Object>) {
        let mut object: Object = object.into();
        let key = (object.kind(), object.uid());
        object.set_revision(self.revision);
        let old = self.state.objects.get(&key).cloned();
        let new = Arc::new(object);
        self.touch(key, None);
        self.state.objects.insert(key, Arc::clone(&new));
        self.reindex(old.as_deref(), Some(&new));
    }

    /// Removes an object, if it is there.
    pub(crate) fn remove(&mut self, kind: Kind, uid: Uuid) {
        if let Some(old) = self.state.objects.remove(&(kind, uid)) {
            self.reindex(Some(&old), None);
            self.state.owners.remove(&(kind, uid));
            self.touch((kind, uid), Some(old));
        }
    }

    pub(crate) fn warn(&mut self, warning: String) {
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// Has this command made the VM wait for a host?
    pub(crate) fn has_started(&self, vm: VmId) -> bool {
        self.started.contains(&vm)
    }

    /// The objects that the command has created or changed so far.
    pub(crate) fn changed(&self) -> impl Iterator<Item = &Object> {
        self.touched.iter().filter_map(|(key, _)| self.state.objects.get(key)).map(Arc::as_ref)
    }

    /// The objects that it has moved so far, as they were, each with its old and new project.
    pub(crate) fn transferred(&self) -> Vec<(Arc<Object>, [Name; 2])> {
        let moved = self.moved.iter().filter_map(|(key, before)| {
            let (from, to) = (before.project()?, self.state.objects.get(key)?.project()?);
            (from != to).then(|| (Arc::clone(before), [from.clone(), to.clone()]))
        });
        moved.collect()
    }

    /// The text of an event. Events are replicated, so below its feature level the text must be that of older releases.
    pub(crate) fn worded<T>(&self, plain: T, before: T) -> T {
        if self.state.level() >= Level::EVENT_TEXTS { plain } else { before }
    }

    /// The object that the command is about, once that is known.
    pub(crate) fn about(&self) -> Option<Key> {
        self.result
    }

    /// Sets the object that the command answers with, if that is not the one taken last.
    pub(crate) fn answer(&mut self, kind: Kind, uid: Uuid) {
        self.result = Some((kind, uid));
    }

    /// Completes a command that can no longer be refused. Returns the object that it was about.
    pub(crate) fn commit(mut self) -> Option<Arc<Object>> {
        if !self.touched.is_empty() {
            self.state.revision = self.revision;
            self.store_events();
            for (key, removed) in &self.touched {
                let deleted = removed.is_some();
                let current = removed.as_ref().or_else(|| self.state.objects.get(key));
                if let Some(object) = current {
                    let before = self.moved.get(key);
                    let change = owner_changes::change(self.state, self.revision, object, deleted, before);
                    self.state.history.push(change);
                }
            }
        }
        self.last_state(self.result?).cloned()
    }

    /// An object as it is, or as it was when the command removed it.
    fn last_state(&self, key: Key) -> Option<&Arc<Object>> {
        self.state.objects.get(&key).or_else(|| self.touched.iter().find(|(at, _)| *at == key)?.1.as_ref())
    }

    fn touch(&mut self, key: (Kind, Uuid), removed: Option<Arc<Object>>) {
        match self.touched.iter_mut().find(|(at, _)| *at == key) {
            Some((_, state)) => *state = removed,
            None => self.touched.push((key, removed)),
        }
    }

    fn reindex(&mut self, old: Option<&Object>, new: Option<&Object>) {
        if old.map(Object::name) != new.map(Object::name) {
            if let Some(old) = old {
                self.state.names.remove(&(old.kind(), Listed(old.name().clone())));
            }
            if let Some(new) = new {
                self.state.names.insert((new.kind(), Listed(new.name().clone())), new.uid());
            }
        }
        self.state.labels.follow(old, new);
        addresses::follow(&mut self.state.macs, old, new);
        claims::follow(&mut self.state.claims, old, new);
        own_names::follow(&mut self.state.own_names, old, new);
        usage::follow(self.state, old, new);
        if let Some(old) = old {
            self.index_hosts(old, false);
        }
        if let Some(new) = new {
            self.index_hosts(new, true);
        }
        lookup::follow(self.state, old, new);
        usage::copies::follow(self.state, old, new);
        let before = old.and_then(|object| claim(self.state, object));
        let after = new.and_then(|object| claim(self.state, object));
        if before != after {
            if let Some((host, size)) = before {
                self.reserve(host, size, false);
            }
            if let Some((host, size)) = after {
                self.reserve(host, size, true);
            }
            old.into_iter().chain(new).for_each(|object| self.refresh_slots(object));
        }
        if let Some(Object::Vm(vm)) = old {
            let now = match new {
                Some(Object::Vm(now)) => held(now),
                _ => Reserved::default(),
            };
            self.resize_moves(vm.metadata.uid, held(vm), now);
        }
        volumes::follow(self, old, new);
    }

    /// Updates the slots of the host whose devices an object has taken or released.
    fn refresh_slots(&mut self, object: &Object) {
        if let Some(host) =
            devices::host_of(self.state, object).and_then(|host| devices::refreshed(self.state, host))
        {
            self.put(host);
        }
    }

    /// Updates what the migrations of a VM have reserved when the size of the VM changes.
    fn resize_moves(&mut self, vm: VmId, was: Reserved, now: Reserved) {
        if was == now {
            return;
        }
        let moves = self.state.active_migrations().filter(|migration| migration.spec.vm == vm);
        for host in moves.filter_map(migration_holds).collect::<Vec<_>>() {
            self.reserve(host, was, false);
            self.reserve(host, now, true);
        }
    }

    fn index_hosts(&mut self, object: &Object, add: bool) {
        match object {
            Object::Snapshot(s) if add => self.state.kept.insert((s.spec.vm, s.metadata.uid)),
            Object::Snapshot(s) => self.state.kept.remove(&(s.spec.vm, s.metadata.uid)),
            _ => {}
        }
        for host in hosts_of(object) {
            match object {
                Object::Vm(vm) if add => self.state.by_host.insert((host, vm.metadata.uid)),
                Object::Vm(vm) => self.state.by_host.remove(&(host, vm.metadata.uid)),
                Object::Migration(m) if add => self.state.moves.insert((host, m.metadata.uid)),
                Object::Migration(m) => self.state.moves.remove(&(host, m.metadata.uid)),
                _ => {}
            }
        }
        if !is_active(object) {
            return;
        }
        let key = (object.kind(), object.uid());
        if add {
            self.state.active.insert(key);
        } else {
            self.state.active.remove(&key);
        }
    }

    fn reserve(&mut self, host: HostId, size: Reserved, add: bool) {
        let Some(mut host) = self.state.host(host).cloned() else { return };
        let reserved = &mut host.status.reserved;
        let change = |have: u64, size: u64| if add { have + size } else { have.saturating_sub(size) };
        *reserved = reserved.with(size, change);
        self.put(host);
    }
}

/// May the leader have to do something about the object, or to watch it?
pub(crate) fn is_active(object: &Object) -> bool {
    match object {
        Object::Vm(vm) => !matches!(vm.status.phase, VmPhase::Stopped | VmPhase::Saved | VmPhase::Failed),
        Object::Migration(m) => !m.status.phase.is_terminal(),
        Object::Task(task) => !task.status.phase.is_terminal(),
        Object::Snapshot(snapshot) => snapshot.status.phase == SnapshotPhase::Deleting,
        _ => false,
    }
}

/// Refuses another object of a kind that already has as many as it may have.
pub(crate) fn refuse_more(state: &State, kind: Kind, most: usize) -> Result<(), Rejected> {
    if state.count(kind) < most {
        return Ok(());
    }
    let noun = kind.to_string().to_ascii_lowercase();
    let message = format!("there are already {most} {noun}s, the most allowed");
    Err(Rejected::new(ErrorCode::WrongState, message))
}

/// Refuses a change that was based on another revision of the object. The error contains the object as it is.
pub(crate) fn refuse_stale(object: impl Into<Object>, read: Revision) -> Result<(), Rejected> {
    let object = object.into();
    if object.revision() == read {
        return Ok(());
    }
    let (kind, name, is) = (object.kind(), object.name().clone(), object.revision());
    let noun = kind.to_string().to_ascii_lowercase();
    let message = format!("{noun} {name} was read at revision {read} and is at {is} now");
    Err(Rejected { current: Some(Box::new(object)), ..Rejected::new(ErrorCode::StaleRevision, message) })
}
