//! Actions that write timed actions and expiries, and carry out their runs.

use dunlin_model::timed_action::{SNAPSHOT_LABEL, TimedAction, TimedPhase, TimedResult, TimedRun, TimedStep};
use dunlin_model::vm::{Power, VmPhase};
use dunlin_model::{Identity, Kind, Level, Timestamp};
use dunlin_state::command::TimedChange;
use dunlin_state::{Command, State, TrustChange};
use serde_json::json;

use super::super::Ask;
use super::site::{Site, name, object, patch};
use super::turn::{Done, Meant, Step, Turn, nothing_to_do};
use crate::caller::Caller;
use crate::calls::timed_actions::steps::{self, Request};

/// What they add to the kinds of write that must have been accepted.
pub(super) const KINDS: [&str; 4] =
    ["TimedAction", "a timed run", "a deletion by expiry", "an expiry of a protected VM"];
/// Most timed actions at a time, so that each gets to its last step.
const ACTIONS_MAX: usize = 2;
/// Most runs in one step: all those of an expiry.
const RUNS_MAX: usize = 3;

/// Creates an action on a timetable or an expiry, or deletes one.
pub(super) fn write(turn: &mut Turn<'_>) -> Done {
    if turn.site.state.timed_actions().count() >= ACTIONS_MAX {
        let action = turn.existing(Kind::TimedAction, |_| true)?;
        return turn.delete(&action);
    }
    let (vm, expires) = (turn.vm()?, Timestamp(turn.site.state.time().0 + 60_000));
    let mut spec = match turn.dice.pick(&["snapshot", "start", "shutdown", "expire", "expire", "expire"]) {
        "expire" => {
            json!({"action": "expire", "expires": expires, "delete_after_s": turn.dice.pick(&[None, Some(1), Some(1)])})
        }
        action => json!({"action": action, "timetable": {}, "keep": (action == "snapshot").then_some(1)}),
    };
    spec["project"] = json!(vm.spec.project);
    if spec["action"] == "expire" || turn.dice.one_in(2) {
        spec["vm"] = json!(vm.short_name());
    }
    turn.request(Ask::Create(object(Kind::TimedAction, turn_name(&turn.site.state), &spec)?))?;
    turn.step.accepted.push(KINDS[0]);
    if turn.dice.one_in(4) {
        turn.step.meant = Meant::Settings(["protected".to_owned()].into());
        let _ =
            turn.request(patch(Kind::Vm, vm.metadata.uid.to_string(), json!({"spec": {"protected": true}})));
    }
    Ok(())
}

fn turn_name(state: &State) -> &'static str {
    if state.timed_action_named(&name("first")).is_some() { "second" } else { "first" }
}

/// The time of an action's next run has come. It may change only its own project, as if a member had done that.
pub(super) fn run(turn: &mut Turn<'_>) -> Done {
    let state = turn.site.state.clone();
    let mut actions = Vec::from_iter(state.timed_actions().filter(|action| action.next_run().is_some()));
    actions.sort_by_key(|action| action.metadata.created);
    let action = turn.dice.any_of(&mut actions).ok_or_else(nothing_to_do)?.clone();
    (turn.caller, turn.step.member_of) = (steps::caller(&action), action.spec.project.clone());
    for _ in 0..=turn.dice.below(RUNS_MAX) {
        let Some(action) = turn.site.state.timed_action(action.metadata.uid).cloned() else { break };
        let due = action.next_run().and_then(|(_, due)| steps::due(&turn.site.state, &action, due));
        let Some(change) = due else { break };
        turn.note(|| format!("the leader: {}", json!(change)));
        turn.site.apply(&Command::Timed(change.clone()))?;
        assert!(turn.site.clone().apply(&Command::Timed(change)).is_err(), "a run has begun twice");
        if let Some(running) =
            turn.site.state.timed_action(action.metadata.uid).filter(|it| it.running().is_some()).cloned()
        {
            carry_out(turn, &running)?;
        }
    }
    Ok(())
}

/// A request that is refused skips its VM.
fn carry_out(turn: &mut Turn<'_>, action: &TimedAction) -> Done {
    let (state, run) = (turn.site.state.clone(), action.running().ok_or_else(nothing_to_do)?);
    let mut vms = state.vms_of_action(action);
    vms.sort_by_key(|vm| vm.metadata.created);
    for vm in vms {
        let (uid, is_deletion) = (vm.metadata.uid, run.step == TimedStep::Delete);
        turn.step.named.insert(uid.0);
        turn.step.accepted.extend((is_deletion && vm.spec.protected).then_some(KINDS[3]));
        let Request::Write(ask) =
            steps::request(&turn.site.state, (action, run), uid, steps::expired(&state).contains(&uid))
        else {
            continue;
        };
        if commit(turn, *ask).is_ok() {
            turn.step.accepted.push(KINDS[if is_deletion { 2 } else { 1 }]);
        }
        for deletion in steps::obsolete_snapshots(&turn.site.state, action, uid) {
            let _ = commit(turn, deletion);
        }
        turn.step.named.extend(state.snapshots_of(uid).map(|snapshot| snapshot.metadata.uid.0));
    }
    let end =
        TimedChange::End { action: action.metadata.uid, due: run.due, result: Some(TimedResult::default()) };
    turn.site.apply(&Command::Timed(end)).map(drop)
}

fn commit(turn: &mut Turn<'_>, ask: Ask) -> Done {
    let write = turn.site.write_for(&turn.caller, ask)?;
    turn.commit(write)?;
    turn.site.settle();
    Ok(())
}

/// The oracle: an action names its VM. A run deletes only its own snapshots, and a VM only if that was asked for and the VM is not protected.
pub(super) fn violation(before: &State, after: &State, step: &Step) -> Option<String> {
    let is_misnamed = |action: &&TimedAction| {
        let vm = action.status.vm.and_then(|vm| after.vm(vm));
        vm.is_some_and(|vm| {
            (action.spec.project.as_ref(), action.spec.vm.as_ref())
                != (Some(&vm.spec.project), Some(vm.short_name()))
        })
    };
    if let Some(action) = after.timed_actions().find(is_misnamed) {
        return Some(format!("timed action {} names another VM than it acts on", action.metadata.name));
    }
    if !step.accepted.iter().any(|kind| KINDS[1..].contains(kind)) {
        return None;
    }
    let is_gone = |uid| after.vm(uid).is_none_or(|vm| vm.status.phase == VmPhase::Deleting);
    let expiry =
        |uid| before.timed_actions().find(|it| it.status.vm == Some(uid) && it.spec.expires.is_some());
    let may_go = |vm: &&dunlin_model::vm::Vm| {
        !vm.spec.protected && expiry(vm.metadata.uid).is_some_and(|it| it.spec.delete_after_s.is_some())
    };
    let vms = before.vms().filter(|vm| vm.status.phase != VmPhase::Deleting && is_gone(vm.metadata.uid));
    let vm = vms.filter(|vm| !may_go(vm)).map(|vm| &vm.metadata.name);
    let snapshots =
        before.snapshots().filter(|it| !is_gone(it.spec.vm) && after.snapshot(it.metadata.uid).is_none());
    let snapshot =
        snapshots.filter(|it| !it.metadata.labels.contains_key(SNAPSHOT_LABEL)).map(|it| &it.metadata.name);
    vm.chain(snapshot).next().map(|lost| format!("a timed action has deleted {lost}"))
}

/// A site with the VM `web`, which is off, and an action that a member has written.
fn site_with(spec: &serde_json::Value) -> Site {
    let mut site = Site::found(Level::NEWEST);
    for (kind, spec) in [(Kind::Vm, &json!({"mem_mib": 64})), (Kind::TimedAction, spec)] {
        site.request(&site.member("red"), Ask::Create(object(kind, "web", spec).unwrap())).unwrap();
    }
    site
}

fn action(site: &Site) -> TimedAction {
    site.state.timed_actions().next().unwrap().clone()
}

/// Applies what is due at this time, and returns the phase of the last run. A run that has begun is ended.
fn step_at(site: &mut Site, now_min: u64) -> Option<(TimedStep, TimedPhase)> {
    let change = steps::due(&site.state, &action(site), Timestamp(now_min * 60_000))?;
    site.apply(&Command::Timed(change)).unwrap();
    let TimedAction { metadata, mut status, .. } = action(site);
    let run = status.runs.pop()?;
    let _ = site.apply(&Command::Timed(TimedChange::End {
        action: metadata.uid,
        due: run.due,
        result: Some(run.result),
    }));
    Some((run.step, run.phase))
}

#[test]
fn runs_that_are_too_late_are_missed_and_the_last_is_not() {
    let mut site = site_with(&json!({"action": "start", "timetable": {"every_h": 1}}));
    let phases = [59, 61, 61, 131, 131, 305, 305, 305]
        .map(|now_min| step_at(&mut site, now_min).map(|(_, phase)| phase));
    let (running, missed) = (Some(TimedPhase::Running), Some(TimedPhase::Missed));
    assert_eq!(phases, [None, running, None, missed, None, missed, running, None]);
}

/// Would the action be allowed to start the VM now?
fn may_start(site: &Site) -> bool {
    let ask =
        Ask::SetPower { vm: "web".to_owned(), power: Power::Running, revision: dunlin_model::Revision(0) };
    site.clone().request(&steps::caller(&action(site)), ask).is_ok()
}

#[test]
fn an_action_stops_when_its_admin_is_revoked_until_it_is_taken_over() {
    let mut site = site_with(&json!({"action": "start", "timetable": {"every_h": 1}}));
    let identity = Identity::Admin(name("eve"));
    let eve = Caller { name: identity.to_string(), ..super::site::admin(None) };
    let resume = || patch(Kind::TimedAction, "web".to_owned(), json!({"spec": {"paused": false}}));
    let (key_sha256, authority) = Default::default();
    let ask = dunlin_state::command::Ask { key_sha256, authority, expires: Timestamp(u64::MAX) };
    site.state.certify_restored(identity.clone(), ask, Timestamp(0));
    site.request(&eve, resume()).unwrap();
    site.apply(&Command::Timed(steps::due(&site.state, &action(&site), Timestamp(3_600_000)).unwrap()))
        .unwrap();
    assert!(may_start(&site));
    site.apply(&Command::Trust(TrustChange::Revoke { identity })).unwrap();
    assert!(!may_start(&site));
    site.request(&site.member("red"), resume()).unwrap();
    assert!(may_start(&site));
}

#[test]
fn a_run_has_the_present_rights_of_its_author() {
    let mut site = site_with(&json!({"action": "start", "timetable": {"every_h": 1}}));
    assert!(!may_start(&site), "it has rights between its runs");
    site.apply(&Command::Timed(steps::due(&site.state, &action(&site), Timestamp(3_600_000)).unwrap()))
        .unwrap();
    assert!(may_start(&site));
    let user = action(&site).status.author.unwrap().user.unwrap();
    site.request(
        &super::site::admin(None),
        patch(Kind::User, user.to_string(), json!({"spec": {"disabled": true}})),
    )
    .unwrap();
    assert!(!may_start(&site));
}

/// A site whose VM has expired, and will be deleted.
fn site_with_expired_vm() -> Site {
    let mut site = site_with(
        &json!({"action": "expire", "vm": "web", "expires": Timestamp(60_000), "delete_after_s": 1}),
    );
    assert_eq!(
        [9, 9].map(|now_min| step_at(&mut site, now_min).unwrap().0),
        [TimedStep::Warn, TimedStep::Shutdown]
    );
    assert!(will_delete(&site));
    site
}

fn will_delete(site: &Site) -> bool {
    let mut site = site.clone();
    site.apply(&Command::Timed(steps::due(&site.state, &action(&site), Timestamp(600_000)).unwrap()))
        .unwrap();
    let expiry = action(&site);
    let request =
        steps::request(&site.state, (&expiry, expiry.running().unwrap()), expiry.status.vm.unwrap(), true);
    matches!(request, Request::Write(_))
}

#[test]
fn a_vm_that_was_started_after_its_expiry_is_not_deleted() {
    let mut site = site_with_expired_vm();
    for power in [Power::Running, Power::Stopped] {
        let ask = Ask::SetPower { vm: "web".to_owned(), power, revision: dunlin_model::Revision(0) };
        site.request(&site.member("red"), ask).unwrap();
        site.settle();
        assert!(!will_delete(&site), "{power:?}");
    }
}

#[test]
fn a_deletion_cannot_be_brought_forward_after_the_expiry() {
    let mut site = site_with_expired_vm();
    let accepted = [Some(9), Some(8), None, Some(99)].map(|after_s| {
        let change = patch(Kind::TimedAction, "web".to_owned(), json!({"spec": {"delete_after_s": after_s}}));
        site.request(&site.member("red"), change).is_ok()
    });
    assert_eq!(accepted, [true, false, true, false]);
}

#[test]
fn an_action_ends_with_the_limited_token_that_wrote_it() {
    let (mut site, admin) =
        (site_with(&json!({"action": "start", "timetable": {"every_h": 1}})), super::site::admin(None));
    site.request(
        &admin,
        patch(Kind::Cluster, "c".to_owned(), json!({"spec": {"isolation": {"token_limits": true}}})),
    )
    .unwrap();
    site.request(
        &site.member("red"),
        patch(Kind::TimedAction, "web".to_owned(), json!({"spec": {"selector": "!a"}})),
    )
    .unwrap();
    site.apply(&Command::Timed(steps::due(&site.state, &action(&site), Timestamp(3_600_000)).unwrap()))
        .unwrap();
    assert!(may_start(&site));
    site.request(&admin, Ask::Delete(super::super::Deletion::of(Kind::ApiToken, "red".to_owned()))).unwrap();
    assert!(!may_start(&site));
}

/// Gives the VM a disk, and starts it.
fn start_with_disk(site: &mut Site) {
    let disk = json!({"spec": {"disks": [{"name": "vda", "source": {"empty_mib": 8}}], "power": "running"}});
    site.request(&site.member("red"), patch(Kind::Vm, "web".to_owned(), disk)).unwrap();
    site.settle();
}

#[test]
fn an_expired_vm_is_not_deleted_under_a_task_or_an_export() {
    let mut site = site_with(
        &json!({"action": "expire", "vm": "web", "expires": Timestamp(60_000), "delete_after_s": 1}),
    );
    start_with_disk(&mut site);
    let stop =
        Ask::SetPower { vm: "web".to_owned(), power: Power::Stopped, revision: dunlin_model::Revision(0) };
    site.request(&site.member("red"), stop).unwrap();
    site.settle();
    assert_eq!([9, 9].map(|now_min| step_at(&mut site, now_min).is_some()), [true; 2]);
    assert!(will_delete(&site));
    let spec = json!({"vm": action(&site).status.vm, "vm_name": "web"});
    site.request(&site.member("red"), Ask::Create(object(Kind::Snapshot, "last", &spec).unwrap())).unwrap();
    assert!(!will_delete(&site));
    site.settle();
    assert!(!will_delete(&site), "an export reads from the snapshot after its task has ended");
    site.request(
        &site.member("red"),
        Ask::Delete(super::super::Deletion::of(Kind::Snapshot, "last".to_owned())),
    )
    .unwrap();
    site.settle();
    assert!(will_delete(&site));
}

#[test]
fn a_deletion_that_is_brought_forward_is_announced_again() {
    let spec = json!({"action": "expire", "vm": "web", "expires": Timestamp(600_000), "delete_after_s": 999});
    let mut site = site_with(&spec);
    assert_eq!([1, 1].map(|now_min| step_at(&mut site, now_min).is_some()), [true, false]);
    let sooner = patch(Kind::TimedAction, "web".to_owned(), json!({"spec": {"delete_after_s": 1}}));
    site.request(&site.member("red"), sooner).unwrap();
    assert_eq!(step_at(&mut site, 2).unwrap().0, TimedStep::Warn);
}

#[test]
fn two_actions_of_one_name_both_take_their_snapshot() {
    let spec = json!({"action": "snapshot", "keep": 1, "timetable": {"every_h": 1}});
    let mut site = site_with(&spec);
    start_with_disk(&mut site);
    site.request(&site.member("blue"), Ask::Create(object(Kind::TimedAction, "web", &spec).unwrap()))
        .unwrap();
    let vm = site.state.vms().find(|vm| vm.spec.project.as_str() == "red").unwrap().metadata.uid;
    for mut action in Vec::from_iter(site.state.timed_actions().cloned()) {
        // As an action of the cluster would be.
        action.spec.project = None;
        let due = Timestamp(3_600_000);
        let run = TimedRun {
            step: TimedStep::Snapshot,
            due,
            began: due,
            phase: TimedPhase::Running,
            result: TimedResult::default(),
        };
        let Request::Write(ask) = steps::request(&site.state, (&action, &run), vm, false) else {
            panic!("skipped")
        };
        site.request(&site.member("red"), *ask).unwrap();
        site.settle();
    }
    assert_eq!(site.state.snapshots_of(vm).count(), 2);
}

#[test]
fn a_blank_field_does_not_mean_all_vms() {
    let mut site = Site::found(Level::NEWEST);
    for field in ["selector", "vm", "project"] {
        for empty in [json!(""), json!(null)] {
            let spec = json!({"action": "shutdown", "timetable": {}, field: empty});
            assert!(object(Kind::TimedAction, "off", &spec).is_err(), "{spec}");
        }
    }
    let spec = json!({"action": "shutdown", "timetable": {}, "selector": " "});
    let refusal =
        site.request(&site.member("red"), Ask::Create(object(Kind::TimedAction, "off", &spec).unwrap()));
    assert!(format!("{:?}", refusal.err()).contains("is blank"));
}

#[test]
fn an_expiry_in_a_restored_cluster_warns_again_and_deletes_nothing() {
    let mut site = site_with(
        &json!({"action": "expire", "vm": "web", "expires": Timestamp(60_000), "delete_after_s": 1}),
    );
    step_at(&mut site, 1).unwrap();
    site.state = site.state.clone().restored(None, Timestamp(600_000));
    let steps = [10, 4_000, 4_400, 9_000].map(|now_min| step_at(&mut site, now_min).map(|(step, _)| step));
    assert_eq!(steps, [Some(TimedStep::Warn), None, Some(TimedStep::Shutdown), None]);
}
