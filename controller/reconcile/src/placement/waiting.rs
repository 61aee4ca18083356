//! VMs that wait for a host. One that no host could take is only tried again after a change that could make room for it:
//! five thousand VMs that fit nowhere cost the leader nothing.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::host::Host;
use dunlin_model::pool::Pool;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{Generation, HostId, Object, Timestamp, VmId};
use dunlin_state::{Command, State};

use crate::vm::words;

/// How often the message of a waiting VM is updated if only its numbers have changed, ms: in a full cluster they change
/// with every VM that ends, and each update is a write.
const NUMBERS_EVERY_MS: u64 = 60_000;

/// What a VM asks for: generation of its spec, the hosts with its disks and with its saved memory, and the number of its restarts.
type Asked = (Generation, Option<HostId>, Option<HostId>, u32);

/// The VMs that wait for a host.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// VMs that may find a host now.
    open: BTreeSet<VmId>,
    /// VMs that no host could take, and what they asked for then.
    refused: BTreeMap<VmId, Asked>,
    /// When the message of each VM was last updated.
    explained: BTreeMap<VmId, Timestamp>,
    /// VMs whose message has other numbers by now, by the time when it is updated.
    late: BTreeSet<(Timestamp, VmId)>,
}

fn asked(vm: &Vm) -> Asked {
    let status = &vm.status;
    let saved = status.saved.as_ref().map(|saved| saved.host);
    (vm.metadata.generation, status.volumes_on, saved, status.restarts)
}

impl Waiting {
    /// Checks a VM that may have changed, or is gone.
    pub(crate) fn look(&mut self, uid: VmId, vm: Option<&Vm>) {
        let waits = vm.filter(|vm| vm.status.phase == VmPhase::Pending);
        if waits.is_some_and(|vm| self.refused.get(&uid) == Some(&asked(vm))) {
            return;
        }
        self.refused.remove(&uid);
        if waits.is_some() {
            self.open.insert(uid);
        } else {
            self.open.remove(&uid);
            self.explained.remove(&uid);
        }
    }

    /// Tries all VMs again, since there may be room for any.
    pub(crate) fn clear(&mut self) {
        self.open.extend(std::mem::take(&mut self.refused).into_keys());
    }

    /// Tries this VM again, since there may be room for it, or its message was not stored.
    pub(crate) fn retry(&mut self, uid: VmId) {
        if self.refused.remove(&uid).is_some() {
            self.open.insert(uid);
        }
    }

    /// The command that says on a VM why it waits, if it has to be said now.
    pub(super) fn explain(
        &mut self,
        vm: &Vm,
        reason: String,
        message: String,
        now: Timestamp,
    ) -> Option<Command> {
        if !self.is_news(vm, &reason, &message, now) {
            return None;
        }
        let (vm, generation) = (vm.metadata.uid, vm.metadata.generation);
        Some(Command::ExplainPending { vm, generation, reason, message })
    }

    /// Has the message to be stored now? Other words have, other numbers only once in a while.
    fn is_news(&mut self, vm: &Vm, reason: &str, message: &str, now: Timestamp) -> bool {
        let (uid, status) = (vm.metadata.uid, &vm.status);
        if status.reason == reason && status.message == message {
            return false;
        }
        let same = status.reason == reason && words(&status.message).eq(words(message));
        let last = self.explained.get(&uid).filter(|at| same && now.millis_since(**at) < NUMBERS_EVERY_MS);
        if let Some(last) = last {
            self.late.insert((Timestamp(last.0 + NUMBERS_EVERY_MS), uid));
            return false;
        }
        self.explained.insert(uid, now);
        true
    }

    /// The VMs to try now.
    pub(super) fn open<'a>(&mut self, state: &'a State, now: Timestamp) -> impl Iterator<Item = &'a Vm> {
        while let Some((_, uid)) = self.late.first().copied().filter(|(due, _)| *due <= now) {
            self.late.pop_first();
            self.retry(uid);
        }
        self.open.iter().filter_map(|uid| state.vm(*uid))
    }

    /// Notes that no host could take this VM.
    pub(super) fn refused(&mut self, vm: &Vm) {
        self.open.remove(&vm.metadata.uid);
        self.refused.insert(vm.metadata.uid, asked(vm));
    }

    /// Tries those VMs again that may have a place after the changes since `before`.
    pub(crate) fn follow(&mut self, before: Option<&State>, now: &State) {
        if self.refused.is_empty() {
            return;
        }
        let changes = before.and_then(|before| Some((before, now.changes_after(before.revision()).ok()?)));
        let Some((before, changes)) = changes else { return self.clear() };
        let mut moved = false;
        for change in changes {
            match &*change.object {
                Object::Host(host) if change.deleted || makes_room(before.host(host.metadata.uid), host) => {
                    return self.clear();
                }
                Object::Cluster(_) | Object::DeviceClass(_) => return self.clear(),
                Object::Vm(vm) => {
                    let old = before.vm(vm.metadata.uid);
                    if old.is_some_and(|old| old.metadata.labels != vm.metadata.labels) {
                        return self.clear();
                    }
                    moved |= old.and_then(|old| old.status.host) != vm.status.host;
                }
                // If the setting changed back before a host was told of it, the host has nothing new to report.
                Object::Pool(pool) if has_other_obstacles(before, pool) => return self.clear(),
                // A restored VM waits until the files of the deleted one are gone.
                Object::Pool(pool) => {
                    let had = before.pool(pool.metadata.uid).into_iter().flat_map(|old| &old.status.discard);
                    had.filter(|uid| !pool.status.discard.contains(uid))
                        .for_each(|uid| self.retry(VmId(*uid)));
                }
                // Another VM may have released the volume.
                Object::Volume(volume) => {
                    for vm in volume.status.vms.iter().filter_map(|name| now.vm_named(name)) {
                        self.retry(vm.metadata.uid);
                    }
                }
                _ => {}
            }
        }
        if moved {
            // VMs that must be together with others may have a place now.
            let tied = |vm: &VmId| now.vm(*vm).is_some_and(|vm| !vm.spec.placement.rules.is_empty());
            let again: Vec<VmId> = self.refused.keys().copied().filter(tied).collect();
            self.refused.retain(|vm, _| !tied(vm));
            self.open.extend(again);
        }
    }
}

/// Has a setting of a storage pool changed that keeps VMs from starting?
fn has_other_obstacles(before: &State, pool: &Pool) -> bool {
    let old = before.pool(pool.metadata.uid);
    old.is_some_and(|old| {
        (old.spec.maintenance, old.spec.failover) != (pool.spec.maintenance, pool.spec.failover)
    })
}

/// May a host take more than before? Any other change of its spec or reports counts too, because messages about it may be out of date.
fn makes_room(old: Option<&Host>, new: &Host) -> bool {
    let Some(old) = old else { return true };
    let (had, has) = (old.status.reserved, new.status.reserved);
    let less = has.cpus < had.cpus || has.mem_mib < had.mem_mib || has.vms < had.vms;
    less || old.spec != new.spec
        || old.metadata.labels != new.metadata.labels
        || old.status.phase != new.status.phase
        || old.status.capabilities != new.status.capabilities
        || (old.status.unheard, &old.status.strangers) != (new.status.unheard, &new.status.strangers)
}
