//! What a leader remembers from one step to the next, so that it only checks what has changed.
//!
//! All of it is also in the state or in the reports: a new leader, which remembers nothing, checks everything once and
//! comes to the same result.

use std::collections::BTreeSet;

use dunlin_model::vm::VmPhase;
use dunlin_model::{HostId, Object, Timestamp, VmId};
use dunlin_state::{Command, HaChange, State};

use super::observed::{HostView, Observed};
use super::placement::{Batch, Waiting};
use super::{
    after_restore, backup_plan, backup_repeat, backup_upkeep, ha, host, image, migration, placement,
    snapshot, task, vm,
};

/// Interval of work that only time brings and nobody waits for, and of the checks after a restore, ms.
const TIDY_EVERY_MS: u64 = 1_000;

/// The memory of one leader.
#[derive(Debug, Default)]
pub struct Memory {
    /// State and reports in the last step.
    last: Option<(State, Observed)>,
    /// VMs for which a command was proposed that had no effect.
    again: BTreeSet<VmId>,
    /// VMs that wait for a host.
    waiting: Waiting,
    batch: Option<Batch>,
    /// VMs that are being deleted. Any host may still have something of them.
    leaving: BTreeSet<VmId>,
    tidied: Timestamp,
    /// When due backups and unneeded images were last looked for.
    planned: Timestamp,
}

impl Memory {
    /// All commands to propose now. None if the cluster is as it should be, and all hosts have reported.
    #[must_use]
    pub fn step(&mut self, state: &State, observed: &Observed, now: Timestamp) -> Vec<Command> {
        let mut commands = self.tend(state, observed, now);
        commands.append(&mut self.place(state, observed, now));
        commands
    }

    /// Commands for hosts, running VMs, migrations and tasks. They come first, because these wait for them.
    pub fn tend(&mut self, state: &State, observed: &Observed, now: Timestamp) -> Vec<Command> {
        let mut commands = Vec::new();
        let vms = self.turn(state, observed);
        host::step(state, observed, now, &mut commands);
        vm::step(state, observed, &vms, &mut commands);
        ha::confirm::step(state, observed, &vms, &mut commands);
        migration::step(state, observed, now, &mut commands);
        task::step(state, observed, now, &mut commands);
        snapshot::step(state, observed, &mut commands);
        if now.millis_since(self.tidied) >= TIDY_EVERY_MS {
            self.tidied = now;
            after_restore::step(state, observed, &mut commands);
            backup_upkeep::step(state, now, &mut commands);
            if state.needs_sweep(now) {
                commands.push(Command::Sweep);
            }
        }
        if now.millis_since(self.planned) >= backup_plan::LOOK_EVERY_MS {
            self.planned = now;
            backup_plan::step(state, now, &mut commands);
            image::step(state, now, &mut commands);
        }
        commands
    }

    /// Binds VMs that wait for a host. Call it with the state that `tend` was last called with.
    pub fn place(&mut self, state: &State, observed: &Observed, now: Timestamp) -> Vec<Command> {
        let mut commands = Vec::new();
        placement::step(state, observed, now, (&mut self.waiting, &mut self.batch), &mut commands);
        for command in &mut commands {
            if let Some(interruption) = backup_repeat::before_start(state, observed, command) {
                self.again(&std::mem::replace(command, interruption));
            }
        }
        commands
    }

    /// Has the object of this command checked again, as if it had changed, because the command was not proposed, or was refused.
    pub fn again(&mut self, command: &Command) {
        match command {
            Command::Observe { vm, .. } | Command::ForgetVm { vm } => drop(self.again.insert(*vm)),
            Command::FirmwareCopied(copied) => drop(self.again.insert(copied.vm)),
            Command::Ha(HaChange::ConfirmGuest { guest, .. }) => drop(self.again.insert(guest.vm)),
            // VMs that found no room beside this one may have some now.
            Command::BindVm { .. } => {
                self.batch = None;
                self.waiting.clear();
            }
            Command::ExplainPending { vm, .. } => self.waiting.retry(*vm),
            // Everything else is checked in every step.
            _ => {}
        }
    }

    /// The VMs that may have changed, or whose reports have.
    fn turn(&mut self, state: &State, observed: &Observed) -> BTreeSet<VmId> {
        let last = self.last.replace((state.clone(), observed.clone()));
        if last.as_ref().is_some_and(|(_, seen)| observed.since_then(seen).any(has_come)) {
            self.waiting.clear();
        }
        let found = last.as_ref().and_then(|(before, seen)| changed(before, state, seen, observed));
        let mut vms = match found {
            Some(found) => {
                self.waiting.follow(last.as_ref().map(|(before, _)| before), state);
                found
            }
            None => {
                *self = Self {
                    last: self.last.take(),
                    tidied: self.tidied,
                    planned: self.planned,
                    ..Self::default()
                };
                let active = state.active_vms().map(|vm| vm.metadata.uid);
                active.chain(observed.with_copied_firmware()).collect()
            }
        };
        vms.append(&mut self.again);
        for uid in &vms {
            let vm = state.vm(*uid);
            self.waiting.look(*uid, vm);
            if vm.is_some_and(|vm| vm.status.phase == VmPhase::Deleting) {
                self.leaving.insert(*uid);
            } else {
                self.leaving.remove(uid);
            }
        }
        vms.extend(&self.leaving);
        vms
    }
}

/// The VMs that may have changed. None if too much has changed to say.
fn changed(before: &State, now: &State, seen: &Observed, sees: &Observed) -> Option<BTreeSet<VmId>> {
    if before.level() != now.level() {
        return None;
    }
    let mut vms = BTreeSet::new();
    for change in now.changes_after(before.revision()).ok()? {
        match &*change.object {
            Object::Vm(vm) => drop(vms.insert(vm.metadata.uid)),
            Object::Migration(migration) => drop(vms.insert(migration.spec.vm)),
            Object::Host(host) => {
                let uid = host.metadata.uid;
                let sight =
                    |state: &State| state.host(uid).map(|host| (host.status.session, host.status.phase));
                if sight(before) != sight(now) {
                    vms.extend(of_host(now, uid));
                }
            }
            _ => {}
        }
    }
    for (host, old, new) in sees.since_then(seen) {
        match (old, new) {
            (Some(old), Some(new)) if counts_as(old, new) => vms.extend(differing(old, new)),
            _ => vms.extend(of_host(now, host)),
        }
    }
    Some(vms)
}

fn of_host(state: &State, host: HostId) -> impl Iterator<Item = VmId> {
    state.vms_touching(host).map(|vm| vm.metadata.uid)
}

/// Can a host be seen that could not be before? It may take VMs from now on.
fn has_come((_, old, new): (HostId, Option<&HostView>, Option<&HostView>)) -> bool {
    let heard = |view: &HostView| view.complete.then_some(view.session);
    new.and_then(heard).is_some_and(|session| old.and_then(heard) != Some(session))
}

/// Do two reports of a host differ only in single VMs?
fn counts_as(a: &HostView, b: &HostView) -> bool {
    (a.session, a.complete, a.taken) == (b.session, b.complete, b.taken) && a.lease == b.lease
}

fn differing(a: &HostView, b: &HostView) -> impl Iterator<Item = VmId> {
    let new = b.vms.iter().filter(|(vm, seen)| a.vms.get(*vm) != Some(*seen));
    let gone = a.vms.keys().filter(|vm| !b.vms.contains_key(*vm));
    new.map(|(vm, _)| *vm).chain(gone.copied())
}
