//! The pool that the sites share, and what their agents do in it.

use std::collections::BTreeMap;

use dunlin_model::backup::{
    Backup, BackupFigures, BackupOrder, BackupReport, CheckOrder, CheckedBackup, CheckedBackups,
};
use dunlin_model::capabilities::HostPool;
use dunlin_model::desired::{ActOrder, PoolOrder};
use dunlin_model::observed::ActReport;
use dunlin_model::site_record::{SiteRecord, SitesSeen};
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::fill::FillProgress;
use dunlin_model::{BackupId, ClusterId, HostId, Shared};
use dunlin_state::Command;

use super::{POOL, Pair, Planted, TICK_MS, pool_name};

/// Interval at which the keeper reads the records, ms, as in the real agent.
const KEEPER_MS: u64 = 3_000;
/// The same for other hosts.
const OTHER_MS: u64 = 60_000;
const CUT: &str = "the pool does not respond";

/// What is on a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Data {
    /// The epoch that the site had when the guest last wrote.
    pub(super) epoch: u64,
    /// When that was, by the clock of the pool.
    pub(super) written: u64,
    /// The other site had taken the VM by then.
    pub(super) is_outdated: bool,
}

/// The way from a site to the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    Up,
    /// Requests fail, but the hosts' checks of the pool have not noticed yet.
    Failing,
    Down,
}

#[derive(Default)]
pub(super) struct Contents {
    prepared_by: Option<HostId>,
    pub(super) records: BTreeMap<ClusterId, Shared<SiteRecord>>,
    backups: BTreeMap<BackupId, Shared<Backup>>,
    /// Also of deleted backups, as if there were holds on all.
    pub(super) data: BTreeMap<BackupId, Data>,
    /// Changes with the list of backups.
    version: u64,
}

impl Contents {
    fn list(&self, order: &CheckOrder) -> CheckedBackups {
        let new = self.backups.iter().filter(|(uid, _)| !order.known.contains(uid));
        let backups = new.map(|(uid, backup)| CheckedBackup {
            uid: *uid,
            backup: Some(backup.clone()),
            damage: String::new(),
        });
        let gone = order.known.iter().filter(|uid| !self.backups.contains_key(uid)).copied().collect();
        CheckedBackups {
            after: order.after,
            backups: backups.collect(),
            is_last: true,
            damage_met: None,
            gone,
        }
    }

    fn store(&mut self, backup: &Shared<Backup>, data: Data) -> BackupFigures {
        let mut stored = Backup::clone(backup);
        let disks = backup.status.vm_spec.iter().flat_map(|spec| &spec.disks);
        stored.status.disks = disks.map(|disk| (disk.name.clone(), 1 << 20)).collect();
        let figures = BackupFigures { disks: stored.status.disks.clone(), ..BackupFigures::default() };
        self.data.insert(backup.metadata.uid, data);
        self.backups.insert(backup.metadata.uid, stored.into());
        self.version += 1;
        figures
    }
}

impl Pair {
    /// One tick of the work that the agents of a site do in the pool.
    pub(super) fn use_pool(&mut self, at: usize) {
        for index in 0..self.sites[at].world.hosts.len() {
            let Some(set) = self.sites[at].world.hosts[index].set.as_ref() else { continue };
            let (acts, order) = (set.acts.clone(), set.pools.get(&pool_name()).cloned());
            if let Some(order) = order {
                self.check_pool(at, index, &order);
                self.exchange_records(at, index, &order);
            }
            acts.iter().for_each(|order| self.carry_out(at, index, order));
            self.fill_disks(at, index);
            let world = &mut self.sites[at].world;
            let (host, capabilities) = (world.hosts[index].id, &world.hosts[index].capabilities);
            let is_news = *world.state.host(host).unwrap().status.capabilities != *capabilities;
            if let Some(session) = world.hosts[index].session.filter(|_| is_news) {
                let capabilities = capabilities.clone();
                world.commit(&Command::SetCapabilities { host, session, capabilities });
                world.quiet = 0;
            }
        }
    }

    fn check_pool(&mut self, at: usize, index: usize, order: &PoolOrder) {
        let (site, pool) = (&mut self.sites[at], &mut self.pool);
        let host = &mut site.world.hosts[index];
        let seen = host.capabilities.pools.entry(pool_name()).or_insert_with(|| HostPool::new(POOL));
        match site.link {
            Link::Failing => {}
            Link::Down => CUT.clone_into(&mut seen.problem),
            Link::Up => {
                pool.prepared_by = pool.prepared_by.or(order.prepare.then_some(host.id));
                let discarded = &site.world.state.pool(POOL).unwrap().status.discard;
                let before = pool.backups.len();
                pool.backups.retain(|uid, _| !discarded.contains(&uid.0));
                pool.version += u64::from(pool.backups.len() < before);
                *seen = HostPool {
                    prepared_by: pool.prepared_by,
                    total_mib: 1 << 20,
                    free_mib: 1 << 20,
                    discarded: discarded.iter().copied().collect(),
                    backups_version: if order.watch_backups {
                        format!("{:x}", pool.version)
                    } else {
                        String::new()
                    },
                    ..HostPool::new(POOL)
                };
            }
        }
    }

    fn exchange_records(&mut self, at: usize, index: usize, order: &PoolOrder) {
        let (site, own) = (&mut self.sites[at], order.site.as_ref().and_then(|site| site.record.as_ref()));
        let seen = site.world.hosts[index].capabilities.sites.entry(pool_name()).or_default();
        let is_current =
            seen.sequences.is_some() && own.map_or(seen.records.is_empty(), |own| seen.records.contains(own));
        let interval = if own.is_some() { KEEPER_MS } else { OTHER_MS };
        if self.now % interval >= TICK_MS && (is_current || !self.rng.chance(25)) {
            return;
        }
        // A request whose response is lost may have had its effect.
        let is_written = site.link == Link::Up || site.link == Link::Failing && self.rng.chance(5);
        if let Some(own) = own.filter(|_| is_written)
            && self.pool.records.get(&own.cluster).is_none_or(|stored| own.supersedes(stored))
        {
            self.pool.records.insert(own.cluster, own.clone());
        }
        if site.link != Link::Up {
            return CUT.clone_into(&mut seen.problem);
        }
        let is_deaf = site.is_owner && self.planted == Some(Planted::DeafOwner);
        let records = self.pool.records.values().filter(|record| !is_deaf || record.cluster == order.cluster);
        let others = records.clone().filter(|record| record.cluster != order.cluster);
        *seen = SitesSeen {
            sequences: Some(others.map(|record| (record.cluster, record.sequence)).collect()),
            records: records.filter(|_| own.is_some()).cloned().collect(),
            ahead_s: site.ahead_s.cast_signed(),
            problem: String::new(),
        };
    }

    fn carry_out(&mut self, at: usize, index: usize, order: &ActOrder) {
        let site = &mut self.sites[at];
        let host = &mut site.world.hosts[index];
        if !host.leaves_to_pool(&order.act) || host.journal.contains_key(&order.task) || !self.rng.chance(30)
        {
            return;
        }
        let snapshot = order.snapshot.as_ref().map(|snapshot| snapshot.uid);
        let (phase, backup) = match (&order.backup, snapshot) {
            (None, Some(snapshot)) if matches!(order.act, Act::Snapshot { .. }) => {
                host.kept.insert((order.vm, snapshot));
                site.snapshots.insert(snapshot, site.data.get(&order.vm).copied().unwrap_or_default());
                (TaskPhase::Succeeded, None)
            }
            _ if site.link != Link::Up => (TaskPhase::Failed, None),
            (Some(BackupOrder::Make(backup)), Some(snapshot)) => (
                TaskPhase::Succeeded,
                Some(BackupReport::Made(self.pool.store(backup, site.snapshots[&snapshot]))),
            ),
            (Some(BackupOrder::Check(check)), _) => {
                (TaskPhase::Succeeded, Some(BackupReport::Checked(self.pool.list(check))))
            }
            _ => (TaskPhase::Succeeded, None),
        };
        let message = if phase == TaskPhase::Failed { CUT.to_owned() } else { String::new() };
        let (task, size, boot_entries) = (order.task, None, BTreeMap::new());
        host.journal.insert(
            task,
            ActReport { task, phase, progress_percent: 100, message, size, backup, boot_entries },
        );
    }

    fn fill_disks(&mut self, at: usize, index: usize) {
        let site = &mut self.sites[at];
        let host = &mut site.world.hosts[index];
        for one in host.set.iter().flat_map(|set| &set.assignments).filter(|one| !one.fills.is_empty()) {
            let goes_on = site.link == Link::Up && host.processes.contains_key(&one.vm) && self.rng.chance(5);
            if let Some(record) = host.disk.get_mut(&one.vm).filter(|_| goes_on) {
                record.fills = one.fills.keys().map(|disk| (disk.clone(), FillProgress::DONE)).collect();
            }
        }
    }
}
