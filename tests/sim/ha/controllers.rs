//! Three controllers on the first three machines: which of them work, who leads, and whether Dunlin has taken their quorum.

use dunlin_model::ControllerId;
use dunlin_model::cluster::Controller;
use dunlin_state::{Command, HaChange};

use super::host::Machine;
use super::leader::Leader;
use super::{Mutant, TICK_MS};

const COUNT: usize = 3;
/// Until the agents have given a silent leader up and found the next one, ms.
const ELECTION_MS: u64 = 7_000;
/// The leader stores that a controller is down after so long, ms.
const DOWN_AFTER_MS: u64 = 13_000;
/// An order reaches its machine within this time, ms. A controller that fails meanwhile could not be foreseen.
const ORDER_MS: u64 = 3 * TICK_MS;

#[derive(Default)]
pub(super) struct Controllers {
    crashed_until_ms: [u64; COUNT],
    down_since_ms: [Option<u64>; COUNT],
    has_no_leader: bool,
    mutant: Option<Mutant>,
}

fn id(index: usize) -> ControllerId {
    ControllerId(index as u64)
}

impl Controllers {
    pub(super) fn found(leader: &mut Leader, mutant: Option<Mutant>) -> Self {
        let controller = |index| Controller { id: id(index), endpoint: format!("https://h{index}:7400") };
        leader.propose(&Command::SetControllers { controllers: (0..COUNT).map(controller).collect() });
        Self { mutant, ..Self::default() }
    }

    /// One controller fails, and its machine goes on.
    pub(super) const fn crash(&mut self, index: usize, until_ms: u64) {
        self.crashed_until_ms[index % COUNT] = until_ms;
    }

    pub(super) fn tick(
        &mut self,
        now_ms: u64,
        leader: &mut Leader,
        machines: &mut [Machine],
    ) -> Result<(), String> {
        for (index, machine) in machines.iter_mut().enumerate().take(COUNT) {
            if std::mem::take(&mut machine.is_taken_down) {
                self.check_quorum_without(index, now_ms)?;
            }
            let is_down = !machine.is_on() || now_ms < self.crashed_until_ms[index];
            self.down_since_ms[index] = is_down.then(|| self.down_since_ms[index].unwrap_or(now_ms));
        }
        let (working, silent): (Vec<_>, Vec<_>) =
            (0..COUNT).partition(|index| self.down_since_ms[*index].is_none());
        leader.silent = silent.into_iter().map(id).collect();
        let has_quorum = working.len() * 2 > COUNT;
        if !has_quorum {
            leader.fail(u64::MAX - TICK_MS);
        } else if self.has_no_leader || leader.silent.contains(&leader.id) {
            leader.id = id(working[0]);
            leader.fail(now_ms + ELECTION_MS);
        }
        self.has_no_leader = !has_quorum;
        if leader.is_there() && self.mutant != Some(Mutant::CountsDeadControllers) {
            self.store_health(now_ms, leader);
        }
        Ok(())
    }

    fn check_quorum_without(&self, taken: usize, now_ms: u64) -> Result<(), String> {
        let is_known_down =
            |index: &usize| self.down_since_ms[*index].is_some_and(|at_ms| now_ms > at_ms + ORDER_MS);
        match (0..COUNT).find(is_known_down).filter(|_| self.down_since_ms[taken].is_none()) {
            Some(down) => {
                Err(format!("the quorum is taken with machine {taken}, while controller {down} is down"))
            }
            None => Ok(()),
        }
    }

    fn store_health(&self, now_ms: u64, leader: &mut Leader) {
        for (index, since_ms) in self.down_since_ms.iter().enumerate() {
            let is_down = since_ms.is_some_and(|since_ms| now_ms >= since_ms + DOWN_AFTER_MS);
            if is_down != leader.state.down_controllers().any(|down| down == id(index)) {
                leader.propose(&Command::Ha(HaChange::ControllerDown { id: id(index), is_down }));
            }
        }
    }
}
