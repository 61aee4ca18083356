//! The worker of one VM: looks, decides, does one step, looks again. Ends when there is nothing to do.
//!
//! ```text
//! woken -> Looking --step--> Doing -> Looking        Looking --nothing, nothing to wait for--> (gone)
//!                  --same step again, or failed--> an act, if it can be done meanwhile --> Looking
//!                                                  else Waiting --woken or time--> Looking
//! ```

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::desired::{ActOrder, Assignment, Role};
use dunlin_model::task::Act;
use dunlin_model::{TaskId, VmId};
use tracing::Instrument as _;

use super::act::{ActStep, plan_act};
use super::execute::Trouble;
use super::hotplug::has_to_wait;
use super::move_plan::plan_without_order;
use super::plan::{Step, device_changes, is_stale, plan};
use super::switchover_wait::SwitchoverWait;
use crate::host::Host;
use crate::metrics;
use crate::vm_table::Look;

/// A step that changed nothing is repeated after this pause: the hypervisor is still working on it, and will report when it is done.
const STALL_RETRY_MS: u64 = 500;

/// First wait after a failure. Most are a busy hypervisor.
const BACKOFF_MIN_MS: u64 = 100;

/// Longest wait between two tries: a host that is mended should be noticed within seconds.
const BACKOFF_MAX_MS: u64 = 5000;

/// Failures remembered at once: one step, and the few acts that go on beside it.
const FAILED_MAX: usize = 8;

/// Changes of devices that are tried beside one that has to wait. The failures of all of them must be remembered, or they would be repeated
/// without a pause.
const OTHER_CHANGES_MAX: usize = FAILED_MAX / 2;

/// What a worker does next.
#[derive(Debug, PartialEq)]
pub(crate) enum Next {
    /// Journal the assignment before anything is done for it.
    Accept(Arc<Assignment>),
    /// One step towards it.
    Step(Step),
    /// One step of an act.
    Act(Box<ActOrder>, ActStep),
    /// Forget acts that are no longer asked for.
    DropActs(Vec<TaskId>),
    /// Write the record again, because it is not on disk yet.
    WriteRecord,
    /// Nothing, unless something changes or this moment comes, ms since 1970.
    Wait(Option<u64>),
}

/// Decides what is to be done next. Pure.
pub(crate) fn decide(look: &Look, now_ms: u64) -> Next {
    let (record, guest) = (&*look.record, look.guest.as_ref());
    let away = look.away.is_some();
    if away && record.assignment.is_some() {
        // The guest cannot be seen, so nothing is done to it, and its last assignment stays on record. The worker is woken when the driver
        // is back.
        return Next::Wait(None);
    }
    if let Some(desired) = &look.desired
        && !is_stale(record, desired, guest)
        && is_news(look, desired)
    {
        return Next::Accept(Arc::clone(desired));
    }
    if away {
        return Next::Wait(None);
    }
    let retry_at = match plan(record, look.desired.as_deref(), guest) {
        Step::Rest => None,
        Step::Retry(retry) if retry.not_before(now_ms).is_some() => retry.not_before(now_ms),
        step => return Next::Step(step),
    };
    match acts(look, now_ms, |_| false) {
        Next::Wait(_) if look.is_unsaved => Next::WriteRecord,
        Next::Wait(until) => Next::Wait(until.into_iter().chain(retry_at).min()),
        next => next,
    }
}

/// Decides what is done now: `first`, or if that has to wait after a failure, an act that can be done meanwhile. Returns also how long
/// `first` has to wait. `elapsed` is the time of the host's timer. Pure.
fn choose(first: Next, look: &Look, now_ms: u64, pace: &Pace, elapsed: Duration) -> (Next, Option<Duration>) {
    let Some(wait) = pace.hold(&first, elapsed) else { return (first, None) };
    (meanwhile(&first, look, now_ms, |next| pace.hold(next, elapsed).is_some()), Some(wait))
}

/// An act or another change of a device that can be done while `next` has to wait, unless it is `held` itself. It may even be the cure, as
/// a reset is for a guest that cannot go on. Pure.
fn meanwhile(next: &Next, look: &Look, now_ms: u64, held: impl Fn(&Next) -> bool) -> Next {
    let passes = match next {
        Next::Step(step) => step.lets_acts_pass(),
        Next::Act(order, _) => lets_others_pass(order),
        Next::WriteRecord => true,
        Next::Accept(_) | Next::DropActs(_) | Next::Wait(_) => false,
    };
    if !passes {
        return Next::Wait(None);
    }
    match acts(look, now_ms, &held) {
        wait @ Next::Wait(_) => {
            other_changes(next, look).into_iter().find(|other| !held(other)).unwrap_or(wait)
        }
        act => act,
    }
}

/// If `next` changes a device, the changes that need not wait for it.
fn other_changes(next: &Next, look: &Look) -> Vec<Next> {
    let (Next::Step(Step::ChangeDevice(first)), Some(desired), Some(guest)) =
        (next, &look.desired, &look.guest)
    else {
        return Vec::new();
    };
    let others =
        device_changes(&look.record, &desired.spec, guest).into_iter().filter(|other| other.may_pass(first));
    others.take(OTHER_CHANGES_MAX).map(|other| Next::Step(Step::ChangeDevice(other))).collect()
}

/// The next step of the acts that are ordered, except for steps that are `held`.
fn acts(look: &Look, now_ms: u64, held: impl Fn(&Next) -> bool) -> Next {
    if !look.has_desired_set {
        return acts_without_orders(look, now_ms, held);
    }
    let (record, guest) = (&*look.record, look.guest.as_ref());
    let asked = |task: &TaskId| look.orders.iter().any(|order| order.task == *task);
    let dropped: Vec<_> = record.acts.keys().filter(|task| !asked(task)).copied().collect();
    if !dropped.is_empty() {
        let next = Next::DropActs(dropped);
        if !held(&next) {
            return next;
        }
    }
    let (mut until, mut is_busy): (Option<u64>, bool) = (None, false);
    for order in &look.orders {
        match plan_act(record, order, guest, (now_ms, look.has_leader)) {
            ActStep::Over | ActStep::Idle => {}
            ActStep::Later(at) => until = until.into_iter().chain([at]).min(),
            ActStep::Wait(at) => (until, is_busy) = (until.into_iter().chain([at]).min(), true),
            // One act at a time.
            ActStep::Begin if is_busy => {}
            step => {
                let next = Next::Act(Box::new(order.clone()), step);
                if !held(&next) {
                    return next;
                }
                if !lets_others_pass(order) {
                    break;
                }
            }
        }
    }
    Next::Wait(until)
}

/// The same before the first desired set has come since this agent started: the journal knows what was ordered before.
fn acts_without_orders(look: &Look, now_ms: u64, held: impl Fn(&Next) -> bool) -> Next {
    let mut until: Option<u64> = None;
    for (task, act) in look.record.acts.iter().filter(|(_, act)| act.ended.is_none()) {
        match plan_without_order(act, look.guest.as_ref(), now_ms) {
            ActStep::Wait(at) => until = until.into_iter().chain([at]).min(),
            step @ ActStep::Move(_) => {
                let order = ActOrder {
                    task: *task,
                    vm: look.record.vm,
                    incarnation: act.incarnation,
                    act: act.act.clone(),
                    cancel: false,
                    snapshot: None,
                    backup: None,
                    disk_move: None,
                    pool: None,
                };
                let next = Next::Act(Box::new(order), step);
                if !held(&next) {
                    return next;
                }
            }
            _ => {}
        }
    }
    Next::Wait(until)
}

/// Can other acts be done beside it? They can if it changes nothing that a process uses, or moves a disk.
const fn lets_others_pass(order: &ActOrder) -> bool {
    matches!(order.act, Act::DropSnapshot { .. } | Act::DiscardDisk { .. } | Act::MoveDisk { .. })
}

/// Does the assignment differ from that in the record? `Discard` and `Release` are never recorded: what they remove must stay known until
/// it is gone.
fn is_news(look: &Look, desired: &Arc<Assignment>) -> bool {
    let record = &look.record;
    match desired.role {
        Role::Discard { .. } | Role::Release => {
            let something = look.guest.is_some() || !record.is_tombstone();
            something && record.incarnation < desired.incarnation
        }
        _ => record.incarnation < desired.incarnation || record.assignment.as_ref() != Some(&**desired),
    }
}

/// Delays repeated tries of the same step.
#[derive(Debug, Default)]
struct Pace {
    /// The step that was done last, those that have failed since then, and the changes of devices whose tries are counted.
    tried: Vec<Tried>,
}

#[derive(Debug)]
struct Tried {
    what: Next,
    /// Earliest time of the next try, by the host's timer.
    not_before: Duration,
    /// Failures in a row.
    failures: u32,
    /// Does the count outlast other steps? It does for a change of a device that failed for another reason than having to wait. A try may
    /// take longer than the interval at which a shutdown presses the power button, so the change would never be given up otherwise.
    keeps_count: bool,
}

impl Pace {
    fn tried(&self, next: &Next) -> Option<&Tried> {
        self.tried.iter().find(|tried| tried.what == *next)
    }

    /// How long `next` has to wait, if it was just tried.
    fn hold(&self, next: &Next, now: Duration) -> Option<Duration> {
        self.tried(next)?.not_before.checked_sub(now).filter(|wait| !wait.is_zero())
    }

    /// Notes that a step was done. What has failed before may work now, and is tried at once.
    fn done(&mut self, what: Next, now: Duration) {
        let not_before = now + Duration::from_millis(STALL_RETRY_MS);
        self.tried.retain(|tried| tried.keeps_count && tried.what != what);
        for tried in &mut self.tried {
            tried.not_before = now;
        }
        self.tried.push(Tried { what, not_before, failures: 0, keeps_count: false });
    }

    fn failed(&mut self, what: Next, trouble: &Trouble, now: Duration) {
        let failures = self.failures(&what).saturating_add(1);
        self.tried.retain(|tried| tried.failures > 0 && tried.what != what);
        if self.tried.len() >= FAILED_MAX {
            self.tried.remove(0);
        }
        let wait = BACKOFF_MIN_MS.saturating_mul(1 << failures.min(16)).min(BACKOFF_MAX_MS);
        let keeps_count =
            matches!(&what, Next::Step(Step::ChangeDevice(change)) if !has_to_wait(change, trouble));
        self.tried.push(Tried { what, not_before: now + Duration::from_millis(wait), failures, keeps_count });
    }

    /// Times `next` has failed in a row.
    fn failures(&self, next: &Next) -> u32 {
        self.tried(next).map_or(0, |tried| tried.failures)
    }
}

impl Host {
    /// Wakes the worker of the VM, or starts one.
    pub(crate) fn wake(self: &Arc<Self>, vm: VmId) {
        if self.vms.wake(vm) {
            self.spawn(work(Arc::clone(self), vm));
        }
    }
}

/// Works on `vm` until there is nothing left to do.
async fn work(host: Arc<Host>, vm: VmId) {
    let woken = host.vms.woken(vm);
    let mut pace = Pace::default();
    let mut at_switchover = SwitchoverWait::default();
    let _working = metrics::WORKING.held();
    loop {
        host.vms.begin_look(vm);
        let Some(look) = host.vms.look(vm) else { return };
        let now_ms = host.now_ms();
        let first = at_switchover.bound(&look, decide(&look, now_ms), now_ms);
        let (next, held) = choose(first, &look, now_ms, &pace, host.environment.timer.elapsed());
        if let Next::Wait(until) = next {
            let until = until.map(|until| Duration::from_millis(until.saturating_sub(now_ms)));
            if held.is_none() {
                host.vms.doing(vm, None);
            }
            let Some(wait) = held.into_iter().chain(until).min() else {
                if host.vms.leave(vm) {
                    return;
                }
                continue;
            };
            host.environment.within(wait, woken.notified()).await;
            continue;
        }
        let now = || host.environment.timer.elapsed();
        match try_out(&host, vm, &look, &next, pace.failures(&next)).await {
            Ok(()) => {
                metrics::STEPS.inc(&["done"]);
                pace.done(next, now());
            }
            Err(trouble) => {
                metrics::STEPS.inc(&["failed"]);
                pace.failed(next, &trouble, now());
            }
        }
    }
}

/// Does `next`, which has failed `failures` times in a row.
async fn try_out(host: &Host, vm: VmId, look: &Look, next: &Next, failures: u32) -> Result<(), Trouble> {
    let span = tracing::info_span!("work", %vm, correlation = correlation_id(host, vm, next));
    let step = async {
        let done = tokio::select! {
            // Without `biased` the order is random, and a simulation must be repeatable.
            biased;
            done = host.carry_out(vm, look, next, failures) => done,
            never = host.force_off_beside(vm, next) => match never {},
        };
        match &done {
            Ok(()) => tracing::debug!(name = %look.record.name, ?next, "a step is done"),
            Err(trouble) => {
                tracing::warn!(name = %look.record.name, ?next, %trouble, "a step failed and will be tried again");
                if matches!(trouble, Trouble::Journal(_)) && is_to_come(look) {
                    host.vms.doing(vm, Some(format!("{trouble}; trying again")));
                }
            }
        }
        done
    };
    step.instrument(span).await
}

/// Is the VM to get a process, and has none yet?
fn is_to_come(look: &Look) -> bool {
    let role = look.desired.as_ref().map(|desired| &desired.role);
    look.guest.is_none() && matches!(role, Some(Role::Run { received: false, .. } | Role::Receive { .. }))
}

/// The user's command behind a step: that of its task, or else that of the VM.
fn correlation_id(host: &Host, vm: VmId, next: &Next) -> String {
    let of_task = match next {
        Next::Act(order, _) => host.vms.correlation_id(order.task.0),
        _ => String::new(),
    };
    if of_task.is_empty() { host.vms.correlation_id(vm.0) } else { of_task }
}

#[cfg(test)]
#[path = "worker_tests.rs"]
mod tests;
