//! The workflow of a failover, with the steps and time limits of that in `dunlin-service`, which this crate cannot call.
//!
//! It makes one write in a tick, so that anything can break between two.

use std::collections::BTreeMap;

use dunlin_model::backup::{Backup, BackupPhase};
use dunlin_model::recovery_plan::SiteAction;
use dunlin_model::site_record::Handover;
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::fill::Fill;
use dunlin_model::vm::{BackupDisk, Disk, DiskSource, Power, VmPhase, VmSpec};
use dunlin_model::{BackupId, Labels, TaskId, Timestamp, VmId};
use dunlin_state::command::SiteChange;
use dunlin_state::{Command, Write};

use super::{POOL, Pair, Planted, Site, vms};

/// How long the record may take to get into the pool and back, ms.
const RECORD_LIMIT_MS: u64 = 30_000;
/// How long the other site may be silent, ms.
const SILENCE_LIMIT_MS: u64 = 120_000;

/// What a leader remembers of one failover.
pub(super) struct Failover {
    task: TaskId,
    is_forced: bool,
    /// The sequence number of the record that has to be read back first. None: the VMs are requested.
    awaited: Option<u64>,
    /// The VMs that are neither taken nor given up, each with the backup from which it was restored.
    waiting: BTreeMap<VmId, Option<BackupId>>,
    last_news: u64,
}

enum Standing {
    Silent,
    Busy,
    Ready(Box<Backup>),
    Over(&'static str),
}

impl Site {
    fn change(&mut self, change: SiteChange) -> bool {
        self.world.commit(&Command::Site(change))
    }

    fn is_here(&self, vm: VmId) -> bool {
        self.sites().has(self.pool(), vm) && self.world.state.vm(vm).is_some()
    }

    fn request(&mut self, failover: &mut Failover) {
        let (state, task, is_forced) = (&self.world.state, failover.task, failover.is_forced);
        let Act::Site(request) = &state.task(task).unwrap().spec.act else { unreachable!() };
        let is_wanted = |vm: &VmId| {
            let Some((backup, _)) = state.recovery_point(self.pool(), *vm, None) else { return false };
            let is_off =
                state.vm(*vm).is_none_or(|vm| matches!(vm.status.phase, VmPhase::Stopped | VmPhase::Failed));
            let is_taken = self.sites().own.claims.get(vm).is_some_and(|claim| claim.taken_by == Some(task));
            (request.vms.is_empty() || request.vms.contains(&backup.spec.vm_name))
                && is_off
                && !is_taken
                && !self.is_here(*vm)
        };
        failover.waiting = vms().filter(is_wanted).map(|vm| (vm, None)).collect();
        (failover.awaited, failover.last_news) = (None, self.world.now);
        self.change(SiteChange::Request {
            pool: POOL,
            task,
            vms: failover.waiting.keys().copied().collect(),
            is_forced,
        });
    }

    fn standing(&self, vm: VmId) -> Standing {
        let (state, sites) = (&self.world.state, self.sites());
        let epoch = sites.own.claims.get(&vm).map(|claim| claim.requested);
        let mut responses = sites.others.values().filter_map(|site| site.claims.get(&vm)?.response.as_ref());
        let backup = match (sites.may_take(vm, Timestamp(self.world.now)), sites.response(vm)) {
            _ if self.is_here(vm) => return Standing::Over("it has stayed"),
            (Err(_), Some((Handover::Refused(_), _))) => return Standing::Over("handover refused"),
            (Err(_), _) => return Standing::Over("requested by both"),
            (Ok(false), _) if responses.any(|response| Some(response.epoch) == epoch) => {
                return Standing::Busy;
            }
            (Ok(false), _) => None,
            (Ok(true), Some((Handover::BackedUp(last), _))) => {
                state.backup(*last).filter(|backup| backup.status.phase == BackupPhase::Ready)
            }
            (Ok(true), _) => state.recovery_point(self.pool(), vm, None).map(|(backup, _)| backup),
        };
        backup.map_or(Standing::Silent, |backup| Standing::Ready(Box::new(backup.clone())))
    }

    /// Gives the VM a new disk that is filled from the backup, and creates it if this site never had it.
    fn restore(&mut self, uid: VmId, backup: &Backup) -> bool {
        let (world, then) = (&mut self.world, backup.status.vm_spec.as_ref().unwrap());
        let (name, disk) = (backup.metadata.name.clone(), then.disks[0].name.clone());
        let from = BackupDisk { name, disk, uid: Some(backup.metadata.uid) };
        let new =
            Disk::new(format!("vda-{:06x}", world.index).parse().unwrap(), DiskSource::Backup(from.clone()));
        let fills = [(new.name.clone(), Fill { hold: Some(world.rng.uuid()), ..Fill::new(from) })].into();
        let spec = VmSpec {
            disks: vec![Disk { size_mib: Some(1), ..new }],
            power: Power::Stopped,
            ..VmSpec::clone(then)
        };
        let labels = Labels::new();
        let write = Box::new(match world.state.vm(uid) {
            Some(vm) if !matches!(vm.status.phase, VmPhase::Stopped | VmPhase::Failed) => return false,
            Some(vm) => Write::UpdateVm { uid, revision: vm.metadata.revision, labels, spec },
            None => Write::CreateVm { uid, own_uid: false, name: backup.spec.vm_name.clone(), labels, spec },
        });
        let write = Write::RestoreVm { backup: backup.metadata.uid, notes: Vec::new(), fills, write };
        let key = world.rng.uuid().to_string();
        world.commit(&Command::Write { key, write })
    }
}

impl Pair {
    pub(super) fn run_failovers(&mut self, at: usize) {
        let tasks = self.sites[at].world.state.active_tasks().filter_map(|task| match &task.spec.act {
            Act::Site(request) => {
                Some((task.metadata.uid, request.action == SiteAction::Forced, task.status.cancel))
            }
            _ => None,
        });
        for (task, is_forced, is_cancelled) in Vec::from_iter(tasks) {
            let site = &mut self.sites[at];
            let mut failover = site.failovers.remove(&task).unwrap_or_else(|| {
                site.world.commit(&Command::Site(SiteChange::Rewrite { pool: POOL }));
                let awaited = site.world.state.sites_in(POOL).map(|sites| sites.own.sequence);
                Failover { task, is_forced, awaited, waiting: BTreeMap::new(), last_news: site.world.now }
            });
            let end = if is_cancelled { Some(TaskPhase::Cancelled) } else { self.go_on(at, &mut failover) };
            let site = &mut self.sites[at];
            site.world.quiet = 0;
            if let Some(phase) = end {
                site.world.commit(&Command::Progress {
                    task,
                    phase,
                    progress_percent: 100,
                    message: String::new(),
                    drain: None,
                });
            } else {
                site.failovers.insert(task, failover);
            }
        }
    }

    /// Takes the next step. Returns how the task has ended, if it has.
    fn go_on(&mut self, at: usize, failover: &mut Failover) -> Option<TaskPhase> {
        let site = &mut self.sites[at];
        let silent_ms = site.world.now - failover.last_news;
        if let Some(awaited) = failover.awaited {
            if site.sites().stored >= awaited {
                site.request(failover);
                return None;
            }
            return (silent_ms > RECORD_LIMIT_MS).then_some(TaskPhase::Failed);
        }
        let Some(vm) = self.rng.pick(&Vec::from_iter(failover.waiting.keys().copied())) else {
            return Some(TaskPhase::Succeeded);
        };
        let result = match site.standing(vm) {
            Standing::Silent if silent_ms > SILENCE_LIMIT_MS => Err("no response"),
            Standing::Silent => Ok(()),
            Standing::Busy => {
                failover.last_news = site.world.now;
                Ok(())
            }
            Standing::Over(why) => Err(why),
            Standing::Ready(backup) => self.take(at, failover, vm, *backup),
        };
        if let Err(why) = result {
            failover.waiting.remove(&vm);
            self.sites[at].change(SiteChange::Withdraw { pool: POOL, vm });
            self.note(at, why, vm);
        }
        None
    }

    /// Restores the VM, or takes and starts it if that is done.
    fn take(
        &mut self,
        at: usize,
        failover: &mut Failover,
        vm: VmId,
        mut backup: Backup,
    ) -> Result<(), &'static str> {
        let site = &mut self.sites[at];
        let Some(from) = failover.waiting[&vm] else {
            if self.planted == Some(Planted::OldBackup) && !failover.is_forced {
                let ready =
                    site.world.state.backups_of(vm).filter(|one| one.status.phase == BackupPhase::Ready);
                backup = ready.min_by_key(|one| one.metadata.created).unwrap().clone();
            }
            if !site.restore(vm, &backup) {
                return Err("restore refused");
            }
            site.data.insert(vm, self.pool.data[&backup.metadata.uid]);
            site.restored.insert(vm);
            failover.waiting.insert(vm, Some(backup.metadata.uid));
            self.judge_restore(at, vm, failover.is_forced);
            return Ok(());
        };
        let response = site.sites().response(vm);
        let is_confirmed = matches!(response, Some((Handover::BackedUp(_) | Handover::Stopped, _)));
        let was_on = response.map_or(dunlin_model::recovery_plan::was_on(&backup), |(_, was_on)| was_on);
        if !site.change(SiteChange::Take { pool: POOL, vm }) {
            return Err("requested by both");
        }
        failover.waiting.remove(&vm);
        site.claimed_at_return.remove(&vm);
        if was_on {
            site.world.write(Write::SetPower { uid: vm, power: Power::Running });
        }
        site.unconfirmed.remove(&vm);
        if failover.is_forced && !is_confirmed {
            site.unconfirmed.insert(vm);
            self.note(at, "taken without a response", vm);
        }
        let cases = [["planned failback", "forced failback"], ["planned failover", "forced failover"]];
        self.note(at, cases[at][usize::from(failover.is_forced)], format!("{vm} from {from}"));
        Ok(())
    }
}
