//! The BMC of a host, together with the leader's job that talks to it.

use dunlin_model::HostId;
use dunlin_model::bmc::BmcProblem;
use dunlin_state::{Command, HaChange};

use super::leader::Leader;
use crate::rng::Rng;

/// Longest time that a BMC takes to switch, ms: longer than a lease.
const DELAY_MAX_MS: u64 = 20_000;

pub(super) struct Bmc {
    host: HostId,
    /// What a check finds. With `WrongPower` it always reports that the power is off, and switches nothing.
    problem: Option<BmcProblem>,
    delay_ms: u64,
    /// When it has switched the power off.
    due_ms: Option<u64>,
}

impl Bmc {
    /// Gives some hosts a BMC, and checks it.
    pub(super) fn assign(host: HostId, rng: &mut Rng, leader: &mut Leader) -> Option<Self> {
        let problems = [
            None,
            None,
            Some(BmcProblem::Failed),
            Some(BmcProblem::OtherMachine),
            Some(BmcProblem::WrongPower),
        ];
        let problem = rng.pick(&problems).filter(|_| rng.chance(50))?;
        Some(Self::checked(host, problem, rng.below(DELAY_MAX_MS), leader))
    }

    /// Gives a host a BMC, for which a check finds that problem.
    pub(super) fn checked(
        host: HostId,
        problem: Option<BmcProblem>,
        delay_ms: u64,
        leader: &mut Leader,
    ) -> Self {
        leader.set_bmc(host);
        let generation = leader.state.host(host).unwrap().metadata.generation;
        leader.propose(&Command::Ha(HaChange::BmcChecked {
            host,
            generation,
            problem,
            detail: String::new(),
        }));
        Self { host, problem, delay_ms, due_ms: None }
    }

    pub(super) fn request_off(&mut self, now_ms: u64) {
        if matches!(self.problem, None | Some(BmcProblem::WrongPower)) {
            self.due_ms.get_or_insert(now_ms + self.delay_ms);
        }
    }

    /// Returns whether it cuts the power now.
    pub(super) fn tick(&mut self, now_ms: u64, leader: &mut Leader) -> bool {
        if self.due_ms.take_if(|due_ms| now_ms >= *due_ms).is_none() {
            return false;
        }
        if leader.is_there() {
            let session = leader.state.host(self.host).unwrap().status.session;
            leader.propose(&Command::Ha(HaChange::PoweredOff { host: self.host, session }));
        }
        self.problem.is_none()
    }
}
