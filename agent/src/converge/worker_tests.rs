use dunlin_drivers::DriverError;
use dunlin_drivers::error::DriverErrorKind;
use dunlin_drivers::hypervisor::{DiskMove, DiskMoveState, Run};
use dunlin_model::capabilities::DriverName;
use dunlin_model::task::TaskPhase;
use dunlin_model::vm::Power;
use uuid::Uuid;

use super::*;
use crate::converge::execute::begun;
use crate::converge::move_plan::MoveStep;
use crate::converge::samples;
use crate::device_change::Change;
use crate::journal::{ActRecord, DiskCopy};

const NOW_MS: u64 = 1_000_000;

/// A paused guest that is to run and has these acts ordered.
fn stands_still(acts: &[Act]) -> Look {
    let role = Role::Run { power: Power::Running, restore_from: None, received: false, wake: false };
    let order = |(number, act): (u128, &Act)| ActOrder {
        task: TaskId(Uuid::from_u128(number)),
        vm: samples::VM,
        incarnation: samples::NOW,
        act: act.clone(),
        cancel: false,
        snapshot: None,
        backup: None,
        disk_move: None,
        pool: None,
    };
    let orders = (1..).zip(acts).map(order).collect();
    Look { orders, ..samples::look(samples::assignment(role), samples::guest(Run::Paused)) }
}

fn driver_error(kind: DriverErrorKind) -> Trouble {
    DriverError::new(DriverName::Qemu, "step", kind, String::new()).into()
}

/// The next steps, a word each, if everything that `fail` selects fails.
fn course(acts: &[Act], fail: impl Fn(&Next) -> bool, steps: usize) -> Vec<&'static str> {
    let look = stands_still(acts);
    let mut pace = Pace::default();
    let one = |_| {
        let next = choose(decide(&look, NOW_MS), &look, NOW_MS, &pace, Duration::ZERO).0;
        let word = match &next {
            Next::Step(Step::Resume) => "resume",
            Next::Act(order, _) => order.act.as_str(),
            Next::Wait(_) => "wait",
            _ => "other",
        };
        if fail(&next) {
            pace.failed(next, &driver_error(DriverErrorKind::Busy), Duration::ZERO);
        } else {
            pace.done(next, Duration::ZERO);
        }
        word
    };
    (0..steps).map(one).collect()
}

/// While resuming a guest keeps failing, an ordered reset is done, and the guest is resumed right after it. A disk that cannot be removed
/// holds up no other act. What has failed is repeated only after a pause.
#[test]
fn what_keeps_failing_holds_up_no_cure() {
    let disk = || Act::DiscardDisk { disk: "vdb".parse().unwrap() };
    let resume = |next: &Next| *next == Next::Step(Step::Resume);
    assert_eq!(course(&[Act::Reset], resume, 3), ["resume", "reset", "resume"]);
    assert_eq!(course(&[], resume, 2), ["resume", "wait"]);
    let all = |_: &Next| true;
    assert_eq!(course(&[disk(), Act::Reset], all, 4), ["resume", disk().as_str(), "reset", "wait"]);
    assert_eq!(course(&[Act::Save, Act::Reset], all, 3), ["resume", "save", "wait"], "one act at a time");
}

/// A guest that is paused at the end of a disk move runs on after a while, even if its agent has restarted and reaches no controller. This
/// is journalled first; everything else waits for a leader.
#[test]
fn a_guest_does_not_stand_for_a_disk_for_ever() {
    let act = Act::MoveDisk { disk: "vda".parse().unwrap(), pool: None, host: None, bandwidth_mib_s: 0 };
    let mut look = stands_still(&[act]);
    let order = look.orders.remove(0);
    (look.desired, look.has_desired_set) = (None, false);
    let state = DiskMoveState::AtSwitchover { since_ms: NOW_MS };
    let disk_move = DiskMove { disk: "vda".parse().unwrap(), path: "/new".into(), state, stands: true };
    look.guest.as_mut().unwrap().disk_move = Some(disk_move);
    let (from, to) = (Some("/old".into()), "/new".into());
    let copy = DiskCopy { from, to, live: true, whole: false, switched: false, called_off: None };
    let mut next = |called_off, now_ms| {
        let copy = Some(DiskCopy { called_off, ..copy.clone() });
        let act = ActRecord { copy, ..begun(&order, 0, 1) };
        Arc::make_mut(&mut look.record).acts.insert(order.task, act);
        decide(&look, now_ms)
    };
    assert_eq!(next(None, NOW_MS), Next::Wait(Some(NOW_MS + 10_000)));
    let late = next(None, NOW_MS + 10_000);
    let is_noted = |next: &Next| matches!(next, Next::Act(_, ActStep::Move(MoveStep::CallOff(..))));
    assert!(is_noted(&late), "{late:?}");
    let noted = next(Some((TaskPhase::Failed, String::new())), NOW_MS);
    assert!(matches!(noted, Next::Act(_, ActStep::Move(MoveStep::GoOn))), "{noted:?}");
}

/// A change that has to wait holds up no other one. A paused guest gets the changes in which it takes no part.
#[test]
fn a_waiting_change_holds_up_no_other() {
    use dunlin_model::vm::{Built, Disk, DiskSource};

    use crate::journal::Record;
    let disk = |name: &str, size_mib| Disk::new(name.parse().unwrap(), DiskSource::EmptyMib(size_mib));
    let changing = |power, run| {
        let mut assignment =
            samples::assignment(Role::Run { power, restore_from: None, received: false, wake: false });
        assignment.spec.disks = vec![disk("vda", 8), disk("vdb", 8)];
        let built = Some(Built::of(&assignment.spec));
        assignment.spec.disks = vec![disk("vda", 16), disk("vdc", 8)];
        let look = samples::look(assignment, samples::guest(run));
        Look { record: Arc::new(Record { built, ..(*look.record).clone() }), ..look }
    };
    let unplug = || Next::Step(Step::ChangeDevice(Change::UnplugDisk("vdb".parse().unwrap())));
    let grow = || Next::Step(Step::ChangeDevice(Change::GrowDisk("vda".parse().unwrap())));
    let (look, mut pace) = (changing(Power::Running, Run::Running), Pace::default());
    for expected in [unplug(), grow(), Next::Wait(None)] {
        let next = choose(decide(&look, NOW_MS), &look, NOW_MS, &pace, Duration::ZERO).0;
        assert_eq!(next, expected);
        pace.failed(next, &driver_error(DriverErrorKind::Busy), Duration::ZERO);
    }
    assert_eq!(decide(&changing(Power::Paused, Run::Paused), NOW_MS), grow());
}

/// The tries to remove a device that the guest keeps add up, even if a shutdown presses the power button between them. Tries that only had
/// to wait, as for a backup, are forgotten when that has ended.
#[test]
fn other_steps_give_a_device_change_no_new_tries() {
    let unplug = || Next::Step(Step::ChangeDevice(Change::UnplugNic(0)));
    let order = stands_still(&[Act::Shutdown { timeout_s: 300 }]).orders.remove(0);
    let mut pace = Pace::default();
    let mut fail_then_press = |kind| {
        pace.failed(unplug(), &driver_error(kind), Duration::ZERO);
        pace.done(Next::Act(Box::new(order.clone()), ActStep::Press), Duration::ZERO);
        assert_eq!(pace.hold(&unplug(), Duration::ZERO), None);
        pace.failures(&unplug())
    };
    let kinds = [DriverErrorKind::InUse, DriverErrorKind::Busy, DriverErrorKind::Busy];
    assert_eq!(kinds.map(&mut fail_then_press), [0, 1, 2]);
    pace.done(unplug(), Duration::ZERO);
    assert_eq!(pace.failures(&unplug()), 0);
}
