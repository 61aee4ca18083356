//! What follows from the hosts' reports for each VM. During Switching, the migration of a VM decides that.

use dunlin_model::guest::GuestFacts;
use dunlin_model::vm::fill::{Fill, FillProgress};
use std::collections::BTreeSet;

use dunlin_model::migration::MigrationPhase;
use dunlin_model::observed::{EndCause, ObservedVm, Process, SavedFile};
use dunlin_model::vm::{Halt, Power, SavedState, Vm, VmPhase};
use dunlin_model::{HostId, Level, Name, VmId};
use dunlin_state::command::FirmwareCopied;
use dunlin_state::{Command, Seen, State};

use super::observed::{HostView, Observed, Sight, has_process};
use super::unknown_guests::{is_abandoned_copy, is_newer_than_backup};
use super::volume_names;

/// Progress of a disk that is worth a write.
const FILL_STEP_PERCENT: u32 = 5;

/// Checks these VMs.
pub(super) fn step(state: &State, observed: &Observed, vms: &BTreeSet<VmId>, commands: &mut Vec<Command>) {
    for vm in vms.iter().filter_map(|uid| state.vm(*uid)) {
        commands.extend(firmware_copied(state, observed, vm));
        commands.extend(disks_unmade(state, observed, vm));
        match vm.status.phase {
            // While a VM is being reverted, its host ends the process itself.
            _ if vm.status.phase != VmPhase::Deleting && state.is_reverting(vm) => {}
            VmPhase::Starting | VmPhase::Running | VmPhase::Paused => bound(state, observed, vm, commands),
            VmPhase::Deleting
                if vm.status.migration.is_none()
                    && state.snapshots_of(vm.metadata.uid).next().is_none()
                    && is_gone(state, observed, vm) =>
            {
                commands.push(Command::ForgetVm { vm: vm.metadata.uid });
            }
            _ => {}
        }
    }
}

/// Reports the disks that count as made, and that the host which had the VM last has never seen.
fn disks_unmade(state: &State, observed: &Observed, vm: &Vm) -> Option<Command> {
    let seen = observed.sight(state, vm.status.place()?).vm(vm.metadata.uid)?;
    let disks = (!seen.unmade_disks.is_empty()).then(|| &state.made_in_pools(vm) & &seen.unmade_disks)?;
    (!disks.is_empty()).then_some(Command::DisksUnmade { vm: vm.metadata.uid, disks })
}

/// Reports that the last host of a VM that is off has copied its UEFI variables and TPM data, if that is news. Copies from
/// an earlier run do not count.
fn firmware_copied(state: &State, observed: &Observed, vm: &Vm) -> Option<Command> {
    let status = &vm.status;
    let is_off = status.host.is_none() && status.task.is_none() && status.phase != VmPhase::Deleting;
    if !is_off || !vm.spec.has_local_firmware() || state.level() < Level::FIRMWARE_COPIES {
        return None;
    }
    let host = status.firmware_host()?;
    let copied = observed.sight(state, host).vm(vm.metadata.uid)?.firmware.as_ref()?;
    let own = vm.spec.pools();
    let pools: BTreeSet<Name> = copied.pools.iter().filter(|pool| own.contains(pool)).cloned().collect();
    let is_known = (&pools, Some(copied.ran)) == (&status.firmware_in, status.firmware_incarnation);
    let is_news = copied.incarnation >= status.incarnation && !pools.is_empty() && !is_known;
    is_news.then(|| {
        let (generation, incarnation) = (vm.metadata.generation, status.incarnation);
        let (vm, ran) = (vm.metadata.uid, copied.ran);
        Command::FirmwareCopied(FirmwareCopied { vm, generation, incarnation, host, pools, ran })
    })
}

/// Is the report about the process that may run? After a hand-back that is the one of the older incarnation, until it has
/// taken the new number.
pub(super) fn is_current(vm: &Vm, seen: &ObservedVm) -> bool {
    seen.incarnation == vm.status.incarnation || Some(seen.incarnation) == vm.status.continues
}

fn bound(state: &State, observed: &Observed, vm: &Vm, commands: &mut Vec<Command>) {
    let switching = state.migration_of(vm).is_some_and(|m| m.status.phase == MigrationPhase::Switching);
    let Some(host) = vm.status.host.filter(|_| !switching) else { return };
    // It is unknown what a host runs that cannot be seen: its VMs stay as they are, and start nowhere else.
    let Sight::Seen(view) = observed.sight(state, host) else { return };
    let reported = view.vm(vm.metadata.uid);
    if reported.is_some_and(|seen| is_current(vm, seen) && is_newer_than_backup(state, seen)) {
        // The report is about settings that the state does not have.
        return;
    }
    let mut say = |seen: Seen| {
        let (uid, incarnation) = (vm.metadata.uid, vm.status.incarnation);
        commands.push(Command::Observe { vm: uid, host, incarnation, seen });
    };
    let Some(seen) = reported.filter(|seen| is_current(vm, seen)) else {
        if reported.is_none_or(|seen| !has_process(seen) || is_abandoned_copy(state, seen)) {
            nothing(state, view, vm).into_iter().for_each(say);
        }
        return;
    };
    filled(state, vm, seen).for_each(&mut say);
    let (pid, vnc) = (seen.pid, seen.vnc.clone());
    let moved = vm.status.pid != pid || vm.status.vnc != vnc;
    let moves = has_moving_disk(state, vm);
    let rebuilt = is_rebuilt(state, view, vm, seen);
    let halt = seen.halt.clone().filter(|_| state.level() >= Level::HALTS);
    let halt = halt.map(|halt| Halt { cause: halt.cause.at(state.level()), ..halt });
    let as_known = halt.as_ref().map(|halt| halt.cause) == vm.status.halted.as_ref().map(|known| known.cause);
    match &seen.process {
        Process::Running if vm.status.phase != VmPhase::Running || moved => say(Seen::Running { pid, vnc }),
        Process::Paused if halt.is_none() && awaits_lease(vm) => {}
        Process::Paused if vm.status.phase != VmPhase::Paused || moved || !as_known => say(match halt {
            Some(halt) => Seen::Halted { pid, vnc, halt },
            None => Seen::Paused { pid, vnc },
        }),
        Process::Unknown { why } if vm.status.phase == VmPhase::Starting => {
            if words(why).ne(words(&vm.status.message)) {
                say(Seen::Doing { message: why.clone() });
            }
        }
        Process::Running | Process::Paused if rebuilt => say(Seen::Built(seen.built.as_deref().cloned())),
        Process::Running if says_else(state, vm, seen) => {
            say(Seen::Guest(seen.guest.as_deref().and_then(GuestFacts::answered)));
        }
        Process::Starting { doing } if vm.status.phase == VmPhase::Starting => {
            if made_volumes(vm, seen) {
                say(Seen::VolumesMade);
            }
            // Only another kind of work is news. Its progress changes too often for the log.
            if words(doing).ne(words(&vm.status.message)) {
                say(Seen::Doing { message: doing.clone() });
            }
        }
        Process::None => nothing(state, view, vm).into_iter().for_each(say),
        Process::Ended { cause, message, ever_ran } => {
            let saves = vm.status.task.is_some() && !moves;
            ended(state, (vm, saves), host, seen, *cause, message, *ever_ran).into_iter().for_each(say);
        }
        Process::Running
        | Process::Paused
        | Process::Starting { .. }
        | Process::Incoming
        | Process::Unknown { .. }
        | Process::Outgoing => {}
    }
}

/// The news about disks that are being filled. Progress goes to the log in steps.
fn filled<'a>(state: &State, vm: &'a Vm, seen: &'a ObservedVm) -> impl Iterator<Item = Seen> + 'a {
    let is_up =
        matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused) && state.level() >= Level::SITES;
    let mark = |progress: &FillProgress| (progress.percent / FILL_STEP_PERCENT, progress.problem.is_empty());
    let is_news = move |(disk, progress): &(&Name, &FillProgress)| {
        let known = vm.status.fills.get(*disk).map_or(mark(&FillProgress::DONE), |fill| mark(&fill.progress));
        let has_disk =
            vm.spec.disks.iter().any(|own| own.name == **disk && Fill::of(&vm.status.fills, own).is_some());
        is_up && has_disk && known != mark(progress)
    };
    seen.fills
        .iter()
        .filter(is_news)
        .map(|(disk, progress)| Seen::Filled { disk: disk.clone(), progress: progress.clone() })
}

/// Is the VM paused only until its lease daemon guards it? It has not started before its vCPUs run.
fn awaits_lease(vm: &Vm) -> bool {
    vm.status.phase == VmPhase::Starting
        && vm.spec.power == Power::Running
        && vm.spec.ha.is_some()
        && vm.status.saved.is_none()
}

/// Is a disk of the VM being moved? The host and the leader then learn of its new place one after the other, so a difference means nothing.
fn has_moving_disk(state: &State, vm: &Vm) -> bool {
    state.disk_task(vm).is_some_and(|task| task.spec.act.is_of_moves())
}

/// Is the process built differently than the state says? A report from before the host knew the spec does not count.
fn is_rebuilt(state: &State, view: &HostView, vm: &Vm, seen: &ObservedVm) -> bool {
    state.level() >= Level::REBUILDING
        && !has_moving_disk(state, vm)
        && view.taken >= vm.metadata.revision
        && state.migration_of(vm).is_none_or(|m| m.status.phase == MigrationPhase::Planned)
        && volume_names::built(state, seen) != vm.status.built
}

/// Is it known which disks all running VMs of a host have? After a restore they may be others than the backup says.
pub(super) fn are_known(state: &State, view: &HostView, host: HostId) -> bool {
    let is_known = |vm: &Vm| {
        let seen = view
            .vm(vm.metadata.uid)
            .filter(|seen| is_current(vm, seen) && !is_newer_than_backup(state, seen));
        let runs = seen.filter(|seen| matches!(seen.process, Process::Running | Process::Paused));
        runs.is_none_or(|seen| view.taken >= vm.metadata.revision && !is_rebuilt(state, view, vm, seen))
    };
    view.taken > view.taken_before && state.host_vms(host).all(is_known)
}

/// Has the guest agent reported something new? Its host makes sure that this is rare.
fn says_else(state: &State, vm: &Vm, seen: &ObservedVm) -> bool {
    state.level() >= Level::GUEST_AGENT
        && seen.guest.as_ref().is_some_and(|facts| facts.answered().as_ref() != vm.status.guest.as_deref())
}

/// A text without its numbers, which change too often for the log.
pub(super) fn words(text: &str) -> impl Iterator<Item = char> {
    text.chars().filter(|c| !c.is_ascii_digit())
}

fn made_volumes(vm: &Vm, seen: &ObservedVm) -> bool {
    seen.has_volumes && vm.status.volumes_on.is_none() && vm.spec.has_local_disks()
}

/// The host has no process, and does not report that one has ended. That only proves something once the host has taken in a
/// desired set that told it not to start one: see "After Hold an incarnation never starts again" in docs/life-cycle.md.
fn nothing(state: &State, view: &HostView, vm: &Vm) -> Option<Seen> {
    // If the VM is to run after all before this is committed, the host may start it. So the host itself reports when it never will.
    let closes = state.level() >= Level::CLOSING;
    match vm.status.phase {
        VmPhase::Starting if !state.is_unconfirmed(vm) && (vm.spec.power != Power::Stopped || closes) => None,
        VmPhase::Starting | VmPhase::Running | VmPhase::Paused if vm.spec.power != Power::Stopped => {
            // It ran here, so this session began without the process, and every desired set of the session said Hold.
            let message = "its process was no longer on its host".to_owned();
            (view.taken.0 > 0).then_some(Seen::Died { message })
        }
        _ => (view.taken >= vm.metadata.revision).then_some(Seen::Stopped),
    }
}

/// The first news about a process that has ended. The next step reports the next, since commands of one step may be
/// committed in any order. `saves`: a task may have ended the process to save its memory.
fn ended(
    state: &State,
    (vm, saves): (&Vm, bool),
    host: HostId,
    seen: &ObservedVm,
    cause: EndCause,
    message: &str,
    ever_ran: bool,
) -> Option<Seen> {
    if made_volumes(vm, seen) {
        return Some(Seen::VolumesMade);
    }
    let starting = vm.status.phase == VmPhase::Starting;
    if starting && ever_ran {
        // It started and ended between two reports. Saved memory from which it was restored is used up.
        return Some(Seen::Running { pid: None, vnc: None });
    }
    let saved = seen.saved.as_ref().filter(|saved| saved.incarnation == seen.incarnation);
    if cause == EndCause::Told && saves && saved.is_none() {
        // It was ended to save its memory, and the host has yet to report the file. That, or the failure of the task, comes next.
        return None;
    }
    let off = vm.spec.power == Power::Stopped;
    let message = message.to_owned();
    Some(match cause {
        EndCause::GuestShutdown => Seen::PoweredOff,
        EndCause::Told => match saved {
            // Without a task, the save was given up while the host was away, but has ended all the same.
            Some(SavedFile { path, size_bytes, .. }) if saves || !off => {
                Seen::Saved(SavedState { host, path: path.clone(), size_bytes: *size_bytes })
            }
            // The host was told to hold a VM that it did not have, although the VM should run: its process got lost.
            _ if !off && !starting && !ever_ran => Seen::Died { message },
            // The VM is to run, and its host says why it has ended it.
            _ if !off && !message.is_empty() && state.level() >= Level::END_REASONS => {
                Seen::Interrupted { message }
            }
            _ => Seen::Stopped,
        },
        EndCause::Refused if starting && !ever_ran => Seen::Refused { message },
        EndCause::Refused | EndCause::Died => Seen::Died { message },
    })
}

/// Is nothing of a Deleting VM left, as far as any host can say? The hosts in its status must have reported.
fn is_gone(state: &State, observed: &Observed, vm: &Vm) -> bool {
    let uid = vm.metadata.uid;
    let saved = vm.status.saved.as_ref().map(|saved| saved.host);
    let heard = |host: HostId| match observed.sight(state, host) {
        Sight::Seen(view) => view.taken >= vm.metadata.revision,
        Sight::Unseen => false,
        Sight::Removed => true,
    };
    let own = [vm.status.host, vm.status.volumes_on, saved];
    own.into_iter().flatten().all(heard)
        && observed.reporters(uid).all(|host| observed.sight(state, host).vm(uid).is_none())
}
