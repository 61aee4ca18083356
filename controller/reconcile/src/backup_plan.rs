//! Scheduled backups in storage pools: starts those that are due, and reports those that are skipped or overdue.
//!
//! What is started follows from the state and the hour, and the uids contain nothing random: so a new leader starts nothing twice.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dunlin_model::backup::{Backup, BackupPhase, BackupSpec, BackupStatus};
use dunlin_model::backup_plan::{BackupPlan, DEFAULT_SCHEDULE, ScheduleStatus};
use dunlin_model::capabilities::HostPool;
use dunlin_model::pool::Pool;
use dunlin_model::selector::LabelSelector;
use dunlin_model::vm::{Disk, DiskSource, Vm, VmPhase};
use dunlin_model::{
    BackupId, Generation, Incarnation, Kind, Labels, Level, Metadata, Name, PoolId, Revision, Timestamp, VmId,
};
use dunlin_state::answers::ANSWER_LIFETIME_MS;
use dunlin_state::command::ObjectWrite;
use dunlin_state::{Command, Lookup, Stamp, State, Write, apply};
use uuid::Uuid;

use super::backup_upkeep::{self, RETRY_MS, TRIES_MAX};
use super::drain::uid_of;

/// Interval of the search for due backups, ms: nobody needs a backup to the second.
const LOOK_EVERY_MS: u64 = 10_000;
/// The same for each VM, if that is longer: the search reads them all.
const LOOK_MS_PER_VM: u64 = 2;
/// Number of running backups on one host: as many as it makes at the same time. The snapshot of one that has to wait keeps growing.
const PER_HOST_MAX: usize = 2;
/// Number of backups started in one step: a quarter of the proposals that a leader has under way.
const BEGUN_MAX: usize = 128;
/// Number of overdue VMs that a pool lists: they are one write.
const OVERDUE_MAX: usize = 1_000;
/// Number of missed turns after which a backup counts as overdue: one may fail, and be made with the next.
const OVERDUE_TURNS: u64 = 2;
/// Number of skipped VMs that a schedule lists: those of all schedules of a pool are one write.
const SKIPPED_MAX: usize = 500;

/// Pool, schedule and VM of a backup that is due.
type Due = (PoolId, Option<Name>, VmId);

/// Backups that are due, by the host whose other backups they wait for. Without it they would wait for the next search.
#[derive(Debug, Default)]
pub(super) struct Queue(BTreeMap<Option<Name>, VecDeque<Due>>);

impl Queue {
    /// Starts backups on the hosts that have finished others.
    pub(super) fn step(&mut self, state: &State, now: Timestamp, commands: &mut Vec<Command>) {
        if self.0.is_empty() {
            return;
        }
        let mut look = Look::new(state, now);
        self.0.retain(|host, waiting| {
            while !look.must_wait(host.as_ref())
                && let Some((pool, schedule, vm)) = waiting.pop_front()
            {
                look.resume(pool, schedule.as_ref(), vm);
            }
            !waiting.is_empty()
        });
        for (host, waiting) in look.queue.0 {
            self.0.entry(host).or_default().extend(waiting);
        }
        commands.extend(look.begun.into_values());
    }
}

/// The backups that are being made, and those that are being started.
struct Look<'a> {
    state: &'a State,
    now: Timestamp,
    /// The backups that have to wait.
    queue: Queue,
    /// Number of running backups by host.
    busy: BTreeMap<Name, usize>,
    /// VMs that are being backed up, to any pool.
    under_way: BTreeSet<VmId>,
    /// The commands that start backups, by VM.
    begun: BTreeMap<VmId, Command>,
    /// Pools that have no room for a backup, with the time since which that is due.
    full: BTreeMap<&'a Name, Timestamp>,
}

/// A schedule of a pool at this moment.
struct Schedule<'a> {
    pool: &'a Pool,
    plan: &'a BackupPlan,
    /// Its name, as backups have it. None: it is the one in `spec.backups`.
    name: Option<Name>,
    stored: Option<&'a ScheduleStatus>,
    /// Since when it is followed.
    since: Timestamp,
    /// When backups were last due, and the time before that.
    due: Timestamp,
    due_before: Timestamp,
    utc_offset_min: i64,
    /// The age of a VM's last backup from which on it is overdue, ms.
    overdue_ms: u64,
}

/// How the backup of a VM stands in the present turn of a schedule.
enum Standing {
    /// It is made, is being made, or is not due.
    Served,
    /// It waits for other backups, or for the first start of the VM.
    Waits,
    /// It cannot be made now, for this reason.
    Skipped(String),
}

/// Time from one search to the next, ms.
pub(super) fn interval_ms(state: &State) -> u64 {
    LOOK_EVERY_MS.max(LOOK_MS_PER_VM * state.count(Kind::Vm) as u64)
}

/// Searches all schedules. Returns the backups that could not be started yet.
pub(super) fn step(state: &State, now: Timestamp, commands: &mut Vec<Command>) -> Queue {
    let is_planned = |pool: &&Pool| {
        pool.spec.plans().next().is_some() || pool.status.planned.is_some() || !pool.status.overdue.is_empty()
    };
    let pools: Vec<&Pool> = state.pools().filter(is_planned).collect();
    if pools.is_empty() {
        return Queue::default();
    }
    let mut look = Look::new(state, now);
    for pool in pools {
        let (mut overdue, mut schedules) = (BTreeMap::new(), BTreeMap::new());
        for (name, plan) in pool.spec.plans() {
            let schedule = Schedule::of(pool, &name, plan, now);
            let status = look.follow(&schedule, &mut overdue);
            if status != schedule.stored.cloned().unwrap_or_default() {
                schedules.insert(name, status);
            }
        }
        let is_followed = pool.spec.backups.is_some() == pool.status.planned.is_some();
        // Only the VMs are compared, because the reasons change each time.
        if !is_followed || overdue.keys().ne(pool.status.overdue.keys()) {
            commands.push(Command::BackupsOverdue { pool: pool.metadata.uid, overdue });
        }
        if !schedules.is_empty() && state.level() >= Level::BACKUP_SCHEDULES {
            commands.push(Command::SchedulesFollowed { pool: pool.metadata.uid, schedules });
        }
        let due = look.full.get(&pool.metadata.name);
        commands.extend(due.and_then(|due| backup_upkeep::reclaim(state, now, pool, *due)));
    }
    commands.extend(look.begun.into_values());
    look.queue
}

impl<'a> Schedule<'a> {
    fn of(pool: &'a Pool, name: &Name, plan: &'a BackupPlan, now: Timestamp) -> Self {
        let (timetable, stored) = (plan.timetable(), pool.status.schedules.get(name));
        let name = (name.as_str() != DEFAULT_SCHEDULE).then(|| name.clone());
        let since = if name.is_some() { stored.and_then(|stored| stored.since) } else { pool.status.planned };
        let due = timetable.due_since(now);
        Self {
            pool,
            plan,
            name,
            stored,
            since: since.unwrap_or(now),
            due,
            due_before: timetable.due_since(Timestamp(due.0.saturating_sub(1))),
            utc_offset_min: timetable.utc_offset_min(now),
            overdue_ms: OVERDUE_TURNS * timetable.longest_gap_ms(),
        }
    }

    /// Of sites that share a pool, only the one that has a VM backs it up there.
    fn covers(&self, state: &State, vm: &Vm) -> bool {
        let sites = state.sites_in(self.pool.metadata.uid);
        has_data(state, vm)
            && sites.map_or(!self.pool.spec.follow, |sites| sites.has(self.pool, vm.metadata.uid))
    }

    fn has_made(&self, backup: &Backup) -> bool {
        backup.spec.expires && backup.spec.schedule == self.name
    }

    /// The backups of a VM in the pool, back to the last good one of this schedule. Older ones decide nothing.
    fn recent_backups(&self, state: &'a State, vm: &Vm) -> Vec<&'a Backup> {
        let mut recent = Vec::new();
        for backup in
            state.backups_of(vm.metadata.uid).filter(|backup| backup.spec.pool == self.pool.metadata.name)
        {
            recent.push(backup);
            // One that was found in the pool is older than its object.
            let is_made_here =
                backup.spec.copy_of.is_some() || backup.status.taken >= Some(backup.metadata.created);
            if is_made_here && self.has_made(backup) && backup.status.phase == BackupPhase::Ready {
                break;
            }
        }
        recent
    }

    /// The backup of a VM to copy, if this schedule copies. It waits for one that is newer than its last.
    fn original(&self, state: &State, vm: &Vm) -> Result<Option<Name>, Standing> {
        let Some(from) = &self.plan.copy_from else { return Ok(None) };
        let none = || Standing::Skipped(format!("storage pool {from} has no backup of it"));
        let newest = state.newest_backup(vm.metadata.uid, from).ok_or_else(none)?;
        let is_as_new = |own: &Backup| {
            self.has_made(own)
                && own.status.phase == BackupPhase::Ready
                && own.status.taken >= newest.status.taken
        };
        match self.recent_backups(state, vm).into_iter().any(is_as_new) {
            true => Err(Standing::Waits),
            false => Ok(Some(newest.metadata.name.clone())),
        }
    }

    /// The backup of a VM that is due.
    fn backup(&self, vm: &Vm, uid: Uuid, copy_of: Option<Name>) -> Backup {
        let metadata = Metadata {
            name: named(vm, self.due, uid),
            uid: BackupId(Uuid::nil()),
            labels: Labels::new(),
            generation: Generation(0),
            revision: Revision(0),
            created: Timestamp(0),
        };
        let spec = BackupSpec {
            expires: true,
            bandwidth_mib_s: self.plan.bandwidth_mib_s,
            schedule: self.name.clone(),
            utc_offset_min: self.utc_offset_min,
            copy_of,
            ..BackupSpec::new(vm.metadata.name.clone(), self.pool.metadata.name.clone())
        };
        Backup { metadata, spec, status: BackupStatus::default() }
    }
}

impl<'a> Look<'a> {
    fn new(state: &'a State, now: Timestamp) -> Self {
        let (mut busy, mut under_way) = (BTreeMap::<Name, usize>::new(), BTreeSet::new());
        for backup in state.lookup::<Backup>(Lookup::Phase(BackupPhase::Creating as usize)) {
            if let Some(host) = &backup.status.host_name {
                *busy.entry(host.clone()).or_default() += 1;
                under_way.extend(backup.status.vm);
            }
        }
        Self {
            state,
            now,
            queue: Queue::default(),
            busy,
            under_way,
            begun: BTreeMap::new(),
            full: BTreeMap::new(),
        }
    }

    /// Starts the backups of a schedule that are due, and returns its status. Adds the VMs whose backups are overdue, and why.
    fn follow(&mut self, schedule: &Schedule<'a>, overdue: &mut BTreeMap<Name, String>) -> ScheduleStatus {
        let (state, mut status) = (self.state, schedule.stored.cloned().unwrap_or_default());
        let Ok(selector) = LabelSelector::parse(&schedule.plan.vms) else { return status };
        status.selects_nothing = !schedule.pool.spec.follow && state.selects_no_vm(schedule.plan);
        let mut before = std::mem::take(&mut status.skipped);
        for vm in state.vms().filter(|vm| selector.matches(&vm.metadata.labels) && schedule.covers(state, vm))
        {
            let (name, made) = (&vm.metadata.name, schedule.recent_backups(state, vm));
            let skipped = match self.look_at(schedule, vm, &made) {
                Standing::Served => None,
                Standing::Waits => before.remove(name).or_else(|| missed_turn(schedule, &made)),
                Standing::Skipped(why) => Some(why),
            };
            let good = made.iter().filter(|backup| backup.status.phase == BackupPhase::Ready);
            let taken = good.filter_map(|backup| backup.status.taken);
            let since = taken.fold(schedule.since.max(vm.metadata.created), Timestamp::max);
            if self.now.millis_since(since) > schedule.overdue_ms && overdue.len() < OVERDUE_MAX {
                overdue.insert(name.clone(), skipped.clone().unwrap_or_else(|| "none was made".to_owned()));
            }
            if let Some(why) = skipped.filter(|_| status.skipped.len() < SKIPPED_MAX) {
                status.skipped.insert(name.clone(), why);
            }
        }
        status
    }

    /// Starts the backup of a VM if it is due. `made`: its recent backups in the pool.
    fn look_at(&mut self, schedule: &Schedule<'a>, vm: &Vm, made: &[&Backup]) -> Standing {
        let is_good =
            |backup: &&Backup| matches!(backup.status.phase, BackupPhase::Ready | BackupPhase::Creating);
        let of_turn = |backup: &&Backup| schedule.has_made(backup) && backup.metadata.created >= schedule.due;
        let tried: Vec<&Backup> = made.iter().copied().filter(of_turn).collect();
        // A named schedule that is added in the middle of a turn waits for its time, except for VMs that have no backup at all.
        let is_early = schedule.name.is_some() && schedule.due < schedule.since && made.iter().any(is_good);
        if is_early || tried.iter().any(is_good) {
            return Standing::Served;
        }
        if let Some(other) = made.iter().find(|backup| backup.status.phase == BackupPhase::Creating) {
            return match schedule.has_made(other) {
                true => {
                    Standing::Skipped(format!("the one before, {}, is still being made", other.metadata.name))
                }
                false => Standing::Waits,
            };
        }
        if let Some(last) = tried.iter().max_by_key(|backup| backup.metadata.created)
            && (tried.len() >= TRIES_MAX || self.now.millis_since(last.metadata.created) < RETRY_MS)
        {
            let BackupStatus { phase, message, .. } = &last.status;
            return Standing::Skipped(format!("backup {} is {phase}: {message}", last.metadata.name));
        }
        let is_first_start = vm.status.phase == VmPhase::Starting && made.is_empty();
        match self.begin(schedule, vm, tried.len()) {
            Standing::Skipped(_) if is_first_start || self.under_way.contains(&vm.metadata.uid) => {
                Standing::Waits
            }
            standing => standing,
        }
    }

    /// Starts a backup, unless it has to wait or would be refused.
    fn begin(&mut self, schedule: &Schedule<'a>, vm: &Vm, tries: usize) -> Standing {
        if self.begun.contains_key(&vm.metadata.uid) {
            return Standing::Waits;
        }
        let original = match schedule.original(self.state, vm) {
            Ok(original) => original,
            Err(standing) => return standing,
        };
        if self.must_wait(vm.status.host_name.as_ref()) {
            return self.enqueue(vm.status.host_name.clone(), schedule, vm);
        }
        let (pool, uid) = (schedule.pool, self.uid(schedule, vm, tries));
        let write = Write::Object(ObjectWrite::Create {
            uid,
            object: Box::new(schedule.backup(vm, uid, original).into()),
        });
        let key = format!("backup-{uid}");
        let command = Command::Write { key: key.clone(), write };
        // This avoids proposing every few seconds what would be refused.
        let mut then = self.state.for_dry_run();
        if let Err(refused) = apply(&mut then, &Stamp { index: 0, time: self.now }, &command) {
            return Standing::Skipped(refused.message);
        }
        // If the write has an answer, the backup was made before, and somebody has deleted it.
        let Some(begun) = then.backup(BackupId(uid)).filter(|_| self.state.answer(&key).is_none()) else {
            return Standing::Served;
        };
        if let Some(host) = begun.status.host_name.clone() {
            if self.must_wait(Some(&host)) {
                return self.enqueue(Some(host), schedule, vm);
            }
            let pools = self.state.host_named(&host).map(|host| &host.status.capabilities.pools);
            let seen = |pool: &Name| pools?.get(pool);
            // Each failure would use up one of the tries of this turn.
            let is_read = |disk: &&Disk| !disk.read_only && schedule.plan.copy_from.is_none();
            let mut read = vm.spec.disks.iter().filter(is_read).filter_map(|disk| disk.pool.as_ref());
            if let Some(lost) = read.find(|pool| seen(pool).is_some_and(|seen| !seen.problem.is_empty())) {
                return Standing::Skipped(format!(
                    "host {host} cannot use storage pool {lost}, which has its disks"
                ));
            }
            if seen(&pool.metadata.name).is_some_and(HostPool::is_full) {
                self.full.insert(&pool.metadata.name, schedule.due);
                return Standing::Skipped(format!("storage pool {} is full", pool.metadata.name));
            }
            *self.busy.entry(host).or_default() += 1;
        }
        self.begun.insert(vm.metadata.uid, command);
        Standing::Served
    }

    /// Uid of the backup that is due. It differs from that of a deleted one, and from that of one which only the pool knows since the
    /// cluster was restored: hosts may still work on those. Within the hour a repeated write is recognised by its key.
    fn uid(&self, schedule: &Schedule<'_>, vm: &Vm, tries: usize) -> Uuid {
        let hour = self.now.0 / ANSWER_LIFETIME_MS;
        uid_of(&[
            schedule.pool.metadata.uid.0.as_bytes(),
            vm.metadata.uid.0.as_bytes(),
            &schedule.due.0.to_be_bytes(),
            &(tries as u64).to_be_bytes(),
            &hour.to_be_bytes(),
            &self.state.restored_at().0.to_be_bytes(),
            schedule.name.as_ref().map_or("", Name::as_str).as_bytes(),
        ])
    }

    /// Has this step, or this host, no room for another backup?
    fn must_wait(&self, host: Option<&Name>) -> bool {
        let running = host.and_then(|host| self.busy.get(host));
        self.begun.len() >= BEGUN_MAX || running.is_some_and(|backups| *backups >= PER_HOST_MAX)
    }

    fn enqueue(&mut self, host: Option<Name>, schedule: &Schedule<'_>, vm: &Vm) -> Standing {
        let entry = (schedule.pool.metadata.uid, schedule.name.clone(), vm.metadata.uid);
        self.queue.0.entry(host).or_default().push_back(entry);
        Standing::Waits
    }

    /// Starts a backup from the queue, if it is still due. The next search reports one that is skipped.
    fn resume(&mut self, pool: PoolId, schedule: Option<&Name>, vm: VmId) {
        let Some((pool, vm)) = self.state.pool(pool).zip(self.state.vm(vm)) else { return };
        let wanted = schedule.map_or(DEFAULT_SCHEDULE, Name::as_str);
        let Some((name, plan)) = pool.spec.plans().find(|(name, _)| name.as_str() == wanted) else { return };
        if Schedule::of(pool, &name, plan, self.now).covers(self.state, vm)
            && LabelSelector::parse(&plan.vms).is_ok_and(|selector| selector.matches(&vm.metadata.labels))
        {
            let schedule = Schedule::of(pool, &name, plan, self.now);
            self.look_at(&schedule, vm, &schedule.recent_backups(self.state, vm));
        }
    }
}

/// Why a VM that only waits for other backups counts as skipped all the same: a whole turn has passed without one.
fn missed_turn(schedule: &Schedule<'_>, made: &[&Backup]) -> Option<String> {
    let own = made.iter().filter(|backup| schedule.has_made(backup));
    let last = own.map(|backup| backup.metadata.created).max()?;
    let missed = schedule.due_before;
    (last < missed).then(|| format!("it got none for {missed}, and waits for other backups"))
}

/// Has the VM data that could be lost? Whether they can be backed up shows when that is tried.
pub(super) fn has_data(state: &State, vm: &Vm) -> bool {
    let has_run = vm.status.incarnation > Incarnation::default() || !vm.status.is_new();
    let is_given =
        |disk: &Disk| matches!(disk.source, DiskSource::Volume(_) | DiskSource::Path(_) | DiskSource::Url(_));
    vm.status.phase != VmPhase::Deleting
        && state.selftest_of(vm).is_none()
        && !state.is_drill_copy(vm)
        && vm.spec.disks.iter().any(|disk| !disk.read_only && (has_run || is_given(disk)))
}

/// Name of a backup: that of the VM, when the backup was due (UTC), and the end of its uid, as in `web-20260302-0130-1a2b3c4d`.
fn named(vm: &Vm, due: Timestamp, uid: Uuid) -> Name {
    let digits: String = due.to_string().chars().filter(char::is_ascii_digit).take(12).collect();
    let (date, time) = digits.split_at_checked(8).unwrap_or((&digits, ""));
    let tail = format!("{date}-{time}-{:08x}", uid.as_fields().0);
    Name::with_tail(vm.metadata.name.as_str(), &tail).expect("digits and dashes can end a name")
}
