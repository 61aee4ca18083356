//! The guests of the driver: their records, their last known state, and which of them a verb is working on.
//!
//! ```text
//!   libvirt's state, reason ----\
//!                                +--> [`Guest`], published when it has changed
//!   record (incarnation, end) --/
//! ```
//! An end is final: whatever the domain does later, the guest stays ended until it is started again. States are
//! numbered by a ticket that is drawn before libvirt is asked. If a newer one was taken in already, a state is ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use dunlin_model::observed::SendProgress;
use dunlin_model::{Incarnation, VmId};
use tokio::sync::broadcast;
use tokio::task::JoinHandle;

use super::power_button::ANSWERED_WITHIN_MS;
use super::record::{GuestFiles, Record};
use super::states::{EndHint, end_of, halt_of, run_of, send_of};
use super::wire::calls::DomainState;
use super::{fail, fail_io};
use crate::clock::now_ms;
use crate::error::DriverErrorKind;
use crate::hypervisor::{DriverResult, Guest, Halted, Notice, Run};

/// How many notices are kept for a slow receiver. One that has missed some lists all guests instead.
const NOTICES_MAX: usize = 1024;

/// What is known of a guest besides its record. It is lost with the agent.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    pub(super) state: Option<DomainState>,
    pub(super) pid: Option<u32>,
    pub(super) vnc: Option<String>,
    pub(super) resumed_at_ms: Option<u64>,
    /// Why the guest is stopped, if no user has paused it.
    pub(super) halted: Option<Halted>,
    /// A guest that was halted by a disk has just been resumed, and may stop again at once. Until that is known it counts as halted.
    pub(super) on_trial: bool,
    /// When its vCPUs were stopped for a migration, ms since 1970.
    pub(super) stopped_at_ms: Option<u64>,
    /// An event said that the guest has ended by a failure.
    pub(super) failed: bool,
    /// An event said that the container has shut down, but libvirt still lists it as running.
    pub(super) powered_off: bool,
    /// When the power button of a container was last pressed, ms since 1970.
    pub(super) pressed_at_ms: Option<u64>,
    /// An event has arrived, but libvirt could not be asked for the new state.
    pub(super) missed: bool,
    /// The progress of a migration.
    pub(super) progress: SendProgress,
    /// The ticket of this state.
    ticket: u64,
}

impl Seen {
    /// What events and verbs tell about the cause, if the guest ends now.
    fn end_hint(&self) -> EndHint {
        let pressed = self.pressed_at_ms.is_some_and(|at| now_ms() < at + ANSWERED_WITHIN_MS);
        if pressed || self.powered_off {
            EndHint::PoweredOff
        } else if self.failed {
            EndHint::Failed
        } else {
            EndHint::Unknown
        }
    }
}

#[derive(Debug)]
struct Known {
    record: Record,
    seen: Seen,
    told: Option<Guest>,
    console: Option<JoinHandle<()>>,
}

impl Drop for Known {
    fn drop(&mut self) {
        if let Some(console) = &self.console {
            console.abort();
        }
    }
}

/// All guests of the driver.
#[derive(Debug)]
pub(super) struct Guests {
    pub(super) files: GuestFiles,
    pub(super) notices: broadcast::Sender<Notice>,
    known: Mutex<BTreeMap<VmId, Known>>,
    busy: Mutex<BTreeSet<VmId>>,
    tickets: std::sync::atomic::AtomicU64,
}

/// Reserves a guest for one verb.
#[derive(Debug)]
pub(super) struct Claim {
    guests: Arc<Guests>,
    vm: VmId,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.guests.busy.lock().expect("no code panics while it holds this lock").remove(&self.vm);
    }
}

impl Guests {
    pub(super) fn new(files: GuestFiles) -> Self {
        let (notices, _) = broadcast::channel(NOTICES_MAX);
        Self {
            files,
            notices,
            known: Mutex::default(),
            busy: Mutex::default(),
            tickets: std::sync::atomic::AtomicU64::new(1),
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<VmId, Known>> {
        self.known.lock().expect("no code panics while it holds this lock")
    }

    /// Reads the records of an earlier agent. Called once per driver.
    pub(super) fn load(&self, verb: &'static str) -> DriverResult<()> {
        self.files.prepare().map_err(|e| fail_io(verb, &e))?;
        let records = self.files.all().map_err(|e| fail_io(verb, &e))?;
        let known =
            |record: Record| (record.vm, Known { record, seen: Seen::default(), told: None, console: None });
        self.known().extend(records.into_iter().map(known));
        Ok(())
    }

    /// Reserves a guest for a verb. `Busy` if another verb has it.
    pub(super) fn claim(self: &Arc<Self>, vm: VmId, verb: &'static str) -> DriverResult<Claim> {
        let free = self.busy.lock().expect("no code panics while it holds this lock").insert(vm);
        let busy = || fail(verb, DriverErrorKind::Busy, "another operation on this guest is in progress");
        if free { Ok(Claim { guests: Arc::clone(self), vm }) } else { Err(busy()) }
    }

    pub(super) fn all(&self) -> Vec<VmId> {
        self.known().keys().copied().collect()
    }

    pub(super) fn record(&self, vm: VmId) -> Option<Record> {
        self.known().get(&vm).map(|known| known.record.clone())
    }

    pub(super) fn guest(&self, vm: VmId) -> Option<Guest> {
        self.known().get(&vm).and_then(view)
    }

    /// All guests whose start was completed.
    pub(super) fn list(&self) -> Vec<Guest> {
        self.known().values().filter_map(view).collect()
    }

    /// The record of a guest that has not ended.
    pub(super) fn living(&self, vm: VmId, verb: &'static str) -> DriverResult<Record> {
        let none = || fail(verb, DriverErrorKind::NotFound, format!("there is no guest of VM {vm}"));
        let record = self.record(vm).ok_or_else(none)?;
        match &record.ended {
            None => Ok(record),
            Some((_, words)) => {
                Err(fail(verb, DriverErrorKind::NotFound, format!("the guest has ended: {words}")))
            }
        }
    }

    /// Adds a new guest, in place of an ended one.
    pub(super) async fn place(self: &Arc<Self>, mut record: Record) -> DriverResult<()> {
        let vm = record.vm;
        {
            let mut known = self.known();
            let before = known.get(&vm).map_or(record.revision, |known| known.record.revision);
            // The record of a forgotten guest has left its revision behind, and one with a lower revision would not be stored.
            record.revision = before.max(self.files.last(vm)) + 1;
            known.insert(
                vm,
                Known { record: record.clone(), seen: Seen::default(), told: None, console: None },
            );
        }
        self.store(record, "start").await
    }

    /// Changes a record. Durable when it returns.
    pub(super) async fn amend(
        self: &Arc<Self>,
        vm: VmId,
        verb: &'static str,
        change: impl FnOnce(&mut Record),
    ) -> DriverResult<()> {
        let record = {
            let mut known = self.known();
            let Some(known) = known.get_mut(&vm) else { return Ok(()) };
            change(&mut known.record);
            known.record.revision += 1;
            known.record.clone()
        };
        self.store(record, verb).await
    }

    async fn store(self: &Arc<Self>, record: Record, verb: &'static str) -> DriverResult<()> {
        let this = Arc::clone(self);
        let stored = tokio::task::spawn_blocking(move || this.files.store(&record)).await;
        stored.expect("the store does not panic").map_err(|e| fail_io(verb, &e))
    }

    /// Forgets a guest and removes its record.
    pub(super) fn remove(&self, vm: VmId, verb: &'static str) -> DriverResult<()> {
        let known = self.known().remove(&vm);
        let revision = known.map_or(0, |known| known.record.revision);
        self.files.remove(vm, revision).map_err(|e| fail_io(verb, &e))
    }

    /// Draws a ticket, before the state of a domain is asked for.
    pub(super) fn ticket(&self) -> u64 {
        self.tickets.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
    }

    /// Marks the start of a guest as completed. States of its domain from before are ignored.
    pub(super) async fn came_up(self: &Arc<Self>, vm: VmId, verb: &'static str) -> DriverResult<()> {
        let ticket = self.ticket();
        self.note(vm, |seen| seen.ticket = ticket);
        self.amend(vm, verb, |record| record.started = true).await
    }

    /// Takes in the state of a domain; `None` if it does not exist. Publishes the guest if it has changed.
    pub(super) async fn take_in(
        self: &Arc<Self>,
        vm: VmId,
        ticket: u64,
        state: Option<DomainState>,
    ) -> DriverResult<()> {
        let changed = {
            let mut known = self.known();
            let Some(known) = known.get_mut(&vm) else { return Ok(()) };
            if ticket < known.seen.ticket || !known.record.started || known.record.ended.is_some() {
                return Ok(());
            }
            known.seen.ticket = ticket;
            let end = end_of(&known.record, state.as_ref(), known.seen.end_hint());
            if !known.seen.on_trial {
                let halt = state.as_ref().and_then(halt_of);
                known.seen.halted = halt.map(|halt| Halted::by(halt, known.seen.halted.as_ref(), now_ms()));
            }
            (known.seen.state, known.seen.failed, known.seen.missed) = (state, false, false);
            if end.is_some() {
                known.seen = Seen { ticket, ..Seen::default() };
                known.record.ended = end;
                known.record.revision += 1;
                known.console.take().inspect(JoinHandle::abort);
                Some(known.record.clone())
            } else {
                None
            }
        };
        if let Some(record) = changed {
            self.store(record, "list").await?;
        }
        self.tell(vm);
        Ok(())
    }

    /// Changes what is known besides the record.
    pub(super) fn note(&self, vm: VmId, note: impl FnOnce(&mut Seen)) {
        if let Some(known) = self.known().get_mut(&vm) {
            note(&mut known.seen);
        }
    }

    pub(super) fn seen(&self, vm: VmId) -> Option<Seen> {
        self.known().get(&vm).map(|known| known.seen.clone())
    }

    /// Publishes the guest if it has changed.
    pub(super) fn tell(&self, vm: VmId) {
        let mut known = self.known();
        let Some(known) = known.get_mut(&vm) else { return };
        let guest = view(known);
        if guest != known.told
            && let Some(guest) = &guest
        {
            // An error means that nobody listens.
            let _ = self.notices.send(Notice { guest: guest.clone() });
        }
        known.told = guest;
    }

    /// Starts a task that offers the guest's console, unless there is one.
    pub(super) fn serve_console(&self, vm: VmId, serve: impl FnOnce() -> Option<JoinHandle<()>>) {
        if let Some(known) = self.known().get_mut(&vm)
            && known.record.ended.is_none()
            && known.console.as_ref().is_none_or(JoinHandle::is_finished)
        {
            known.console = serve();
        }
    }

    /// Whether a guest that runs is to get this incarnation. `false` if it has it already.
    pub(super) fn may_adopt(&self, vm: VmId, incarnation: Incarnation) -> DriverResult<bool> {
        let record = self.living(vm, "adopt_incarnation")?;
        if incarnation < record.incarnation {
            let words = format!("it already has incarnation {}", record.incarnation);
            return Err(fail("adopt_incarnation", DriverErrorKind::Refused, words));
        }
        Ok(incarnation > record.incarnation)
    }
}

fn view(known: &Known) -> Option<Guest> {
    let (record, seen) = (&known.record, &known.seen);
    if !record.started {
        return None;
    }
    let run = run_of(record, seen)?;
    let ended = matches!(run, Run::Ended(..));
    let waits = record.incoming.as_ref().filter(|_| matches!(run, Run::Incoming));
    let halted = seen.halted.clone().filter(|_| run == Run::Paused);
    Some(Guest {
        vm: record.vm,
        name: record.name.clone(),
        incarnation: record.incarnation,
        run,
        pid: seen.pid,
        vnc: seen.vnc.clone(),
        endpoint: waits.cloned(),
        send: record.outgoing.as_ref().filter(|_| !ended).map(|outgoing| send_of(outgoing, seen)),
        disk_bytes: record.local_disks.iter().map(|(_, name, bytes)| (name.clone(), *bytes)).collect(),
        layout: None,
        ever_ran: record.ever_ran,
        reboots: record.reboots,
        resumed_at_ms: seen.resumed_at_ms,
        halted,
        disk_move: None,
        cpu_features: String::new(),
        cpus: None,
        mem_mib: None,
    })
}

#[cfg(test)]
mod tests {
    use dunlin_model::observed::EndCause;
    use dunlin_model::vm::HaltCause;

    use super::super::states::state;
    use super::*;

    fn seen(state: i32, reason: i32) -> Option<DomainState> {
        Some(DomainState { state, reason })
    }

    /// A guest that was forgotten and started again is found by the next driver.
    #[tokio::test]
    async fn what_is_started_again_is_written_again() {
        let dir = tempfile::tempdir().expect("dir");
        let vm: VmId = "6ecd1b2e-0000-4000-8000-000000000001".parse().expect("uid");
        let record = |number| Record::new(vm, "web".parse().expect("name"), Incarnation(number));
        let found = || {
            let next = Guests::new(GuestFiles::new(dir.path().to_owned()));
            next.load("list").expect("load");
            next.record(vm)
        };
        let guests = Arc::new(Guests::new(GuestFiles::new(dir.path().to_owned())));
        guests.load("list").expect("load");
        guests.place(record(3)).await.expect("place");
        guests.came_up(vm, "start").await.expect("up");
        guests.remove(vm, "forget").expect("forget");
        assert_eq!(found(), None);
        guests.place(record(4)).await.expect("place");
        assert_eq!(found(), guests.record(vm));
        guests.came_up(vm, "start").await.expect("up");
        assert!(found().is_some_and(|found| found.started && found.incarnation == Incarnation(4)));
    }

    /// The state of a domain determines that of the guest. An end is final, an old state is ignored, and a notice is
    /// only sent for a change.
    #[tokio::test]
    async fn ends_are_final_and_old_looks_are_dropped() {
        let dir = tempfile::tempdir().expect("dir");
        let guests = Arc::new(Guests::new(GuestFiles::new(dir.path().to_owned())));
        guests.load("list").expect("load");
        let vm: VmId = "6ecd1b2e-0000-4000-8000-000000000001".parse().expect("uid");
        let mut notices = guests.notices.subscribe();
        let before = guests.ticket();
        guests.place(Record::new(vm, "web".parse().expect("name"), Incarnation(3))).await.expect("place");
        guests.came_up(vm, "start").await.expect("up");
        guests.take_in(vm, before, seen(state::SHUTOFF, 0)).await.expect("off, before it came up");
        let (old, new) = (guests.ticket(), guests.ticket());
        guests.take_in(vm, new, seen(1, 1)).await.expect("running");
        guests.take_in(vm, old, seen(state::PAUSED, 1)).await.expect("old");
        assert_eq!(guests.guest(vm).expect("there").run, Run::Running);
        guests
            .take_in(vm, guests.ticket(), seen(state::PAUSED, state::PAUSED_SHUTTING_DOWN))
            .await
            .expect("down");
        guests.take_in(vm, guests.ticket(), seen(state::SHUTOFF, state::OFF_SHUTDOWN)).await.expect("off");
        guests.take_in(vm, guests.ticket(), seen(1, 1)).await.expect("again");
        let ended = |guest: &Guest| matches!(guest.run, Run::Ended(EndCause::GuestShutdown, _));
        assert!(ended(&guests.guest(vm).expect("there")));
        assert_eq!(notices.recv().await.expect("first").guest.run, Run::Running);
        assert!(ended(&notices.recv().await.expect("second").guest));
        assert!(notices.try_recv().is_err());
        let again = Guests::new(GuestFiles::new(dir.path().to_owned()));
        again.load("list").expect("load");
        assert!(ended(&again.list()[0]));
    }

    /// A domain that has crashed, has suspended itself or cannot use its disk is paused with the cause as long as it
    /// has a process. It has not ended, or its VM would be started a second time. It runs again when libvirt says so.
    #[tokio::test]
    async fn halted_domains_have_not_ended() {
        let dir = tempfile::tempdir().expect("dir");
        let guests = Arc::new(Guests::new(GuestFiles::new(dir.path().to_owned())));
        guests.load("list").expect("load");
        let vm: VmId = "6ecd1b2e-0000-4000-8000-000000000001".parse().expect("uid");
        guests.place(Record::new(vm, "web".parse().expect("name"), Incarnation(3))).await.expect("place");
        guests.came_up(vm, "start").await.expect("up");
        for (state, reason, cause) in [
            (state::CRASHED, 1, HaltCause::Crashed),
            (state::PM_SUSPENDED, 0, HaltCause::Suspended),
            (state::PAUSED, state::PAUSED_IO_ERROR, HaltCause::IoError),
        ] {
            guests.take_in(vm, guests.ticket(), seen(state, reason)).await.expect("halted");
            let guest = guests.guest(vm).expect("there");
            assert_eq!((guest.run, guest.halted.map(|halted| halted.halt.cause)), (Run::Paused, Some(cause)));
            guests.take_in(vm, guests.ticket(), seen(1, 1)).await.expect("running");
            let guest = guests.guest(vm).expect("there");
            assert_eq!((guest.run, guest.halted), (Run::Running, None));
        }
        guests.take_in(vm, guests.ticket(), seen(state::PAUSED, state::PAUSED_USER)).await.expect("paused");
        assert_eq!(guests.guest(vm).expect("there").halted, None);
    }
}
