//! Waits until an object reaches a certain state.

use std::time::Duration;

use dunlin_model::Object;
use dunlin_model::migration::{Migration, MigrationOutcome, MigrationPhase};
use dunlin_model::snapshot::{Snapshot, SnapshotPhase};
use dunlin_model::task::{Task, TaskPhase};
use dunlin_model::vm::{HOST_DOWN, HaltCause, LOST_WITH_HOST, Power, RestartPolicy, Vm, VmPhase};

use crate::Error;
use crate::fleet::Fleet;
use crate::watch::{Change, ObjectWatch};

/// The result of looking at the object.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Not yet. Contains the progress in percent, and what is happening.
    Going(u64, String),
    /// The state is reached.
    Reached,
    /// The state will not be reached. Contains the reason.
    Missed(String),
}

impl Fleet {
    /// Watches `object` until `judge` returns that the state is reached or missed, or until `limit` is over. Returns the last state. `tell`
    /// is called with the progress in percent and what is happening.
    pub async fn wait(
        &self,
        object: Object,
        limit: Duration,
        judge: impl Fn(&Change) -> Verdict,
        tell: impl FnMut(u64, &str),
    ) -> Result<Object, Error> {
        Box::pin(self.watch_object(object).wait(limit, judge, tell)).await
    }
}

impl ObjectWatch {
    /// Like [`Fleet::wait`], for the states that this watch returns.
    pub async fn wait(
        self,
        limit: Duration,
        judge: impl Fn(&Change) -> Verdict,
        tell: impl FnMut(u64, &str),
    ) -> Result<Object, Error> {
        let title = self.title();
        let ended = tokio::time::timeout(limit, follow(self, &title, judge, tell)).await;
        ended.unwrap_or_else(|_| Err(Error::Late { object: title, limit }))
    }
}

async fn follow(
    mut watch: ObjectWatch,
    title: &str,
    judge: impl Fn(&Change) -> Verdict,
    mut tell: impl FnMut(u64, &str),
) -> Result<Object, Error> {
    loop {
        let change = watch.next().await?;
        match judge(&change) {
            Verdict::Going(percent, doing) => tell(percent, &doing),
            Verdict::Reached => return Ok(change.object),
            Verdict::Missed(why) => return Err(Error::Missed { object: title.to_owned(), why }),
        }
    }
}

/// Waits for a phase of a VM. While its host is down, the phase is only the last known one and does not count.
pub fn vm_phase(wanted: &[VmPhase]) -> impl Fn(&Change) -> Verdict {
    move |change| match &change.object {
        Object::Vm(vm) if change.deleted && vm.spec.transient && wanted.contains(&VmPhase::Stopped) => {
            Verdict::Reached
        }
        _ if change.deleted => Verdict::Missed("was deleted".to_owned()),
        Object::Vm(vm) if vm.status.reason == HOST_DOWN => Verdict::Going(percent(vm.status.phase), why(vm)),
        Object::Vm(vm) if wanted.contains(&vm.status.phase) => Verdict::Reached,
        Object::Vm(vm) if vm.status.phase == VmPhase::Failed || vm.status.reason == LOST_WITH_HOST => {
            Verdict::Missed(why(vm))
        }
        Object::Vm(vm) => Verdict::Going(percent(vm.status.phase), why(vm)),
        other => wrong_kind(other),
    }
}

/// Does the VM have a process that is being stopped? After the next start it will have another one.
pub fn is_ending(vm: &Vm) -> bool {
    vm.spec.power == Power::Stopped && vm.status.phase.holds_reservation()
}

/// Waits until a VM's process has the configuration of its spec, or cannot have it before the next start.
pub fn vm_follows(change: &Change) -> Verdict {
    let Object::Vm(vm) = &change.object else { return wrong_kind(&change.object) };
    let status = &vm.status;
    match &status.built {
        _ if change.deleted => Verdict::Missed("was deleted".to_owned()),
        _ if status.pending.is_empty() => Verdict::Reached,
        Some(built) if status.waits_for_restart() => {
            Verdict::Missed(format!("has to be restarted: {}", built.note))
        }
        Some(built) if !built.note.is_empty() => Verdict::Going(50, built.note.clone()),
        _ => Verdict::Going(50, format!("changing {}", status.pending.join(", "))),
    }
}

/// Waits until a snapshot is taken.
pub fn snapshot_taken(change: &Change) -> Verdict {
    let Object::Snapshot(Snapshot { status, .. }) = &change.object else { return wrong_kind(&change.object) };
    match status.phase {
        SnapshotPhase::Ready => Verdict::Reached,
        SnapshotPhase::Creating => Verdict::Going(50, "being taken".to_owned()),
        phase => Verdict::Missed(format!("{phase} {}", status.message).trim_end().to_owned()),
    }
}

/// Waits until an object is deleted.
pub fn gone(change: &Change) -> Verdict {
    match &change.object {
        _ if change.deleted => Verdict::Reached,
        Object::Vm(vm) if vm.status.reason == HOST_DOWN => Verdict::Going(50, why(vm)),
        _ => Verdict::Going(50, "being removed".to_owned()),
    }
}

/// Waits until a task has succeeded.
pub fn task_done(change: &Change) -> Verdict {
    let Object::Task(Task { status, .. }) = &change.object else { return wrong_kind(&change.object) };
    let doing = || format!("{} {}", status.phase, status.message).trim_end().to_owned();
    match status.phase {
        TaskPhase::Succeeded => Verdict::Reached,
        TaskPhase::Failed | TaskPhase::Cancelled => Verdict::Missed(doing()),
        TaskPhase::Queued | TaskPhase::Running => {
            let eta_s = status.drain.and_then(|drain| drain.eta_s);
            let eta = eta_s.map_or_else(String::new, |eta_s| format!("; about {eta_s} s to go"));
            Verdict::Going(status.progress_percent.into(), doing() + &eta)
        }
    }
}

/// Waits until a migration has succeeded.
pub fn migration_done(change: &Change) -> Verdict {
    let Object::Migration(Migration { status, .. }) = &change.object else {
        return wrong_kind(&change.object);
    };
    let doing = format!("{} {}", status.phase, status.message).trim_end().to_owned();
    match (status.phase, status.outcome) {
        (MigrationPhase::Done, Some(MigrationOutcome::Moved)) => Verdict::Reached,
        (phase, outcome) if phase.is_terminal() => {
            let outcome = outcome.map_or_else(String::new, |outcome| format!(", outcome {outcome:?}"));
            Verdict::Missed(format!("{doing}{outcome}"))
        }
        (phase, _) => Verdict::Going(u64::from(phase as u8) * 20, doing),
    }
}

fn percent(phase: VmPhase) -> u64 {
    match phase {
        VmPhase::Pending => 10,
        VmPhase::Starting => 50,
        _ => 80,
    }
}

/// Why a VM that should run does not, if only a reset or a restart would help. None if its restart policy restarts it.
pub fn needs_reset(object: &Object) -> Option<String> {
    let Object::Vm(vm) = object else { return None };
    let is_lasting = |cause: HaltCause| cause.is_crash() || cause == HaltCause::LocksLost;
    let halted = vm.status.halted.as_ref().filter(|halted| is_lasting(halted.cause))?;
    let restarts = halted.cause == HaltCause::InternalError && vm.spec.restart == RestartPolicy::OnCrash;
    (vm.spec.power == Power::Running && !restarts).then(|| why(vm))
}

fn why(vm: &Vm) -> String {
    let status = &vm.status;
    if let Some(halted) = status.halted.as_ref().filter(|_| status.reason.is_empty()) {
        return format!("{} {} {}; {}", status.phase, halted.cause, halted.message, halted.cause.advice());
    }
    [status.phase.to_string(), status.reason.clone(), status.message.clone()].join(" ").trim_end().to_owned()
}

fn wrong_kind(object: &Object) -> Verdict {
    Verdict::Missed(format!("the cluster returned a {}", object.kind()))
}

#[cfg(test)]
mod tests {
    use dunlin_model::{Generation, Labels, Metadata, Resource, Revision, Timestamp, VmId};

    use super::*;

    fn vm(phase: VmPhase, reason: &str, power: Power) -> Vm {
        let metadata = Metadata {
            name: "web".parse().unwrap(),
            uid: VmId(uuid::Uuid::nil()),
            labels: Labels::new(),
            generation: Generation(1),
            revision: Revision(1),
            created: Timestamp(0),
        };
        let mut spec: dunlin_model::vm::VmSpec =
            serde_json::from_value(serde_json::json!({"mem_mib": 64})).unwrap();
        spec.power = power;
        let mut vm: Vm = Resource { metadata, spec: spec.into(), status: Default::default() };
        (vm.status.phase, vm.status.reason) = (phase, reason.to_owned());
        vm
    }

    #[test]
    fn a_deletion_says_that_it_waits_for_a_host() {
        let object = vm(VmPhase::Deleting, HOST_DOWN, Power::Stopped).into();
        assert_eq!(
            gone(&Change { object, deleted: false }),
            Verdict::Going(50, "Deleting HostDown".to_owned())
        );
    }

    /// A VM counts as running only while its host is up, and not while its process is being stopped.
    #[test]
    fn what_counts_as_running() {
        let judge = vm_phase(&[VmPhase::Running]);
        for (phase, reason, power, reached, ending) in [
            (VmPhase::Running, "", Power::Running, true, false),
            (VmPhase::Running, HOST_DOWN, Power::Running, false, false),
            (VmPhase::Running, "", Power::Stopped, true, true),
            (VmPhase::Pending, "", Power::Running, false, false),
            (VmPhase::Stopped, "", Power::Stopped, false, false),
        ] {
            let vm = vm(phase, reason, power);
            assert_eq!(is_ending(&vm), ending, "{phase} {reason} {power:?}");
            let verdict = judge(&Change { object: Object::Vm(vm), deleted: false });
            assert_eq!(verdict == Verdict::Reached, reached, "{phase} {reason} {power:?}");
        }
    }
}
