//! Nothing acknowledged is lost: every leader knows each answer that was given, repeats it, and has its effect.

use dunlin_model::vm::VmPhase;
use dunlin_state::{Command, Stamp, State, Write, apply};

use crate::World;

impl World {
    /// Checks that a new leader knows every answer.
    pub(crate) fn check_acknowledged(&self, c: usize) {
        for index in 0..self.requests.len() {
            self.check_answer(c, index);
        }
    }

    /// Checks that the controller has the effect of this acknowledged request.
    pub(crate) fn check_answer(&self, c: usize, index: usize) {
        let request = &self.requests[index];
        let Some(Ok(revision)) = request.answer else { return };
        let state = &self.controllers[c].state;
        let mut copy = state.clone();
        let stamp = Stamp { index: self.whole_log.index() + 1, time: self.controllers[c].time.now() };
        let again = Command::Write { key: request.key.clone(), write: request.write.clone() };
        let again = apply(&mut copy, &stamp, &again);
        if !again.as_ref().is_ok_and(|done| done.repeated && done.revision == revision) {
            self.fail(&format!("{:?} was acknowledged at {revision}; now it is {again:?}", request.write));
        }
        if !self.effect_is_there(state, &request.write) {
            self.fail(&format!(
                "{:?} was acknowledged at {revision}, and controller {c} has nothing of it",
                request.write
            ));
        }
    }

    fn effect_is_there(&self, state: &State, write: &Write) -> bool {
        match write {
            Write::CreateVm { uid, .. } => {
                let doomed =
                    |write: &Write| matches!(write, Write::DeleteVm { uid: deleted } if deleted == uid);
                state.vm(*uid).is_some() || self.requests.iter().any(|request| doomed(&request.write))
            }
            Write::DeleteVm { uid } => {
                state.vm(*uid).is_none_or(|vm| vm.status.phase == VmPhase::Deleting)
                    || self.is_adopted_after_deletion(*uid)
            }
            Write::CreateTask { uid, .. } => state.task(*uid).is_some(),
            Write::CreateMigration { uid, .. } => state.migration(*uid).is_some(),
            _ => true,
        }
    }

    /// A host that was set back to a snapshot can offer a deleted VM for adoption.
    fn is_adopted_after_deletion(&self, vm: dunlin_model::VmId) -> bool {
        let mut commands = self.log.iter().map(|entry| &entry.command);
        let adopts = |write: &Write| matches!(write.inner(), Write::AdoptVm { uid, .. } if *uid == vm);
        commands.any(|command| matches!(command, Command::ForgetVm { vm: uid } if *uid == vm))
            && commands.any(|command| matches!(command, Command::Write { write, .. } if adopts(write)))
    }
}
