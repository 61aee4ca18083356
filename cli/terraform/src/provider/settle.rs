//! Waits for VMs before and after a write, and shuts down or reboots their guests.

use std::time::Duration;

use dunlin_client::wait::{self, Verdict};
use dunlin_client::{Change, Error, Fleet, idempotency_key};
use dunlin_commands::failure::Failure;
use dunlin_model::task::Act;
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::{ErrorCode, Fault, Kind, Object};
use serde_json::Value;

use super::{Instance, text};
use crate::timeouts::Timeouts;
use crate::vm;

const BUSY: &str = "busy with a start, a migration or a task";
/// How much longer than its own limit a task is waited for, so that it can report why it gave up.
const TASK_GRACE: Duration = Duration::from_secs(10);

/// The waits of one change.
#[derive(Clone, Copy)]
pub(super) struct Waiter<'a> {
    pub(super) fleet: &'a Fleet,
    pub(super) timeouts: Timeouts,
}

impl Waiter<'_> {
    /// Waits until a VM can be changed, and shuts it down if it is to stop. Returns whether it was.
    pub(super) async fn prepare(&self, instance: &mut Instance, planned: &Value) -> Result<bool, Failure> {
        let object = self.fleet.get(Kind::Vm, text(&planned["uid"])).await?;
        let stops = planned["power"] == "stopped" && instance.state["power"] != "stopped";
        let is_ready = |vm: &Vm| !vm::is_busy(vm) || stops && vm.status.phase == VmPhase::Starting;
        let object = self.wait(object, until(BUSY, is_ready)).await?;
        Ok(stops && self.shut_down(object, instance).await?)
    }

    /// Lets a guest write its data before the caller cuts its power. Returns whether there was a guest.
    pub(super) async fn shut_down(&self, object: Object, instance: &mut Instance) -> Result<bool, Failure> {
        let has_guest = matches!(&object, Object::Vm(vm) if matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused));
        if has_guest && !self.timeouts.shutdown.is_zero() {
            match Box::pin(self.request_shutdown(object)).await {
                // The next apply can try again, which is better than a loss of data.
                Err(failure) if failure.code().is_some_and(ErrorCode::retryable) => return Err(failure),
                Err(why) => {
                    instance
                        .warnings
                        .push(("The guest did not shut down, and is powered off", why.to_string()));
                }
                Ok(()) => {}
            }
        }
        Ok(has_guest)
    }

    /// Makes a write while a VM is shut down. It gets its power back, also if the write fails.
    pub(super) async fn while_stopped<T>(
        &self,
        object: &Object,
        instance: &mut Instance,
        write: impl Future<Output = Result<T, Fault>>,
    ) -> Result<T, Failure> {
        // A transient VM would be deleted by its shutdown.
        let power = match object {
            Object::Vm(vm) if !vm.spec.transient && self.shut_down(object.clone(), instance).await? => {
                vm.spec.power
            }
            _ => return Ok(write.await?),
        };
        let written = match self.set_power(object, Power::Stopped).await {
            Ok(_) => write.await.map_err(Failure::from),
            Err(failure) => Err(failure),
        };
        self.set_power(object, power).await.and(written)
    }

    async fn request_shutdown(&self, object: Object) -> Result<(), Failure> {
        let mut object = self.idle(object).await?;
        if matches!(&object, Object::Vm(vm) if vm.spec.power == Power::Paused) {
            object = self.set_power(&object, Power::Running).await?;
        }
        self.run_task(&object, |timeout_s| Act::Shutdown { timeout_s }).await
    }

    pub(super) async fn idle(&self, vm: Object) -> Result<Object, Failure> {
        self.wait(vm, until(BUSY, |vm| !vm::is_busy(vm))).await
    }

    pub(super) async fn set_power(&self, vm: &Object, power: Power) -> Result<Object, Failure> {
        let vm = self.fleet.set_power(&vm.uid().to_string(), power, &idempotency_key()).await?;
        self.wait(vm, wait::vm_phase(phases(power))).await
    }

    /// Waits until a VM is as its spec says, and keeps `object` up to date.
    pub(super) async fn settle(
        &self,
        object: &mut Object,
        instance: &mut Instance,
        planned: &Value,
        changes_power: bool,
    ) -> Result<(), Failure> {
        let Object::Vm(vm) = &*object else { return Ok(()) };
        let phases = phases(vm.spec.power);
        let skips_start = planned["wait_for_start"] == false
            && planned["wait_for_address"] != true
            && vm.spec.power != Power::Stopped;
        if changes_power && !skips_start {
            *object = self.wait(object.clone(), wait::vm_phase(phases)).await?;
        }
        if !matches!(&*object, Object::Vm(vm) if vm.status.phase == VmPhase::Running) {
            return Ok(());
        }
        let has_followed = |vm: &Vm| vm.status.pending.is_empty() || vm.status.waits_for_restart();
        *object =
            self.wait(object.clone(), until("the guest has not taken the change", has_followed)).await?;
        if matches!(&*object, Object::Vm(vm) if vm.spec.next.is_some() || !vm.status.pending.is_empty()) {
            if planned["allow_reboot"] == true {
                self.run_task(object, |timeout_s| Act::Reboot { timeout_s }).await?;
                let rebooted = self.fleet.get(Kind::Vm, &object.uid().to_string()).await?;
                *object = self.wait(rebooted, wait::vm_phase(phases)).await?;
            } else {
                let detail = format!("Run `dunlin vm reboot {}`, or set allow_reboot = true.", object.name());
                instance.warnings.push(("A change waits for the VM's next start", detail));
            }
        }
        if planned["wait_for_address"] == true {
            let has_address =
                until("no guest agent has reported an address", |vm| !vm::addresses(vm).is_empty());
            *object = self.wait(object.clone(), has_address).await?;
        }
        Ok(())
    }

    async fn run_task(&self, vm: &Object, act: fn(u64) -> Act) -> Result<(), Failure> {
        let Timeouts { wait, shutdown } = self.timeouts;
        let act = act(shutdown.as_secs().max(1));
        let task = self.fleet.start_task(Kind::Vm, &vm.uid().to_string(), act, &idempotency_key()).await?;
        let timeouts = Timeouts { wait: wait.max(shutdown + TASK_GRACE), shutdown };
        Self { timeouts, ..*self }.wait(task, wait::task_done).await.map(drop)
    }

    /// Watches the object, unless it is as wanted already. A timeout says what it was waiting for.
    pub(super) async fn wait(
        &self,
        object: Object,
        judge: impl Fn(&Change) -> Verdict,
    ) -> Result<Object, Failure> {
        let (fleet, now) = (self.fleet, Change { object, deleted: false });
        let (watch, mut last) = match judge(&now) {
            Verdict::Reached => return Ok(now.object),
            Verdict::Going(_, doing) => (Box::pin(fleet.watch_changes(now.object)).await, doing),
            Verdict::Missed(_) => (fleet.watch_object(now.object), String::new()),
        };
        let note = |_, doing: &str| doing.clone_into(&mut last);
        let result = Box::pin(watch.wait(self.timeouts.wait, judge, note)).await;
        match result {
            Err(late @ Error::Late { .. }) => Err(Failure::Wait(format!("{late}: {last}"))),
            result => Ok(result?),
        }
    }
}

const fn phases(power: Power) -> &'static [VmPhase] {
    match power {
        Power::Running => &[VmPhase::Running],
        Power::Paused => &[VmPhase::Paused],
        Power::Stopped => &[VmPhase::Stopped, VmPhase::Saved],
    }
}

fn until(meanwhile: &str, is_reached: impl Fn(&Vm) -> bool) -> impl Fn(&Change) -> Verdict {
    move |change| match &change.object {
        _ if change.deleted => Verdict::Missed("was deleted".to_owned()),
        Object::Vm(vm) if !is_reached(vm) => Verdict::Going(0, meanwhile.to_owned()),
        _ => Verdict::Reached,
    }
}
