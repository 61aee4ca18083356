//! Kills the process of a VM that is to be off while its worker is held up by another step.
//!
//! A worker does one step at a time, and a hypervisor that waits for a silent server answers no verb. The step is not cancelled: it fails
//! with the process, as after a crash, and the worker goes on from there.

use std::convert::Infallible;
use std::time::Duration;

use dunlin_drivers::{DriverError, Hypervisor};
use dunlin_model::VmId;
use dunlin_model::capabilities::DriverName;
use dunlin_model::desired::Role;

use super::plan::{Step, is_stale};
use super::worker::Next;
use crate::host::Host;
use crate::vm_table::Look;

/// Interval at which a step that is still running is checked. Most steps have ended long before.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Does the newest assignment leave the VM no process on this host?
pub(super) fn is_wanted(look: &Look) -> bool {
    look.desired.as_deref().is_some_and(|desired| {
        matches!(desired.role, Role::Hold | Role::Discard { .. })
            && !is_stale(&look.record, desired, look.guest.as_ref())
    })
}

/// Kills the process. If this host has lost the VM's storage, the process may hang there, and the restart elsewhere does not wait for it.
pub(super) async fn kill(driver: &dyn Hypervisor, vm: VmId, look: &Look) -> Result<(), DriverError> {
    let is_evicted =
        look.desired.as_deref().is_some_and(|desired| desired.role == Role::Hold && desired.ha.awaits_locks);
    if is_evicted { driver.abandon(vm).await } else { driver.destroy(vm).await }
}

/// Is there a process to kill while `next` is being done? Only QEMU's driver can kill one that is still starting.
fn is_due(look: &Look, next: &Next) -> bool {
    let has_process = match next {
        Next::Accept(_) | Next::Step(Step::Destroy) => false,
        Next::Step(Step::Start(_)) => look.driver == Some(DriverName::Qemu),
        _ => look.guest.as_ref().is_some_and(|guest| !guest.has_ended()),
    };
    has_process && look.away.is_none() && is_wanted(look)
}

impl Host {
    /// Runs beside the step `next` for as long as that takes.
    pub(super) async fn force_off_beside(&self, vm: VmId, next: &Next) -> Infallible {
        loop {
            self.environment.timer.sleep(CHECK_EVERY).await;
            let Some(look) = self.vms.look(vm).filter(|look| is_due(look, next)) else { continue };
            let Ok(driver) = self.driver_of(&look) else { continue };
            tracing::info!(%vm, name = %look.record.name, "destroying the VM's process during another step");
            if let Err(error) = kill(&**driver, vm, &look).await {
                tracing::warn!(%vm, %error, "could not destroy the VM's process");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_drivers::hypervisor::Run;
    use dunlin_model::Incarnation;
    use dunlin_model::desired::Assignment;
    use dunlin_model::vm::Power;

    use super::*;
    use crate::converge::samples::{assignment, guest, look};

    /// Only a current order to have no process kills one, and not while the worker does that itself.
    #[test]
    fn only_an_unwanted_process_is_killed() {
        let due = |assignment, step| is_due(&look(assignment, guest(Run::Running)), &Next::Step(step));
        assert!(due(assignment(Role::Hold), Step::Pause));
        assert!(due(assignment(Role::Discard { elsewhere: false }), Step::Pause));
        assert!(!due(assignment(Role::Hold), Step::Destroy));
        assert!(!due(assignment(Role::Release), Step::Pause));
        assert!(!due(Assignment { incarnation: Incarnation(1), ..assignment(Role::Hold) }, Step::Pause));
        let run = Role::Run { power: Power::Paused, restore_from: None, received: false, wake: false };
        assert!(!due(assignment(run), Step::Pause));
    }
}
