//! What must hold of two sites, judged by their guests and by the epochs that they have really taken.

use dunlin_model::VmId;
use dunlin_model::backup::BackupPhase;

use super::{Data, Pair, vms};

/// How long a site without faults may take to stop a VM that the other has claimed, ms. Less than a forced failover waits.
const STOP_MAX_MS: u64 = 15_000;

impl Pair {
    /// The site that has taken the highest epoch, or else the owner of the pool.
    fn holder(&self, vm: VmId) -> usize {
        let [first, second] = [0, 1].map(|at| self.sites[at].sites().held(vm));
        if first == second && first > 0 {
            self.fail(0, &format!("both sites have taken epoch {first} of {vm}"));
        }
        usize::from(second > first)
    }

    /// Does the pool say that the other site has taken or requested the VM?
    pub(super) fn is_claimed_in_pool(&self, at: usize, vm: VmId) -> bool {
        let (held, other) = (self.sites[at].sites().held(vm), self.sites[1 - at].sites().own.cluster);
        let claim = self.pool.records.get(&other).and_then(|record| record.claims.get(&vm));
        claim.is_some_and(|claim| claim.held > held || claim.request.is_some() && claim.requested > held)
    }

    /// Lets each running guest write, and checks that it may run.
    pub(super) fn judge(&mut self, vm: VmId) {
        let holder = self.holder(vm);
        for at in 0..self.sites.len() {
            if !self.is_claimed_in_pool(at, vm) {
                self.sites[at].claimed_at_return.remove(&vm);
            }
            let site = &mut self.sites[at];
            if site.world.state.vm(vm).is_some_and(|vm| vm.status.reason == "ClaimsUnread") {
                self.cases.insert("start waits for claims", 1);
            }
            if !site.runs(vm) {
                continue;
            }
            let data = Data { epoch: site.sites().held(vm), written: self.now, is_outdated: at != holder };
            site.data.insert(vm, data);
            site.restored.remove(&vm);
            if site.claimed_at_return.contains(&vm) {
                self.fail(at, &format!("{vm} is claimed, but has started after a power cut"));
            }
            if at != holder {
                self.judge_outdated(at, vm);
            }
        }
    }

    /// The one documented case: the VM was taken by force while this site could not learn of it, or not act.
    fn judge_outdated(&mut self, at: usize, vm: VmId) {
        let (site, holder) = (&self.sites[at], &self.sites[1 - at]);
        if !holder.unconfirmed.contains(&vm) {
            self.fail(at, &format!("{vm} runs here, and the other site has not taken it by force"));
        }
        if self.now - site.disturbed > STOP_MAX_MS {
            self.fail(at, &format!("this site runs {vm} of the other, although it reaches the pool"));
        }
        if holder.runs(vm) {
            self.cases.insert("runs twice", 1);
        }
    }

    /// Checks the data with which a site is about to take a VM.
    pub(super) fn judge_restore(&self, at: usize, vm: VmId, is_forced: bool) {
        let (site, other) = (&self.sites[at], &self.sites[1 - at]);
        let got = site.data[&vm];
        if is_forced {
            let ready = site.world.state.backups_of(vm).filter(|one| one.status.phase == BackupPhase::Ready);
            let mut known = ready.map(|backup| self.pool.data[&backup.metadata.uid]);
            // Backups have no epoch, so one of an outdated copy cannot always be told from a good one.
            let is_better = |one: &Data| !one.is_outdated && one.epoch > got.epoch && !got.is_outdated;
            if let Some(better) = known.find(is_better) {
                self.fail(at, &format!("{vm} is restored with {got:?}, although a backup has {better:?}"));
            }
            return;
        }
        // The other site has given up its own writes if it has forced a failback meanwhile.
        let is_forced_there =
            other.restored.contains(&vm) || other.sites().held(vm) > site.sites().own.claims[&vm].requested;
        let had = other.data.get(&vm).copied().unwrap_or_default();
        if got != had && !is_forced_there {
            self.fail(at, &format!("a planned handover of {vm} loses writes: {got:?} of {had:?}"));
        }
    }

    /// At rest both sites agree on whose each VM is, and nothing is left of any failover.
    pub(super) fn judge_end(&self) {
        for (at, site) in self.sites.iter().enumerate() {
            for vm in vms() {
                let is_its = self.holder(vm) == at;
                if site.sites().has(site.pool(), vm) != is_its || !is_its && site.runs(vm) {
                    self.fail(at, &format!("{vm} does not belong to exactly one site"));
                }
            }
            let own = &site.sites().own;
            if own.claims.values().any(|claim| claim.request.is_some() || claim.response.is_some()) {
                self.fail(at, "a request or a response is left");
            }
            if self.pool.records.get(&own.cluster) != Some(own) {
                self.fail(at, "its record is not in the pool");
            }
            site.world.at_rest();
        }
    }
}
