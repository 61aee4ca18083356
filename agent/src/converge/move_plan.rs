//! Chooses the next step of moving a disk to other storage. Pure.
//!
//! ```text
//!  copying --copied, by the driver or as a file--> reported, waits --handed over--> switched --> the old file is removed
//!     \--------- cancelled, failed -------------------/  \--no answer in time--> called off --> the copy is removed
//! ```
//! The leader decides which file is the disk. A guest that uses it stands still from before this host reports that both files are equal
//! until the leader has answered, so that neither of them misses a write. While no leader could answer, the guest runs on, and is still
//! copied. If the host gives up waiting, it journals that before the guest continues, and reports it afterwards, whatever the leader has
//! decided meanwhile.

use dunlin_drivers::hypervisor::{DiskMoveState, Guest};
use dunlin_model::desired::ActOrder;
use dunlin_model::task::TaskPhase;

use super::act::{ActStep, NEVER_BEGUN};
use crate::journal::{ActRecord, DiskCopy};

/// Longest that a guest stands still for the leader's answer, ms: the same as at the switch-over of a migration.
const ANSWER_MAX_MS: u64 = 10_000;
/// Interval at which it is checked whether there is a leader again, ms.
const LEADER_LOOK_MS: u64 = 1_000;

/// One step of moving a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MoveStep {
    /// Find the disk's file and the place for the copy, and journal both.
    Note,
    /// Make the copy, or have the driver make it.
    Copy,
    /// Stop the guest, so that both files stay equal.
    Hold,
    /// Let the guest continue with the copy.
    Switch,
    /// The copy is the disk: journal that, and remove the old file.
    Finish,
    /// Journal that the disk stays where it is, and with which phase and reason the act ends.
    CallOff(TaskPhase, String),
    /// Let the guest continue with the old file. The copy is removed once a desired set names the act again.
    GoOn,
    /// Remove the copy.
    Undo,
}

/// The next step of a move, at `now_ms` since 1970. `has_leader`: a leader could answer now.
pub(super) fn plan_move(
    begun: Option<&ActRecord>,
    order: &ActOrder,
    guest: Option<&Guest>,
    (now_ms, has_leader): (u64, bool),
) -> ActStep {
    let Some(copy) = begun.and_then(|act| act.copy.as_ref()) else {
        return match order.cancel {
            true => ActStep::End(TaskPhase::Cancelled, NEVER_BEGUN.to_owned()),
            false => ActStep::Move(MoveStep::Note),
        };
    };
    let handed_over = order.disk_move.as_ref().is_some_and(|moving| moving.handed_over);
    if copy.called_off.is_some() {
        return ActStep::Move(MoveStep::Undo);
    }
    if order.cancel && !handed_over {
        return call_off(TaskPhase::Cancelled, "cancelled: the disk stays where it is");
    }
    let lives = |guest: &&Guest| guest.incarnation == order.incarnation && !guest.has_ended();
    match guest.filter(lives) {
        Some(guest) if copy.live => live(copy, guest, handed_over, (now_ms, has_leader)),
        // The guest stood still at the hand-over, so both files were equal.
        None if copy.live && handed_over => ActStep::Move(MoveStep::Finish),
        None if copy.live => call_off(TaskPhase::Failed, "the VM stopped before its disk was moved"),
        _ if !copy.whole => ActStep::Move(MoveStep::Copy),
        _ if handed_over => ActStep::Move(MoveStep::Finish),
        _ => ActStep::Idle,
    }
}

fn live(copy: &DiskCopy, guest: &Guest, handed_over: bool, (now_ms, has_leader): (u64, bool)) -> ActStep {
    let moving = guest.disk_move.as_ref().filter(|moving| moving.path == copy.to);
    match moving.map(|moving| &moving.state) {
        // The driver forgets a move that is done.
        None if handed_over && copy.switched => ActStep::Move(MoveStep::Finish),
        None if handed_over => call_off(TaskPhase::Failed, "the VM did not switch to the copy of its disk"),
        None => ActStep::Move(MoveStep::Copy),
        Some(DiskMoveState::Copying(_)) => ActStep::Idle,
        Some(DiskMoveState::Ready) if has_leader || handed_over => ActStep::Move(MoveStep::Hold),
        Some(DiskMoveState::Ready) => ActStep::Later(now_ms.saturating_add(LEADER_LOOK_MS)),
        Some(DiskMoveState::AtSwitchover { .. }) if handed_over => ActStep::Move(MoveStep::Switch),
        Some(DiskMoveState::AtSwitchover { since_ms }) => wait(*since_ms, now_ms),
        Some(DiskMoveState::Moved) => ActStep::Move(MoveStep::Finish),
        Some(DiskMoveState::Failed(why)) => call_off(TaskPhase::Failed, why),
    }
}

/// The next step while a guest stands still and the leader has not answered yet.
fn wait(since_ms: u64, now_ms: u64) -> ActStep {
    let until = since_ms.saturating_add(ANSWER_MAX_MS);
    // If the clock was set back, the guest must not stand still for longer.
    if now_ms >= until || now_ms < since_ms {
        let why = format!("no controller answered within {} s", ANSWER_MAX_MS / 1_000);
        return call_off(TaskPhase::Failed, &why);
    }
    ActStep::Wait(until)
}

/// The next step of a move before the first desired set has come since this agent started. Its guest may stand still, and must not do so
/// for longer because the agent was restarted. Everything else waits for that set.
pub(super) fn plan_without_order(begun: &ActRecord, guest: Option<&Guest>, now_ms: u64) -> ActStep {
    let moving = guest.and_then(|guest| guest.disk_move.as_ref());
    let ours = begun.copy.as_ref().zip(moving).filter(|(copy, moving)| moving.path == copy.to);
    let Some((copy, moving)) = ours else { return ActStep::Idle };
    match (&moving.state, &copy.called_off) {
        (DiskMoveState::AtSwitchover { .. } | DiskMoveState::Failed(_), Some(_)) => {
            ActStep::Move(MoveStep::GoOn)
        }
        (DiskMoveState::AtSwitchover { since_ms }, None) => wait(*since_ms, now_ms),
        (DiskMoveState::Failed(why), None) => call_off(TaskPhase::Failed, why),
        (DiskMoveState::Copying(_) | DiskMoveState::Ready | DiskMoveState::Moved, _) => ActStep::Idle,
    }
}

/// Must the storage of both files answer before the copying is ended? QEMU ends it only when no write to either file is pending, and
/// answers nothing until then. A guest that stands still for the move loses nothing by that: it would wait for the storage as well.
pub(super) fn needs_storage(guest: Option<&Guest>) -> bool {
    let moving = guest.filter(|guest| !guest.has_ended()).and_then(|guest| guest.disk_move.as_ref());
    moving.is_some_and(|moving| !moving.stands)
}

fn call_off(phase: TaskPhase, why: &str) -> ActStep {
    ActStep::Move(MoveStep::CallOff(phase, why.to_owned()))
}

#[cfg(test)]
mod tests {
    use dunlin_drivers::hypervisor::{DiskMove, Run};
    use dunlin_model::TaskId;
    use dunlin_model::desired::DiskMoveOrder;
    use dunlin_model::observed::EndCause;
    use dunlin_model::task::Act;
    use dunlin_model::vm::{Disk, DiskSource};
    use uuid::Uuid;

    use super::super::execute::begun;
    use super::super::samples::{NOW, VM, guest};
    use super::*;

    const SINCE_MS: u64 = 50_000;

    fn order(handed_over: bool, cancel: bool) -> ActOrder {
        let disk = Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(1));
        let moving = DiskMoveOrder {
            disk,
            to: Some("fast".parse().unwrap()),
            handed_over,
            memory: Default::default(),
            made: false,
        };
        ActOrder {
            task: TaskId(Uuid::from_u128(3)),
            vm: VM,
            incarnation: NOW,
            act: Act::MoveDisk {
                disk: "vda".parse().unwrap(),
                pool: Some("fast".parse().unwrap()),
                host: None,
                bandwidth_mib_s: 0,
            },
            cancel,
            snapshot: None,
            backup: None,
            disk_move: Some(moving),
            pool: None,
        }
    }

    fn copy(live: bool, whole: bool) -> DiskCopy {
        let (from, to) = (Some("/old".into()), "/new".into());
        DiskCopy { from, to, live, whole, switched: false, called_off: None }
    }

    /// The name of the step.
    fn step(copy: &DiskCopy, order: &ActOrder, guest: Option<&Guest>, now_ms: u64) -> String {
        step_at(copy, order, guest, (now_ms, true))
    }

    fn step_at(copy: &DiskCopy, order: &ActOrder, guest: Option<&Guest>, now: (u64, bool)) -> String {
        let act = ActRecord { copy: Some(copy.clone()), ..begun(order, 0, 1) };
        match plan_move(Some(&act), order, guest, now) {
            ActStep::Move(MoveStep::CallOff(phase, _)) => format!("call off {phase}"),
            ActStep::Move(step) => format!("{step:?}").to_lowercase(),
            ActStep::Wait(until) => format!("wait {}", until - SINCE_MS),
            ActStep::Later(at) => format!("later {}", at - SINCE_MS),
            ActStep::Idle => "idle".to_owned(),
            other => format!("{other:?}"),
        }
    }

    /// A guest continues with the copy after the hand-over, and with the old file if there is no answer in time. A move that was called off
    /// stays so, even if the leader has just handed over.
    #[test]
    fn a_disk_of_a_guest_moves() {
        let check = |state: Option<DiskMoveState>, handed_over, now_ms, expected: &str| {
            let disk_move = state.clone().map(|state| DiskMove {
                disk: "vda".parse().unwrap(),
                path: "/new".into(),
                state,
                stands: false,
            });
            let guest = Guest { disk_move, ..guest(Run::Running) };
            let word = step(&copy(true, false), &order(handed_over, false), Some(&guest), now_ms);
            assert_eq!(word, expected, "{state:?}");
        };
        let standing = || Some(DiskMoveState::AtSwitchover { since_ms: SINCE_MS });
        check(None, false, SINCE_MS, "copy");
        check(Some(DiskMoveState::Copying(7)), false, SINCE_MS, "idle");
        check(Some(DiskMoveState::Ready), false, SINCE_MS, "hold");
        check(standing(), false, SINCE_MS, "wait 10000");
        check(standing(), false, SINCE_MS + ANSWER_MAX_MS, "call off Failed");
        check(standing(), false, SINCE_MS - 1, "call off Failed");
        check(standing(), true, SINCE_MS + 99 * ANSWER_MAX_MS, "switch");
        check(Some(DiskMoveState::Moved), true, SINCE_MS, "finish");
        check(Some(DiskMoveState::Failed("full".to_owned())), true, SINCE_MS, "call off Failed");
        check(None, true, SINCE_MS, "call off Failed");
        let switched = DiskCopy { switched: true, ..copy(true, false) };
        assert_eq!(step(&switched, &order(true, false), Some(&guest(Run::Running)), SINCE_MS), "finish");

        let called_off = Some((TaskPhase::Failed, "late".to_owned()));
        let copy = DiskCopy { called_off, ..copy(true, false) };
        assert_eq!(step(&copy, &order(true, false), Some(&guest(Run::Running)), SINCE_MS), "undo");
    }

    /// While no leader could answer, the guest does not stand still, and the copy is kept.
    #[test]
    fn a_guest_goes_on_without_a_leader() {
        let check = |handed_over, has_leader, expected: &str| {
            let (disk, path) = ("vda".parse().unwrap(), "/new".into());
            let disk_move = Some(DiskMove { disk, path, state: DiskMoveState::Ready, stands: false });
            let guest = Guest { disk_move, ..guest(Run::Running) };
            let now = (SINCE_MS, has_leader);
            assert_eq!(step_at(&copy(true, false), &order(handed_over, false), Some(&guest), now), expected);
        };
        check(false, false, "later 1000");
        check(false, true, "hold");
        check(true, false, "hold");
    }

    /// A guest that could continue with its old file does not stand still because storage is away.
    #[test]
    fn a_guest_does_not_stand_still_for_storage() {
        let with = |run, stands| {
            let (disk, path, state) = ("vda".parse().unwrap(), "/new".into(), DiskMoveState::Copying(7));
            Guest { disk_move: Some(DiskMove { disk, path, state, stands }), ..guest(run) }
        };
        assert!(needs_storage(Some(&with(Run::Running, false))));
        assert!(!needs_storage(Some(&with(Run::Running, true))));
        assert!(!needs_storage(Some(&with(Run::Ended(EndCause::Told, String::new()), false))));
        assert!(!needs_storage(Some(&guest(Run::Running))) && !needs_storage(None));
    }

    /// If the guest is gone, the move is finished after the hand-over, and called off before it. Without a guest the file itself is copied.
    #[test]
    fn a_disk_without_a_guest_moves() {
        let gone = guest(Run::Ended(EndCause::Told, String::new()));
        let check = |live, whole, (handed_over, cancel), expected: &str| {
            for guest in [None, Some(&gone)] {
                let word = step(&copy(live, whole), &order(handed_over, cancel), guest, SINCE_MS);
                assert_eq!(word, expected, "{live} {whole} {handed_over} {cancel}");
            }
        };
        check(true, false, (true, false), "finish");
        check(true, false, (false, false), "call off Failed");
        check(false, false, (false, false), "copy");
        check(false, true, (false, false), "idle");
        check(false, true, (true, true), "finish");
        check(false, true, (false, true), "call off Cancelled");
        let never = plan_move(None, &order(false, true), None, (SINCE_MS, true));
        assert_eq!(never, ActStep::End(TaskPhase::Cancelled, NEVER_BEGUN.to_owned()));
    }
}
