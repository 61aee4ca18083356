//! What a played host reports. Its guests and tasks pass through the stages of real ones, one stage with each step.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context as _;
use dunlin_model::backup::{BackupFigures, BackupOrder, BackupReport};
use dunlin_model::capabilities::{HostCapabilities, HostPool};
use dunlin_model::desired::{ActOrder, Assignment, DesiredSet, PoolOrder, Role, SendStep};
use dunlin_model::ha::lease::{GuardedGuest, LeaseDaemon, LeaseReport};
use dunlin_model::local_pool::is_local;
use dunlin_model::migration::{Endpoint, MigrationFigures};
use dunlin_model::observed::{
    ActReport, EndCause, ObservedVm, Process, ReceiveState, Sample, SendProgress, SendState,
};
use dunlin_model::snapshot::SnapshotSize;
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::{Name, TaskId, VmId};
use dunlin_proto::v1::from_agent::Message as Up;
use dunlin_proto::{Wire as _, assignments_digest, v1};

/// Size and free space of every shared pool, MiB.
const POOL_MIB: u64 = 1 << 24;
/// What a host reports between an assignment and its process.
const START_STAGES: [&str; 3] = ["making disks", "connecting networks", "starting the process"];
/// The first byte of an encoded change that defines a network: field 1, with a length. Players do not decode the others.
const NETWORK_ENTRY: u8 = 0x0a;
/// Passes of a migration over the memory.
const PASSES: u64 = 2;

#[derive(Debug)]
pub(super) struct PlayedHost {
    pub(super) capabilities: HostCapabilities,
    /// The last desired set. Its assignments are in the next field, by the uids of their VMs.
    set: Option<DesiredSet>,
    assignments: BTreeMap<String, Assignment>,
    vms: BTreeMap<VmId, ObservedVm>,
    acts: BTreeMap<TaskId, ActReport>,
    /// None before its first highly available guest.
    lease: Option<LeaseReport>,
    reported_generation: u64,
}

impl PlayedHost {
    pub(super) fn new(capabilities: HostCapabilities) -> Self {
        let (assignments, vms, acts) = Default::default();
        Self { capabilities, set: None, assignments, vms, acts, lease: None, reported_generation: 0 }
    }

    pub(super) fn assignments_digest(&self) -> u64 {
        assignments_digest(
            &self.assignments.values().cloned().map(Into::into).collect::<Vec<v1::Assignment>>(),
        )
    }

    /// The first messages of a session.
    pub(super) fn everything(&self) -> Vec<Up> {
        let (vms, acts) = (self.vms.values().cloned().collect(), self.acts.values().cloned().collect());
        let all = [
            Up::Report(v1::Report { complete: true, ..self.report(vms, acts) }),
            Up::Unmanaged(v1::UnmanagedVms::default()),
        ];
        all.into_iter().chain(self.lease.clone().map(|lease| Up::Lease(lease.into()))).collect()
    }

    pub(super) fn take(&mut self, mut set: v1::DesiredSet, unchanged: &[String]) -> anyhow::Result<()> {
        self.assignments = unchanged.iter().filter_map(|vm| self.assignments.remove_entry(vm)).collect();
        for one in set.assignments.drain(..) {
            self.assignments.insert(one.vm.clone(), one.try_into()?);
        }
        self.set = Some(set.try_into()?);
        Ok(())
    }

    /// Takes everything to its next stage, and returns the messages about that. None: nothing is left to do.
    pub(super) fn step(&mut self) -> Vec<Up> {
        let Some(set) = &self.set else { return Vec::new() };
        if std::mem::replace(&mut self.reported_generation, set.generation.0) != set.generation.0 {
            return vec![Up::Report(self.report(Vec::new(), Vec::new()))];
        }
        let (mut vms, mut gone) = (Vec::new(), Vec::new());
        for assignment in self.assignments.values() {
            let before = self.vms.get(&assignment.vm);
            match next_stage(assignment, before) {
                now if now.as_ref() == before => {}
                Some(now) => {
                    self.vms.insert(now.vm, now.clone());
                    vms.push(now);
                }
                None => gone.extend(self.vms.remove(&assignment.vm).map(|vm| vm.vm.to_string())),
            }
        }
        self.acts.retain(|task, _| set.acts.iter().any(|order| order.task == *task));
        let acts: Vec<_> =
            set.acts.iter().filter_map(|order| next_report(order, self.acts.get(&order.task))).collect();
        self.acts.extend(acts.iter().map(|act| (act.task, act.clone())));
        let has_news = !(vms.is_empty() && gone.is_empty() && acts.is_empty());
        let report = has_news.then(|| Up::Report(v1::Report { gone, ..self.report(vms, acts) }));
        report.into_iter().chain(self.guard()).collect()
    }

    fn report(&self, vms: Vec<ObservedVm>, acts: Vec<ActReport>) -> v1::Report {
        let generation = self.reported_generation;
        v1::Report { complete: false, vms: vms.to_wire(), gone: Vec::new(), acts: acts.to_wire(), generation }
    }

    /// The report of the lease daemon, if it has changed.
    fn guard(&mut self) -> Option<Up> {
        let (set, epoch) = (self.set.as_ref()?, self.set.as_ref()?.lease?.epoch);
        let guarded = |one: &Assignment| {
            let lives = |vm: &&ObservedVm| {
                matches!(vm.process, Process::Running | Process::Incoming | Process::Outgoing)
            };
            let incarnation = self.vms.get(&one.vm).filter(lives)?.incarnation;
            Some(GuardedGuest { vm: one.vm, incarnation, lease: one.ha.lease.clone()? })
        };
        let guests: Vec<_> = self.assignments.values().filter_map(guarded).collect();
        let generation = if guests.is_empty() { Default::default() } else { set.generation };
        let now = LeaseReport {
            daemon: Some(LeaseDaemon::default()),
            epoch,
            generation,
            guests,
            ..Default::default()
        };
        let is_news = self.lease.as_ref().map_or(self.epoch().is_some(), |before| *before != now);
        is_news.then(|| Up::Lease(self.lease.insert(now).clone().into()))
    }

    /// The epoch to renew. None while no VM needs a lease.
    pub(super) fn epoch(&self) -> Option<u64> {
        let is_needed = self.assignments.values().any(|one| one.ha.lease.is_some());
        Some(self.set.as_ref()?.lease.filter(|_| is_needed)?.epoch)
    }

    pub(super) fn samples(&self, at_ms: u64) -> Option<Up> {
        let sample = |vm: &VmId| Sample {
            vm: *vm,
            cpu_ms: at_ms / 100,
            wait_ms: 0,
            rss_mib: 64,
            dirty_mib_s: None,
            stalls: Default::default(),
        };
        let running = self.vms.iter().filter(|(_, vm)| vm.process == Process::Running);
        let samples: Vec<_> = running.map(|(vm, _)| sample(vm).into()).collect();
        (!samples.is_empty()).then(|| Up::Samples(v1::Samples { samples, at_ms, ..Default::default() }))
    }

    /// Takes in the definitions of networks. Returns the capabilities if that has changed them.
    pub(super) fn take_networks(&mut self, update: v1::NetworkUpdate) -> anyhow::Result<Option<Up>> {
        let mut networks =
            if update.complete { BTreeMap::new() } else { self.capabilities.managed_networks.clone() };
        for change in update.changes.into_iter().filter(|change| change.first() == Some(&NETWORK_ENTRY)) {
            let change = <v1::NetworkChange as prost::Message>::decode(change)?;
            let Some(v1::network_change::Choice::Network(entry)) = change.choice else { continue };
            let name: Name = entry.name.parse().ok().context("the name of a network")?;
            networks.remove(&name);
            networks.extend(entry.value.map(|_| (name, Default::default())));
        }
        let has_changed = std::mem::replace(&mut self.capabilities.managed_networks, networks)
            != self.capabilities.managed_networks;
        Ok(has_changed.then(|| Up::Capabilities(self.capabilities.clone().into())))
    }

    /// Checks the shared pools. Returns the capabilities if that has changed them.
    pub(super) fn probe_pools(&mut self) -> Option<Up> {
        let shared = self.set.as_ref()?.pools.iter().filter(|(name, _)| !is_local(name));
        let mut pools = self.capabilities.pools.clone();
        pools.retain(|name, _| is_local(name));
        pools.extend(shared.map(|(name, order): (&Name, _)| (name.clone(), probe(order))));
        let has_changed = std::mem::replace(&mut self.capabilities.pools, pools) != self.capabilities.pools;
        has_changed.then(|| Up::Capabilities(self.capabilities.clone().into()))
    }
}

fn probe(order: &PoolOrder) -> HostPool {
    let (away, discarded) = (HostPool::new(order.uid), order.discard.clone());
    match Path::new(&order.path).exists() {
        true => HostPool {
            prepared_by: order.prepared_by,
            total_mib: POOL_MIB,
            free_mib: POOL_MIB,
            discarded,
            ..away
        },
        false => HostPool { problem: format!("{}: no such directory", order.path), ..away },
    }
}

/// None: nothing of the VM is left here.
fn next_stage(assignment: &Assignment, before: Option<&ObservedVm>) -> Option<ObservedVm> {
    let before = before.filter(|before| before.incarnation == assignment.incarnation);
    let of = |process| observed(assignment, process);
    Some(match &assignment.role {
        Role::Discard { .. } | Role::Release => return None,
        Role::Run { .. } => of(starting(before).unwrap_or(Process::Running)),
        Role::Receive { migration, .. } => {
            let endpoint = Endpoint { memory: "tcp:127.1.0.1:49152".to_owned(), ..Endpoint::default() };
            let ready = (Process::Incoming, ReceiveState::Ready(endpoint));
            let (process, state) =
                starting(before).map_or(ready, |process| (process, ReceiveState::Preparing));
            ObservedVm { receive: Some((*migration, state)), ..of(process) }
        }
        Role::Send { migration, step, .. } => {
            let (process, state) = sending(*step, before.and_then(|before| Some(&before.send.as_ref()?.1)));
            ObservedVm { send: Some((*migration, state)), ..of(process) }
        }
        _ => of(Process::Ended { cause: EndCause::Told, message: String::new(), ever_ran: true }),
    })
}

/// The next stage of a start. None: the process exists.
fn starting(before: Option<&ObservedVm>) -> Option<Process> {
    let stages = START_STAGES.map(|doing| Process::Starting { doing: doing.to_owned() });
    let Some(before) = before else { return Some(Process::None) };
    [Process::None].into_iter().chain(stages).skip_while(|stage| *stage != before.process).nth(1)
}

fn sending(step: SendStep, before: Option<&SendState>) -> (Process, SendState) {
    let progress = |passes| SendProgress {
        passes,
        total_bytes: 64 << 20,
        transferred_bytes: passes << 24,
        ..Default::default()
    };
    match (step, before) {
        (SendStep::Copy, None) => (Process::Running, SendState::Copying(progress(1))),
        (SendStep::Copy, Some(SendState::Copying(sent))) if sent.passes < PASSES => {
            (Process::Running, SendState::Copying(progress(sent.passes + 1)))
        }
        (SendStep::Copy, _) => (Process::Outgoing, SendState::AtSwitchover(progress(PASSES))),
        (SendStep::Switch, _) => (Process::Outgoing, SendState::Sent(MigrationFigures::default())),
        (SendStep::Cancel, _) => (Process::Running, SendState::Cancelled("it was cancelled".to_owned())),
    }
}

fn observed(assignment: &Assignment, process: Process) -> ObservedVm {
    ObservedVm {
        vm: assignment.vm,
        name: assignment.name.clone(),
        incarnation: assignment.incarnation,
        has_volumes: false,
        pid: None,
        vnc: None,
        saved: None,
        disk_bytes: BTreeMap::new(),
        taken_mib: None,
        built: None,
        guest: None,
        resumed_at_ms: None,
        halt: None,
        firmware: None,
        receive: None,
        send: None,
        fills: Default::default(),
        unmade_disks: Default::default(),
        settings: None,
        process,
    }
}

/// A task runs, and then it has succeeded. None: that was reported already.
fn next_report(order: &ActOrder, before: Option<&ActReport>) -> Option<ActReport> {
    let (task, message, boot_entries) =
        (order.task, format!("{} of VM {}", order.act.as_str(), order.vm), BTreeMap::new());
    let running = ActReport {
        task,
        phase: TaskPhase::Running,
        progress_percent: 0,
        message,
        size: None,
        backup: None,
        boot_entries,
    };
    match before.map(|before| before.progress_percent) {
        None => return Some(running),
        Some(0) => return Some(ActReport { progress_percent: 50, ..running }),
        Some(_) => {}
    }
    let disks = order.snapshot.iter().flat_map(|snapshot| &snapshot.disks);
    let disks = disks.map(|disk| (disk.name.clone(), disk.asked_mib().unwrap_or(1) << 20)).collect();
    let made = BackupReport::Made(BackupFigures { disks, ..BackupFigures::default() });
    let done = ActReport {
        phase: TaskPhase::Succeeded,
        progress_percent: 100,
        size: matches!(order.act, Act::Snapshot { .. }).then(SnapshotSize::default),
        backup: matches!(order.backup, Some(BackupOrder::Make(_))).then_some(made),
        ..running
    };
    (before != Some(&done)).then_some(done)
}
