//! What a leader remembers from one step to the next, so that it only checks what has changed.
//!
//! All of it is also in the state or in the reports: a new leader, which remembers nothing, checks everything once and
//! comes to the same result.

use std::collections::BTreeSet;

use dunlin_model::vm::VmPhase;
use dunlin_model::{HostId, Object, Timestamp, VmId};
use dunlin_state::{Command, HaChange, State, Write};

use super::observed::{HostView, Observed};
use super::placement::Placement;
use super::{
    after_restore, backup_plan, backup_repeat, backup_upkeep, drain, ha, host, image, migration, snapshot,
    task, vm,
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
    /// Hosts to check in the next step.
    hosts: BTreeSet<HostId>,
    pub(crate) placement: Placement,
    /// VMs that are being deleted. Any host may still have something of them.
    leaving: BTreeSet<VmId>,
    backups: backup_plan::Queue,
    drains: Option<drain::Plan>,
    tidied: Timestamp,
    /// When due backups and unneeded images were last looked for.
    planned: Timestamp,
    are_starts_paused: bool,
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
        let hosts = std::mem::take(&mut self.hosts);
        self.hosts = host::step(state, observed, now, &hosts, &mut commands);
        vm::step(state, observed, &vms, &mut commands);
        ha::confirm::step(state, observed, &hosts, &vms, &mut commands);
        self.hosts.extend(commands.iter().filter_map(|command| match command {
            Command::Ha(HaChange::ConfirmLease { host, .. }) => Some(*host),
            _ => None,
        }));
        migration::step(state, observed, now, &mut commands);
        task::step(state, observed, now, (&mut self.drains, &mut self.placement.mirror), &mut commands);
        snapshot::step(state, observed, &mut commands);
        let tidies = now.millis_since(self.tidied) >= TIDY_EVERY_MS;
        if tidies {
            self.tidied = now;
            after_restore::step(state, observed, &mut commands);
            backup_upkeep::step(state, now, &mut commands);
            crate::site::step(state, now, &mut commands);
            if state.needs_sweep(now) {
                commands.push(Command::Sweep);
            }
        }
        if now.millis_since(self.planned) >= backup_plan::interval_ms(state) {
            self.planned = now;
            self.backups = backup_plan::step(state, now, &mut commands);
            image::step(state, now, &mut commands);
            crate::site::survey(state, now, &mut commands);
        } else if tidies {
            self.backups.step(state, now, &mut commands);
        }
        commands.retain(|command| !crate::site::is_early_backup(state, observed, command));
        commands
    }

    /// Has starts wait, or go on. Restarts after a failure and migrations never wait.
    pub const fn pause_starts(&mut self, is_paused: bool) {
        self.are_starts_paused = is_paused;
    }

    /// Binds VMs that wait for a host. Call it with the state that `tend` was last called with.
    pub fn place(&mut self, state: &State, observed: &Observed, now: Timestamp) -> Vec<Command> {
        let mut commands = self.placement.step(state, observed, now, self.are_starts_paused);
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
                self.placement.batch = None;
                self.placement.waiting.clear();
            }
            Command::ExplainPending { vm, .. } => self.placement.waiting.retry(*vm),
            Command::Write { write: Write::CreateMigration { .. }, .. } => self.drains = None,
            // Everything else is checked in every step.
            _ => {}
        }
    }

    /// The VMs that may have changed, or whose reports have. Notes such hosts too.
    fn turn(&mut self, state: &State, observed: &Observed) -> BTreeSet<VmId> {
        let last = self.last.replace((state.clone(), observed.clone()));
        if last.as_ref().is_some_and(|(_, seen)| observed.since_then(seen).any(has_come)) {
            self.placement.waiting.clear();
        }
        let found = last.as_ref().and_then(|(before, seen)| changed(before, state, seen, observed));
        let mut vms = match found {
            Some((found, hosts)) => {
                self.hosts.extend(hosts);
                self.placement.waiting.follow(last.as_ref().map(|(before, _)| before), state);
                found
            }
            None => {
                *self = Self {
                    last: self.last.take(),
                    hosts: state.hosts().map(|host| host.metadata.uid).collect(),
                    tidied: self.tidied,
                    are_starts_paused: self.are_starts_paused,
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
            self.placement.waiting.look(*uid, vm);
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

/// The VMs and hosts that may have changed. None if too much has changed to say.
fn changed(
    before: &State,
    now: &State,
    seen: &Observed,
    sees: &Observed,
) -> Option<(BTreeSet<VmId>, BTreeSet<HostId>)> {
    if before.level() != now.level() {
        return None;
    }
    let (mut vms, mut hosts) = (BTreeSet::new(), BTreeSet::new());
    for change in now.changes_after(before.revision()).ok()? {
        match &*change.object {
            Object::Vm(vm) => drop(vms.insert(vm.metadata.uid)),
            Object::Migration(migration) => drop(vms.insert(migration.spec.vm)),
            Object::Host(host) => {
                let uid = host.metadata.uid;
                hosts.insert(uid);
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
        hosts.insert(host);
        match (old, new) {
            (Some(old), Some(new)) if counts_as(old, new) => vms.extend(old.changed_vms(new)),
            _ => vms.extend(of_host(now, host)),
        }
    }
    Some((vms, hosts))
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
pub(crate) fn counts_as(a: &HostView, b: &HostView) -> bool {
    (a.session, a.complete, a.taken) == (b.session, b.complete, b.taken) && a.lease == b.lease
}
