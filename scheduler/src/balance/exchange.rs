//! Relieves a host whose VMs fit nowhere: VMs leave a cool host first, for a third one or in exchange, until it has the memory for one.

use std::cmp::Reverse;

use super::search::{Choice, Search};
use crate::snapshot::HostIdx;
use crate::waves::{Step, location};

/// Most VMs of the overloaded host for which room is sought.
const CANDIDATES_MAX: usize = 6;

/// Most hosts on which room is made, those with the most to spare first.
const TARGETS_MAX: usize = 6;

/// Most third hosts for the VMs that make room, those with the most free memory first.
const REFUGES_MAX: usize = 8;

/// Most VMs that make room for one. More would take longer than the loads can be foreseen.
const DEPARTURES_MAX: usize = 2;

/// Each migration of a chain must gain so many times what a single one must. A full cluster has a chain for almost every passing peak.
const LEAST_GAIN_FACTOR: u64 = 25;

/// That does not apply to a host whose VMs want so much of its CPUs in the long term, percent. Small chains may be its only way out.
const LASTING_OVERLOAD_PERCENT: u64 = 125;

/// Migrations of which only the last one gains, with the gain of all.
struct Chain {
    moves: Vec<Choice>,
    /// For each migration.
    net_cpu_ms: u64,
}

impl Search {
    /// The best chain of at most `moves_max` migrations that ends with one away from `hot`. The table stays as it is.
    pub(super) fn exchange(&mut self, hot: HostIdx, moves_max: usize) -> Option<Vec<Choice>> {
        let departures_max = DEPARTURES_MAX.min(moves_max.saturating_sub(1));
        let (targets, refuges) = (self.coolest(hot), self.refuges(hot));
        let mut best: Option<Chain> = None;
        for vm in self.candidates(hot).into_iter().take(CANDIDATES_MAX) {
            for to in targets.iter().copied().take(TARGETS_MAX) {
                let chain = self.try_chain(Step { vm, to }, hot, &refuges, departures_max);
                best = best.into_iter().chain(chain).min_by_key(|chain| Reverse(chain.net_cpu_ms));
            }
        }
        best.map(|chain| chain.moves)
    }

    fn refuges(&self, hot: HostIdx) -> Vec<HostIdx> {
        let fleet = &self.table.fleet;
        let mut hosts: Vec<HostIdx> =
            self.table.open().map(|(host, _)| host).filter(|host| *host != hot).collect();
        hosts.sort_by_key(|host| (fleet.host(*host).cordoned, Reverse(fleet.room(*host).free.mem_mib)));
        hosts.into_iter().take(REFUGES_MAX).chain([hot]).collect()
    }

    fn try_chain(
        &mut self,
        step: Step,
        hot: HostIdx,
        refuges: &[HostIdx],
        departures_max: usize,
    ) -> Option<Chain> {
        let (mut moves, mut origins, mut gain_milli) = (Vec::new(), Vec::new(), 0);
        while moves.len() < departures_max {
            let Some(departure) = self.departure(step, refuges) else { break };
            gain_milli += self.table.change_milli(departure.vm, step.to, departure.location.host);
            origins.extend(self.table.fleet.vm(departure.vm).at.map(|at| (departure.vm, at)));
            self.table.carry(departure.vm, departure.location);
            moves.push(departure);
        }
        gain_milli += self.table.change_milli(step.vm, hot, step.to);
        let last = if moves.is_empty() { None } else { self.without_gain(step, hot) };
        origins.into_iter().rev().for_each(|(vm, origin)| self.table.carry(vm, origin));

        let gain_milli = u64::try_from(gain_milli).ok()?;
        let gain_cpu_ms = gain_milli.saturating_mul(self.horizon_s());
        moves.push(Choice { gain_milli, gain_cpu_ms, ..last? });
        let cost_cpu_ms = moves.iter().map(|choice| choice.cost.cpu_ms).sum();
        let count = moves.len() as u64;
        self.is_worth(gain_milli / count / self.least_gain_factor(hot), gain_cpu_ms, cost_cpu_ms)
            .then(|| Chain { moves, net_cpu_ms: gain_cpu_ms.saturating_sub(cost_cpu_ms) / count })
    }

    fn least_gain_factor(&self, hot: HostIdx) -> u64 {
        let host = &self.table.hosts[hot.at()];
        let lasts =
            host.demand.mean_milli > host.capacity_milli.saturating_mul(LASTING_OVERLOAD_PERCENT) / 100;
        if lasts { 1 } else { LEAST_GAIN_FACTOR }
    }

    /// The migration away from the step's destination that frees the most of the memory which it lacks, at the least loss. None if it lacks
    /// none.
    fn departure(&self, step: Step, refuges: &[HostIdx]) -> Option<Choice> {
        let lacking_mib = Some(self.table.lacking_mib(step.vm, step.to)).filter(|mib| *mib > 0)?;
        let mut best: Option<((u64, i128), Choice)> = None;
        for vm in self.movable(step.to) {
            let Some(cost) = self.cost(vm) else { continue };
            let has_room = |to: &&HostIdx| **to != step.to && self.table.lacking_mib(vm, **to) == 0;
            for to in refuges.iter().filter(has_room).copied() {
                let gain_cpu_ms = self.table.change_milli(vm, step.to, to) * i128::from(self.horizon_s());
                let rank =
                    (self.table.promised_mib(vm).min(lacking_mib), gain_cpu_ms - i128::from(cost.cpu_ms));
                if best.as_ref().is_none_or(|(best, _)| rank > *best) {
                    best = self.without_gain(Step { vm, to }, step.to).map(|choice| (rank, choice)).or(best);
                }
            }
        }
        best.map(|(_, choice)| choice)
    }

    /// The step as a migration, if it is allowed.
    fn without_gain(&self, step: Step, from: HostIdx) -> Option<Choice> {
        let vm = step.vm;
        let cost = self.cost(vm).filter(|_| self.takes(step))?;
        let location = location(&self.table.fleet, step)?;
        Some(Choice { vm, from, location, gain_milli: 0, gain_cpu_ms: 0, cost })
    }
}
