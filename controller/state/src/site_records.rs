//! What this cluster knows of the sites with which it shares a pool, and which site a VM belongs to.

pub(crate) mod leaving;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::backup::{Backup, BackupPhase};
use dunlin_model::pool::Pool;
use dunlin_model::site_record::{Claim, Handover, Inventory, SiteRecord};
use dunlin_model::vm::Vm;
use dunlin_model::{ClusterId, ErrorCode, Name, PoolId, Shared, Timestamp, VmId};
use serde::{Deserialize, Serialize};

use crate::{Rejected, State};

/// How long a forced request waits for a response, ms. A site that can reach the pool reads it several times meanwhile.
pub const RESPONSE_WAIT_MS: u64 = 20_000;
/// How far the clocks of two sites may differ without their records showing it, ms.
const CLOCK_ERROR_MAX_MS: u64 = 10_000;

/// The records in one pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sites {
    /// That of this cluster, as it is to be.
    pub own: Shared<SiteRecord>,
    /// Its sequence number when it was last read back from the pool.
    pub stored: u64,
    /// The newest one of each other cluster.
    pub others: BTreeMap<ClusterId, Shared<SiteRecord>>,
    /// When this site has last taken each VM.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub taken: BTreeMap<VmId, Timestamp>,
}

/// Why a VM must not run at this site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bar<'a> {
    /// It belongs to this other cluster.
    Held(&'a SiteRecord),
    /// This other cluster has requested it.
    Requested(&'a SiteRecord, &'a Claim),
}

impl Sites {
    fn others_on(&self, vm: VmId) -> impl Iterator<Item = (&SiteRecord, &Claim)> {
        self.others.values().filter_map(move |record| Some((&**record, record.claims.get(&vm)?)))
    }

    /// The epoch at which this site has last taken the VM. 0: never.
    #[must_use]
    pub fn held(&self, vm: VmId) -> u64 {
        self.own.claims.get(&vm).map_or(0, |claim| claim.held)
    }

    /// The other cluster that owns the pool.
    #[must_use]
    pub fn owner(&self) -> Option<(&SiteRecord, &Inventory)> {
        self.others.values().find_map(|record| Some((&**record, record.inventory.as_deref()?)))
    }

    /// None: the VM may run here, as far as these records say.
    #[must_use]
    pub fn bar(&self, pool: &Pool, vm: VmId) -> Option<Bar<'_>> {
        let held = self.held(vm);
        let holder =
            self.others_on(vm).filter(|(_, claim)| claim.held > held).max_by_key(|(_, claim)| claim.held);
        let is_untaken = pool.spec.follow && held == 0 && self.own.claims.contains_key(&vm);
        let holder = holder
            .map(|(site, _)| site)
            .or_else(|| self.owner().filter(|_| is_untaken).map(|(site, _)| site));
        let requests =
            self.others_on(vm).filter(|(_, claim)| claim.request.is_some() && claim.requested > held);
        let request = requests.max_by_key(|(_, claim)| claim.requested);
        holder.map(Bar::Held).or(request.map(|(site, claim)| Bar::Requested(site, claim)))
    }

    /// Does the VM belong to this site, and has nobody requested it?
    #[must_use]
    pub fn has(&self, pool: &Pool, vm: VmId) -> bool {
        self.bar(pool, vm).is_none() && (!pool.spec.follow || self.held(vm) > 0)
    }

    /// The site that has the VM, as its backups name it. None: the owner of the pool.
    pub(crate) fn holder(&self, pool: &Pool, vm: VmId) -> Option<ClusterId> {
        match self.bar(pool, vm) {
            Some(Bar::Held(site)) => site.inventory.is_none().then_some(site.cluster),
            _ => (pool.spec.follow && self.held(vm) > 0).then_some(self.own.cluster),
        }
    }

    /// An epoch that no site is known to have requested.
    pub(crate) fn next_epoch(&self, vm: VmId) -> u64 {
        let all = self.others_on(vm).map(|(_, claim)| claim).chain(self.own.claims.get(&vm));
        all.map(|claim| claim.requested).max().unwrap_or(0) + 1
    }

    /// The response to this site's request, with whether the VM was on.
    #[must_use]
    pub fn response(&self, vm: VmId) -> Option<(&Handover, bool)> {
        let epoch = self.own.claims.get(&vm)?.requested;
        let mut responses = self.others_on(vm).filter_map(|(_, claim)| claim.response.as_ref());
        responses.find_map(|response| {
            Some((response.outcome.as_ref().filter(|_| response.epoch == epoch)?, response.was_on))
        })
    }

    /// May this site take the VM that it has requested? An error says why it never will.
    ///
    /// Each site reads the others' records after it has written its own. So of two that request one epoch, at least one sees the other.
    pub fn may_take(&self, vm: VmId, now: Timestamp) -> Result<bool, String> {
        let own = self.own.claims.get(&vm).and_then(|claim| Some((claim.requested, claim.request?)));
        let (epoch, request) = own.ok_or("the request was withdrawn")?;
        let is_rival =
            |claim: &Claim| claim.held >= epoch || claim.request.is_some() && claim.requested >= epoch;
        if let Some((rival, _)) = self.others_on(vm).find(|(_, claim)| is_rival(claim)) {
            return Err(format!("cluster {} has claimed it at the same time", rival.name));
        }
        let Some(stored) = request.stored else { return Ok(false) };
        match self.response(vm) {
            Some((Handover::BackedUp(_) | Handover::Stopped, _)) => Ok(true),
            Some((Handover::Refused(why), _)) if !request.is_forced => {
                Err(format!("the other site cannot hand it over: {why}"))
            }
            _ => Ok(request.is_forced && now.millis_since(stored) >= RESPONSE_WAIT_MS),
        }
    }

    /// The VMs about which any site says something.
    #[must_use]
    pub fn claimed(&self) -> BTreeSet<VmId> {
        self.others.values().chain([&self.own]).flat_map(|record| record.claims.keys().copied()).collect()
    }

    /// A time of the site that has made a backup, by the clock of this one.
    #[must_use]
    pub fn own_time(&self, pool: &Pool, site: Option<ClusterId>, time: Timestamp) -> Timestamp {
        let maker = match site {
            Some(site) => self.others.get(&site).map(|record| &**record),
            None => self.owner().filter(|_| pool.spec.follow).map(|(record, _)| record),
        };
        let behind_s = maker.map_or(0, |maker| self.own.ahead_s.saturating_sub(maker.ahead_s));
        Timestamp(time.0.saturating_add_signed(behind_s.saturating_mul(1_000)))
    }
}

impl State {
    /// The storage pools that allow failovers, each with its records.
    pub fn site_pools(&self) -> impl Iterator<Item = (&Pool, &Sites)> {
        self.sites
            .iter()
            .filter_map(|(pool, sites)| Some((self.pool(*pool).filter(|pool| pool.spec.failover)?, &**sites)))
    }

    /// The records in a pool, if it allows failovers.
    #[must_use]
    pub fn sites_in(&self, pool: PoolId) -> Option<&Sites> {
        self.site_pools().find(|(one, _)| one.metadata.uid == pool).map(|(_, sites)| sites)
    }

    /// Why a VM must not run here, and in which pool that is written.
    #[must_use]
    pub fn site_bar(&self, vm: VmId) -> Option<(&Name, Bar<'_>)> {
        self.site_pools().find_map(|(pool, sites)| Some((&pool.metadata.name, sites.bar(pool, vm)?)))
    }

    /// Why the VM cannot change sites through this pool. Claims in two pools know nothing of each other, so they could stop it at both sites.
    #[must_use]
    pub fn why_other_pool(&self, pool: &Pool, vm: VmId) -> Option<String> {
        let mut others = self.site_pools().filter(|(other, _)| other.metadata.uid != pool.metadata.uid);
        let (other, _) = others.find(|(other, sites)| {
            sites.bar(other, vm).is_some() || other.spec.follow && sites.held(vm) > 0
        })?;
        Some(format!(
            "it changes sites through pool {}, as long as that allows failovers",
            other.metadata.name
        ))
    }

    /// The cluster that has requested or taken the VM of a backup, and may have no other data of it yet. It holds a backup only from the
    /// VM's first start there.
    #[must_use]
    pub fn site_relying_on(&self, backup: &Backup) -> Option<&Name> {
        let (pool, vm) = (self.pool_named(&backup.spec.pool)?, backup.status.vm?);
        let (Bar::Held(site) | Bar::Requested(site, _)) = self.sites_in(pool.metadata.uid)?.bar(pool, vm)?;
        let maker = site.inventory.is_none().then_some(site.cluster);
        let is_ready =
            |one: &Backup| one.status.phase == BackupPhase::Ready && one.spec.pool == backup.spec.pool;
        let is_later = |other: &Backup| {
            is_ready(other) && other.status.site == maker && other.status.taken > backup.status.taken
        };
        (is_ready(backup) && backup.status.site != maker && !self.backups_of(vm).any(is_later))
            .then_some(&site.name)
    }

    /// Has another site made the backup after this one took the VM? Then it is of an outdated copy.
    #[must_use]
    pub fn is_outdated(&self, backup: &Backup) -> bool {
        let is_outdated = |(pool, vm): (&Pool, VmId)| {
            let sites = self.sites_in(pool.metadata.uid).filter(|sites| sites.has(pool, vm))?;
            let taken = sites.own_time(pool, backup.status.site, backup.status.taken?);
            Some(
                backup.status.site != sites.holder(pool, vm)
                    && taken.millis_since(*sites.taken.get(&vm)?) > CLOCK_ERROR_MAX_MS,
            )
        };
        self.pool_named(&backup.spec.pool).zip(backup.status.vm).and_then(is_outdated).unwrap_or(false)
    }

    /// Refuses to start a VM that another site has taken or requested.
    pub fn refuse_claimed(&self, vm: &Vm) -> Result<(), Rejected> {
        let Some((pool, bar)) = self.site_bar(vm.metadata.uid) else { return Ok(()) };
        let why = match bar {
            Bar::Held(site) => format!("it belongs to another site, cluster {}", site.name),
            Bar::Requested(site, _) => format!("cluster {} is taking it over", site.name),
        };
        let is_followed = self.pool_named(pool).is_some_and(|pool| pool.spec.follow);
        let remedy = if is_followed {
            "dunlin site failover".to_owned()
        } else {
            format!("dunlin site failback {pool}")
        };
        Err(Rejected::new(
            ErrorCode::WrongState,
            format!("VM {} cannot start here: {why}; see `{remedy}`", vm.metadata.name),
        ))
    }

    /// The same state for a forecast, in which every VM may start.
    #[must_use]
    pub fn without_sites(&self) -> Self {
        Self { sites: Default::default(), ..self.for_dry_run() }
    }
}
