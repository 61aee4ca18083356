//! Derives the state of a guest from that of its domain and from its record.

use dunlin_model::observed::EndCause;
use dunlin_model::vm::{Halt, HaltCause};

use super::guests::Seen;
use super::record::{Outgoing, Record, Stage};
use super::wire::calls::DomainState;
use crate::hypervisor::{Run, Send};

/// States of a domain and their reasons, as libvirt's API numbers them.
pub(super) mod state {
    pub(crate) const PAUSED: i32 = 3;
    pub(crate) const PAUSED_USER: i32 = 1;
    pub(crate) const PAUSED_MIGRATION: i32 = 2;
    pub(crate) const PAUSED_IO_ERROR: i32 = 5;
    pub(crate) const PAUSED_SHUTTING_DOWN: i32 = 8;
    pub(crate) const SHUTOFF: i32 = 5;
    pub(crate) const CRASHED: i32 = 6;
    pub(crate) const PM_SUSPENDED: i32 = 7;
    pub(crate) const OFF_SHUTDOWN: i32 = 1;
    pub(crate) const OFF_DESTROYED: i32 = 2;
    pub(crate) const OFF_CRASHED: i32 = 3;
    pub(crate) const OFF_SAVED: i32 = 5;
}

/// What has halted a domain in this state, if no user has paused it. A crashed one keeps this state as long as its
/// process exists, for analysis or until it is restarted.
pub(super) fn halt_of(state: &DomainState) -> Option<Halt> {
    let (cause, message) = match (state.state, state.reason) {
        (state::PAUSED, state::PAUSED_IO_ERROR) => {
            (HaltCause::IoError, "one of its disks cannot be read or written: it fails or is full")
        }
        (state::CRASHED, _) => (HaltCause::Crashed, "the guest crashed, and its process was kept"),
        (state::PM_SUSPENDED, _) => (HaltCause::Suspended, "the guest has suspended itself to memory"),
        _ => return None,
    };
    Some(Halt { cause, message: message.to_owned() })
}

/// What events tell about the end of a container. Its state tells little.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndHint {
    Unknown,
    /// An event said that it has failed.
    Failed,
    /// An event said that it has shut down, or its power button was pressed shortly before.
    PoweredOff,
}

/// The cause and description of the end, if the guest has ended in this state.
pub(super) fn end_of(
    record: &Record,
    state: Option<&DomainState>,
    hint: EndHint,
) -> Option<(EndCause, String)> {
    // The guest has not arrived yet. With another reason, it had been here and has ended.
    let waits = matches!(state, Some(DomainState { state: state::SHUTOFF, reason: 0 }));
    if record.incoming.is_some() && waits && record.ending.is_none() {
        return None;
    }
    let (cause, words) = match state {
        None => (EndCause::Died, "libvirt has no such domain any more"),
        Some(DomainState { state: state::SHUTOFF, reason }) => match *reason {
            state::OFF_SAVED => (EndCause::Told, "saved"),
            _ if hint == EndHint::PoweredOff => (EndCause::GuestShutdown, "the guest powered itself off"),
            state::OFF_SHUTDOWN if hint == EndHint::Unknown => {
                (EndCause::GuestShutdown, "the guest powered itself off")
            }
            state::OFF_DESTROYED if hint == EndHint::Unknown => {
                (EndCause::Died, "it was destroyed through libvirt")
            }
            state::OFF_CRASHED => (EndCause::Died, "the guest crashed"),
            _ => (EndCause::Died, "its hypervisor process has ended"),
        },
        Some(_) => return None,
    };
    match record.ending {
        Some(EndCause::Died) => Some((EndCause::Died, "the guest crashed".to_owned())),
        Some(told) => Some((told, "it was stopped on request".to_owned())),
        None => Some((cause, words.to_owned())),
    }
}

/// What the guest's process is doing. `None` if libvirt was not asked yet.
pub(super) fn run_of(record: &Record, seen: &Seen) -> Option<Run> {
    if let Some((cause, words)) = &record.ended {
        return Some(Run::Ended(*cause, words.clone()));
    }
    let DomainState { state, reason } = seen.state.as_ref()?;
    if record.incoming.is_some() {
        let arrived = (*state, *reason) == (state::PAUSED, state::PAUSED_USER);
        return Some(if arrived { Run::Arrived } else { Run::Incoming });
    }
    let stage = record.outgoing.as_ref().map(|outgoing| &outgoing.stage);
    match (stage, *state, *reason) {
        (Some(Stage::AtSwitchover | Stage::Switching | Stage::Sent(_) | Stage::Holding(_)), ..) => {
            Some(Run::Outgoing)
        }
        // It has just been stopped for its migration, whose stage will be published in a moment.
        (Some(Stage::Copying), state::PAUSED, state::PAUSED_MIGRATION) => Some(Run::Running),
        (_, state::PAUSED, state::PAUSED_SHUTTING_DOWN) => Some(Run::Running),
        _ if seen.on_trial => Some(Run::Paused),
        (_, state::PAUSED | state::PM_SUSPENDED | state::CRASHED, _) => Some(Run::Paused),
        _ => Some(Run::Running),
    }
}

pub(super) fn send_of(outgoing: &Outgoing, seen: &Seen) -> Send {
    match &outgoing.stage {
        Stage::Copying => Send::Copying(seen.progress),
        Stage::AtSwitchover | Stage::Switching => Send::AtSwitchover(seen.progress),
        Stage::Sent(figures) => Send::Sent(*figures),
        Stage::Holding(words) => Send::Holding(words.clone()),
        Stage::Cancelled(words) => Send::Cancelled(words.clone()),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::{Incarnation, VmId};

    use super::*;

    fn seen(state: i32, reason: i32) -> Option<DomainState> {
        Some(DomainState { state, reason })
    }

    /// Each reason for being off has its cause. A guest that was told to end has ended on request.
    #[test]
    fn causes() {
        let vm: VmId = "6ecd1b2e-0000-4000-8000-000000000001".parse().expect("uid");
        let record = Record::new(vm, "web".parse().expect("name"), Incarnation(3));
        let how =
            |record: &Record, state, how| end_of(record, Option::as_ref(&state), how).map(|(cause, _)| cause);
        let cause = |record: &Record, state| how(record, state, EndHint::Unknown);
        assert_eq!(cause(&record, None), Some(EndCause::Died));
        assert_eq!(cause(&record, seen(5, 1)), Some(EndCause::GuestShutdown));
        assert_eq!(how(&record, seen(5, 1), EndHint::Failed), Some(EndCause::Died));
        assert_eq!(how(&record, seen(5, 2), EndHint::PoweredOff), Some(EndCause::GuestShutdown));
        assert_eq!(how(&record, seen(1, 0), EndHint::Failed), None);
        assert_eq!(cause(&record, seen(5, 2)), Some(EndCause::Died));
        assert_eq!(cause(&record, seen(5, 3)), Some(EndCause::Died));
        assert_eq!(cause(&record, seen(6, 0)), None, "its process is there");
        assert_eq!(cause(&record, seen(1, 0)), None);
        let told = Record { ending: Some(EndCause::Told), ..record };
        assert_eq!(cause(&told, seen(5, 2)), Some(EndCause::Told));
        assert_eq!(cause(&told, seen(3, 1)), None);
    }
}
