//! The next step of each migration, from the reports of both hosts. docs/life-cycle.md has the table.

mod offline;
mod switching;

use dunlin_model::host::HostPhase;
use dunlin_model::migration::{Migration, MigrationFigures, MigrationOutcome, MigrationPhase};
use dunlin_model::observed::{ObservedVm, Process, ReceiveState, SendProgress, SendState};
use dunlin_model::vm::{OUTLIVED, Power, Vm, VmPhase};
use dunlin_model::{HostId, Level, MigrationId, Timestamp};
use dunlin_state::migration::handed_over;
use dunlin_state::{Command, MigrationEvent, State};

use super::observed::{Observed, Sight, has_process};
use super::task::HOST_DOWN_MAX_MS;
use super::unknown_guests::is_newer_than_backup;

/// How long a destination may take until it listens, ms. It makes disks and starts a process. One that may have to fetch
/// an image, which can be a whole DVD, has as long as the copy has.
pub(super) const RESERVED_MAX_MS: u64 = 120_000;
/// A migration without a timeout is given up if what remains has not shrunk for this long, ms. That outlasts a burst of writes.
pub(super) const STALLED_MAX_MS: u64 = 600_000;
/// How long a destination may fetch images for such a migration, s. It gives up a silent download by itself.
const FETCH_MAX_S: u64 = 6 * 3_600;
/// How long a source may take until it begins to send, ms.
pub(super) const PREPARED_MAX_MS: u64 = 60_000;
/// How long a destination may be Down before a copy to it is given up, ms: long enough for a restart of its agent.
pub(super) const DESTINATION_DOWN_MAX_MS: u64 = 30_000;
/// How long a guest may stay stopped at the switch-over point because its destination cannot be seen, ms.
pub(super) const BLIND_AT_SWITCH_MAX_MS: u64 = 2_000;
/// How long a destination may take to receive everything after the hand-over, ms. Then its process is ended, and the source
/// continues. What is sent after the switch-over point takes about as long as the downtime limit.
pub(super) const ARRIVE_MAX_MS: u64 = 60_000;

pub(super) fn step(state: &State, observed: &Observed, now: Timestamp, commands: &mut Vec<Command>) {
    for migration in state.active_migrations() {
        let Some(vm) = state.vm(migration.spec.vm) else { continue };
        let moment = Moment { state, observed, now, migration, vm };
        let uid = migration.metadata.uid;
        commands.extend(moment.next().into_iter().map(|event| Command::Migrate { migration: uid, event }));
    }
}

/// When a migration entered the phase it is in.
pub(super) fn since(migration: &Migration) -> Timestamp {
    migration.status.history.last().map_or(migration.metadata.created, |(_, at)| *at)
}

/// How sending stands, if the report is about this migration.
pub(super) fn sending(seen: &ObservedVm, migration: MigrationId) -> Option<&SendState> {
    seen.send.as_ref().filter(|(id, _)| *id == migration).map(|(_, state)| state)
}

/// How receiving stands, if the report is about this migration.
pub(super) fn receiving(seen: &ObservedVm, migration: MigrationId) -> Option<&ReceiveState> {
    seen.receive.as_ref().filter(|(id, _)| *id == migration).map(|(_, state)| state)
}

/// A migration and all that is known of it at one moment.
struct Moment<'a> {
    state: &'a State,
    observed: &'a Observed,
    now: Timestamp,
    migration: &'a Migration,
    vm: &'a Vm,
}

impl<'a> Moment<'a> {
    /// The next step. Only one at a time, because commands of one step may be committed in any order.
    fn next(&self) -> Option<MigrationEvent> {
        match self.migration.status.phase {
            MigrationPhase::Planned => self.planned(),
            MigrationPhase::Reserved | MigrationPhase::Prepared | MigrationPhase::Copying => {
                self.abort().or_else(|| self.forward())
            }
            MigrationPhase::Switching => self.switching(),
            MigrationPhase::Aborting if self.migration.status.offline => self.aborting_offline(),
            MigrationPhase::Aborting => self.aborting(),
            MigrationPhase::Done | MigrationPhase::Aborted => None,
        }
    }

    fn sight(&self, host: Option<HostId>) -> Sight<'a> {
        let sight = host
            .map_or(Sight::Removed, |host| self.observed.sight_of(self.state, host, self.vm.metadata.uid));
        // A host that cannot see this guest says as little about it as a host that cannot be seen.
        let unknown = |seen: &ObservedVm| matches!(seen.process, Process::Unknown { .. });
        if sight.vm(self.vm.metadata.uid).is_some_and(unknown) { Sight::Unseen } else { sight }
    }

    fn source(&self) -> Sight<'a> {
        self.sight(self.migration.status.from)
    }

    fn destination(&self) -> Sight<'a> {
        self.sight(self.migration.status.to)
    }

    fn is_destination_fenced(&self) -> bool {
        self.migration.status.to.is_some_and(|to| self.state.is_fenced(to, self.vm.metadata.uid))
    }

    fn sending(&self) -> Option<&'a SendState> {
        sending(self.source().vm(self.vm.metadata.uid)?, self.migration.metadata.uid)
    }

    fn runs(&self) -> bool {
        matches!(self.vm.status.phase, VmPhase::Running | VmPhase::Paused)
    }

    /// Why the migration need not continue, whatever the hosts report.
    fn called_off(&self) -> Option<(&'static str, String)> {
        if self.migration.status.cancel {
            return Some(("Cancelled", self.migration.status.message.clone()));
        }
        if !self.migration.status.offline && (!self.runs() || self.vm.spec.power == Power::Stopped) {
            return Some(("VmGone", format!("the VM is {} now", self.vm.status.phase)));
        }
        self.is_outlived().then(|| (OUTLIVED, "its guest is newer than the restored backup".to_owned()))
    }

    /// The source gets no orders for such a guest, and it cannot be adopted until the migration has ended.
    fn is_outlived(&self) -> bool {
        self.source().vm(self.vm.metadata.uid).is_some_and(|seen| is_newer_than_backup(self.state, seen))
    }

    /// Why the migration is aborted if its source is Down: it sends nothing, and nobody knows when it will be back.
    fn source_down(&self) -> Option<(&'static str, String)> {
        let host = self.state.host(self.migration.status.from?)?;
        let (name, since) = (&host.metadata.name, host.status.since);
        let late = host.status.phase == HostPhase::Down && self.now.millis_since(since) > HOST_DOWN_MAX_MS;
        late.then(|| ("SourceDown", format!("the VM's host {name} is down since {since}")))
    }

    /// Could the source not be seen for so long that nobody waits for its report? It is Down, or its driver is away.
    fn source_stays_away(&self) -> bool {
        let long = self.now.millis_since(since(self.migration)) > HOST_DOWN_MAX_MS;
        self.source_down().is_some() || long && matches!(self.source(), Sight::Unseen)
    }

    fn planned(&self) -> Option<MigrationEvent> {
        let (reason, message) = self.called_off().or_else(|| self.source_down())?;
        Some(MigrationEvent::Abort { reason: reason.to_owned(), message })
    }

    fn abort(&self) -> Option<MigrationEvent> {
        let (reason, message) = self.called_off().or_else(|| self.source_down()).or_else(|| self.failed())?;
        Some(MigrationEvent::Abort { reason: reason.to_owned(), message })
    }

    /// Failures before the hand-over. While the source cannot be seen its guest runs there, and its agent will report how
    /// sending went. So only a timeout that has passed long ago counts.
    fn failed(&self) -> Option<(&'static str, String)> {
        let Sight::Seen(_) = self.source() else { return self.too_long(HOST_DOWN_MAX_MS) };
        if let Some(SendState::Cancelled(message) | SendState::Holding(message)) = self.sending() {
            return Some(("SourceFailed", message.clone()));
        }
        self.destination_failed().or_else(|| self.too_long(0))
    }

    fn destination_failed(&self) -> Option<(&'static str, String)> {
        let uid = self.vm.metadata.uid;
        let status = &self.migration.status;
        let view = match self.destination() {
            Sight::Seen(view) => view,
            Sight::Unseen => return self.destination_away(),
            Sight::Removed if self.is_destination_fenced() => {
                return Some(("HostFenced", "the destination was fenced".to_owned()));
            }
            Sight::Removed => return Some(("HostRemoved", "the destination was removed".to_owned())),
        };
        let Some(seen) = view.vm(uid).filter(|seen| seen.incarnation == status.incarnation) else {
            let lost = status.phase != MigrationPhase::Reserved;
            return lost
                .then(|| ("DestinationFailed", "the VM's process on the destination is gone".to_owned()));
        };
        if let Some(ReceiveState::Failed(message)) = receiving(seen, self.migration.metadata.uid) {
            return Some(("DestinationFailed", message.clone()));
        }
        match &seen.process {
            _ if status.offline => None,
            Process::Ended { message, .. } => Some(("DestinationFailed", message.clone())),
            Process::None if status.phase != MigrationPhase::Reserved => {
                Some(("DestinationFailed", "the VM's process on the destination is gone".to_owned()))
            }
            _ => None,
        }
    }

    fn destination_away(&self) -> Option<(&'static str, String)> {
        let to = self.migration.status.to?;
        let host = self.state.host(to)?;
        let stands = matches!(self.sending(), Some(SendState::AtSwitchover(_)));
        // An agent that has just come back has yet to find its guests.
        let view = self.observed.host(to);
        let blind_since = view.map_or_else(|| self.observed.lost_at(to), |view| view.since);
        let blind = (view.is_none() || self.is_driver_away(to))
            && self.now.millis_since(blind_since) > BLIND_AT_SWITCH_MAX_MS;
        let down_ms = match host.status.phase {
            HostPhase::Up => 0,
            HostPhase::Joining | HostPhase::Down => self.now.millis_since(host.status.since),
        };
        let late = down_ms > DESTINATION_DOWN_MAX_MS || stands && blind;
        late.then(|| {
            ("DestinationDown", format!("host {} is not up, or its driver is away", host.metadata.name))
        })
    }

    /// Is the host connected, but unable to ask the driver that has its part of this migration?
    fn is_driver_away(&self, host: HostId) -> bool {
        let seen = self.observed.sight(self.state, host).vm(self.vm.metadata.uid);
        seen.is_some_and(|seen| matches!(seen.process, Process::Unknown { .. }))
    }

    fn too_long(&self, grace_ms: u64) -> Option<(&'static str, String)> {
        let in_phase_ms = self.now.millis_since(since(self.migration));
        let timeout_s = self.migration.spec.limits.timeout_s;
        let copy_max_ms = timeout_s.unwrap_or(FETCH_MAX_S).saturating_mul(1_000);
        let doing = self.destination_doing();
        let may_fetch = doing.is_some() && self.vm.spec.images_in_use().next().is_some();
        let reserved_max_ms = if may_fetch { RESERVED_MAX_MS.max(copy_max_ms) } else { RESERVED_MAX_MS };
        let (max_ms, what) = match self.migration.status.phase {
            MigrationPhase::Reserved => (reserved_max_ms, "the destination was not ready"),
            MigrationPhase::Prepared => (PREPARED_MAX_MS, "the source did not start to send"),
            // It takes as long as the files are large. The hosts give up a connection that is silent.
            _ if self.migration.status.offline => return None,
            _ if timeout_s.is_none() => return self.stalled(grace_ms),
            _ => (copy_max_ms, "the copy did not finish"),
        };
        (in_phase_ms > max_ms.saturating_add(grace_ms)).then(|| {
            let doing = doing.map(|doing| format!(" ({doing})")).unwrap_or_default();
            ("Timeout", format!("{what} within {} s{doing}", max_ms / 1_000))
        })
    }

    /// A new leader, and a new session of the source, begin to count anew.
    fn stalled(&self, grace_ms: u64) -> Option<(&'static str, String)> {
        let from = self.migration.status.from?;
        let advanced = match self.observed.host(from) {
            Some(view) => view.sending.get(&self.vm.metadata.uid).map_or(view.since, |copy| copy.advanced),
            None => self.observed.lost_at(from),
        };
        let is_stalled =
            self.now.millis_since(advanced.max(since(self.migration))) > STALLED_MAX_MS + grace_ms;
        is_stalled.then(|| {
            ("Timeout", format!("what remains to be copied has not shrunk for {} s", STALLED_MAX_MS / 1_000))
        })
    }

    /// What the destination does to get a process for the VM. None: it has one, has not begun, or cannot be seen.
    fn destination_doing(&self) -> Option<&'a str> {
        match &self.destination().vm(self.vm.metadata.uid)?.process {
            Process::Starting { doing } => Some(doing),
            _ => None,
        }
    }

    fn forward(&self) -> Option<MigrationEvent> {
        let uid = self.migration.metadata.uid;
        let arriving = self.destination().vm(self.vm.metadata.uid);
        let arriving = arriving.filter(|seen| seen.incarnation == self.migration.status.incarnation);
        let receive = arriving.and_then(|seen| receiving(seen, uid));
        match (self.migration.status.phase, receive, self.sending()) {
            (MigrationPhase::Reserved, Some(ReceiveState::Ready(endpoint)), _) => {
                let mut endpoint = endpoint.clone();
                endpoint.blank_disks.retain(|_| self.state.level() >= Level::LONG_MIGRATIONS);
                Some(MigrationEvent::Ready { endpoint })
            }
            (MigrationPhase::Prepared, _, Some(SendState::Copying(_) | SendState::AtSwitchover(_))) => {
                Some(MigrationEvent::Started)
            }
            _ if self.migration.status.offline => self.files_sent(arriving?),
            // Only with a destination that is known to be there: the guest is stopped, and would have to be handed back.
            (MigrationPhase::Copying, Some(_), Some(SendState::AtSwitchover(progress)))
                if arriving.is_some_and(|seen| seen.process == Process::Incoming) =>
            {
                Some(MigrationEvent::HandOver { figures: self.so_far(progress) })
            }
            _ => None,
        }
    }

    fn so_far(&self, progress: &SendProgress) -> MigrationFigures {
        MigrationFigures {
            downtime_ms: 0,
            total_ms: self.now.millis_since(since(self.migration)),
            transferred_bytes: progress.transferred_bytes,
            disk_bytes: progress.disk_bytes,
            stopped_at_ms: 0,
            passes: progress.passes,
            dirty_mib_s: progress.dirty_mib_s,
            sent_mib_s: progress.sent_mib_s,
            throttle_percent: progress.throttle_percent,
        }
        .at(self.state.level())
    }

    fn aborting(&self) -> Option<MigrationEvent> {
        let deleting = self.vm.status.phase == VmPhase::Deleting;
        let back = handed_over(self.migration) && !deleting;
        let stays = if back { MigrationOutcome::HandedBack } else { MigrationOutcome::StayedOnSource };
        let cleaned = |outcome| Some(MigrationEvent::Cleaned { outcome });
        let Some(to) = self.migration.status.to else {
            // Nothing was prepared for it yet, so it ends whether or not its source can be seen.
            let runs = self.runs() && self.vm.spec.power != Power::Stopped;
            return cleaned(if runs { stays } else { MigrationOutcome::Gone });
        };
        if !self.is_clean(to) {
            return None;
        }
        let seen = self.source().vm(self.vm.metadata.uid);
        if !self.runs() {
            // If the guest is started anew, its old process on the source must be gone first.
            let left = back && seen.is_some_and(has_process);
            return if left { None } else { cleaned(if back { stays } else { MigrationOutcome::Gone }) };
        }
        if self.source_stays_away() || self.is_outlived() {
            // When the source is back, it is told the same as without the migration: to run its guest, or to end it.
            return cleaned(stays);
        }
        if self.vm.spec.power == Power::Stopped {
            // The host was told to end the process. That is reported first.
            return None;
        }
        let seen = seen.filter(|seen| seen.incarnation == self.vm.status.incarnation)?;
        let still = matches!(seen.process, Process::Running | Process::Paused);
        let quiet =
            matches!(sending(seen, self.migration.metadata.uid), None | Some(SendState::Cancelled(_)));
        if still && (quiet || back) { cleaned(stays) } else { None }
    }

    /// Has the destination cleaned up? What it made can never run any more, and a host that cannot be asked removes it
    /// later. So the VM does not wait for that.
    fn is_clean(&self, to: HostId) -> bool {
        match self.observed.sight(self.state, to) {
            Sight::Seen(view) => view.vm(self.vm.metadata.uid).is_none() || self.is_driver_away(to),
            Sight::Unseen => self.state.host(to).is_some_and(|host| host.status.phase == HostPhase::Down),
            Sight::Removed => true,
        }
    }
}

#[cfg(test)]
#[path = "migration_tests.rs"]
mod tests;
