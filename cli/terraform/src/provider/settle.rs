//! Waits for VMs before and after a write, and shuts down or reboots their guests.

use dunlin_client::wait::{self, Verdict};
use dunlin_client::{Change, Error, idempotency_key};
use dunlin_commands::failure::Failure;
use dunlin_model::task::Act;
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::{Kind, Object};
use serde_json::Value;

use super::{Instance, Provider, text};
use crate::vm;

/// Time for a guest to shut down, s: more than the 90 s that systemd gives a service.
const SHUTDOWN_TIMEOUT_S: u64 = 120;

impl Provider {
    /// Waits until a VM can be changed, and shuts it down if it is to stop. Returns whether it was.
    pub(super) async fn prepare(&self, instance: &mut Instance, planned: &Value) -> Result<bool, Failure> {
        let object = self.cluster()?.session.fleet.get(Kind::Vm, text(&planned["uid"])).await?;
        let stops = planned["power"] == "stopped" && instance.state["power"] != "stopped";
        let is_ready = |vm: &Vm| !vm::is_busy(vm) || stops && vm.status.phase == VmPhase::Starting;
        let object = self.wait(object, until("busy with a start, a migration or a task", is_ready)).await?;
        if !stops || !matches!(&object, Object::Vm(vm) if vm.status.phase == VmPhase::Running) {
            return Ok(false);
        }
        match self.run_task(&object, |timeout_s| Act::Shutdown { timeout_s }).await {
            Err(Failure::Wait(why)) => {
                instance.warnings.push(("The guest did not shut down, and is powered off", why));
            }
            result => result?,
        }
        Ok(true)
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
        let phases: &[VmPhase] = match vm.spec.power {
            Power::Running => &[VmPhase::Running],
            Power::Paused => &[VmPhase::Paused],
            Power::Stopped => &[VmPhase::Stopped, VmPhase::Saved],
        };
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
                let rebooted = self.cluster()?.session.fleet.get(Kind::Vm, &object.uid().to_string()).await?;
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
        let cluster = self.cluster()?;
        // The task has to give up before the wait for it does.
        let act = act(SHUTDOWN_TIMEOUT_S.min(cluster.timeout.as_secs().div_ceil(2)));
        let task = cluster
            .session
            .fleet
            .start_task(Kind::Vm, &vm.uid().to_string(), act, &idempotency_key())
            .await?;
        self.wait(task, wait::task_done).await.map(drop)
    }

    /// Watches the object, unless it is as wanted already. A timeout says what it was waiting for.
    pub(super) async fn wait(
        &self,
        object: Object,
        judge: impl Fn(&Change) -> Verdict,
    ) -> Result<Object, Failure> {
        let (cluster, now) = (self.cluster()?, Change { object, deleted: false });
        let fleet = &cluster.session.fleet;
        let (watch, mut last) = match judge(&now) {
            Verdict::Reached => return Ok(now.object),
            Verdict::Going(_, doing) => (Box::pin(fleet.watch_changes(now.object)).await, doing),
            Verdict::Missed(_) => (fleet.watch_object(now.object), String::new()),
        };
        let note = |_, doing: &str| doing.clone_into(&mut last);
        let result = Box::pin(watch.wait(cluster.timeout, judge, note)).await;
        match result {
            Err(late @ Error::Late { .. }) => Err(Failure::Wait(format!("{late}: {last}"))),
            result => Ok(result?),
        }
    }
}

fn until(meanwhile: &str, is_reached: impl Fn(&Vm) -> bool) -> impl Fn(&Change) -> Verdict {
    move |change| match &change.object {
        _ if change.deleted => Verdict::Missed("was deleted".to_owned()),
        Object::Vm(vm) if !is_reached(vm) => Verdict::Going(0, meanwhile.to_owned()),
        _ => Verdict::Reached,
    }
}
