//! What the hosts have reported to this leader. Only in memory: a new leader starts with nothing, and relies on a host only
//! once that has reported everything.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::sync::Arc;

use dunlin_model::ha::lease::LeaseReport;
use dunlin_model::host::HostPhase;
use dunlin_model::observed::{ActReport, ObservedVm, Process, Report, SendState, UnmanagedVm};
use dunlin_model::{ControllerId, HostId, Revision, TaskId, Timestamp, VmId};
use dunlin_state::State;
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use uuid::Uuid;

use super::{Loads, Measured};
use crate::convergence::Convergence;

/// The hosts' reports. A copy costs almost nothing, and shares whatever does not change afterwards.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    since: Timestamp,
    leader: Option<ControllerId>,
    is_fencing_held: bool,
    hosts: OrdMap<HostId, Arc<HostView>>,
    lost: OrdMap<HostId, Timestamp>,
    /// The hosts that report each VM: mostly one.
    reporters: OrdSet<(VmId, HostId)>,
    loads: Loads,
}

/// One host's reports of one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostView {
    /// Number of the session, as in the state.
    pub session: u64,
    /// Whether it has reported everything once. Before that, nothing follows from what it did not report.
    pub complete: bool,
    /// The VMs that it reports.
    pub vms: BTreeMap<VmId, Arc<ObservedVm>>,
    /// Unmanaged guests on the host.
    pub unmanaged: Arc<Vec<UnmanagedVm>>,
    /// Its last report about its lease daemon.
    pub lease: Option<Arc<LeaseReport>>,
    /// The progress of the migrations that it sends.
    pub(crate) sending: BTreeMap<VmId, Convergence>,
    /// Its reports about tasks.
    pub acts: BTreeMap<TaskId, ActReport>,
    /// Generation of the last desired set that it has taken in.
    pub taken: Revision,
    /// Generation of the last desired set that it had taken in before this session. After a restore that may be from the lost history.
    pub taken_before: Revision,
    /// When the session was opened.
    pub since: Timestamp,
}

/// What a report has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct News {
    /// Something has changed, and a step may have to do something about it.
    pub any: bool,
    /// Something has changed that the host's desired set depends on.
    pub desired: bool,
}

/// How far the reports of a host can be relied on.
#[derive(Clone, Copy, Debug)]
pub enum Sight<'a> {
    /// It has reported everything, and reports every change.
    Seen(&'a HostView),
    /// It cannot be seen now. Its guests may well be running.
    Unseen,
    /// An admin has removed it, and so vouches that nothing runs there.
    Removed,
}

impl Observed {
    /// What a new leader knows at `now`: nothing.
    #[must_use]
    pub fn new(now: Timestamp) -> Self {
        Self { since: now, ..Self::default() }
    }

    /// The leader has its majority back. It has sent all agents away meanwhile, so they get as long to return as after an election.
    pub fn lead_again(&mut self, now: Timestamp) {
        self.since = now;
        self.lost = self.lost.keys().map(|host| (*host, now)).collect();
    }

    /// These reports, as known to that controller.
    #[must_use]
    pub fn led_by(self, leader: ControllerId) -> Self {
        Self { leader: Some(leader), ..self }
    }

    /// The controller that these reports were made to.
    #[must_use]
    pub const fn leader(&self) -> Option<ControllerId> {
        self.leader
    }

    /// Notes what [`Monitor::is_held`](crate::ha::Monitor::is_held) says.
    pub const fn set_fencing_held(&mut self, is_held: bool) {
        self.is_fencing_held = is_held;
    }

    /// Does this leader fence no host, because most of them are silent or were a moment ago?
    #[must_use]
    pub const fn is_fencing_held(&self) -> bool {
        self.is_fencing_held
    }

    /// When this leader started.
    #[must_use]
    pub const fn since(&self) -> Timestamp {
        self.since
    }

    /// A session was opened. Reports of an older one are forgotten.
    pub fn open(&mut self, host: HostId, session: u64, now: Timestamp) {
        let view = HostView {
            session,
            complete: false,
            vms: BTreeMap::new(),
            unmanaged: Arc::default(),
            lease: None,
            sending: BTreeMap::new(),
            acts: BTreeMap::new(),
            taken: Revision(0),
            taken_before: Revision(0),
            since: now,
        };
        let before = self.hosts.insert(host, Arc::new(view));
        self.forget_reporter(host, before.as_deref());
        self.lost.remove(&host);
    }

    /// A session has ended. Changes nothing if a newer one is open.
    pub fn close(&mut self, host: HostId, session: u64, now: Timestamp) {
        if self.hosts.get(&host).is_some_and(|view| view.session == session) {
            let before = self.hosts.remove(&host);
            self.forget_reporter(host, before.as_deref());
            self.lost.insert(host, now);
        }
    }

    fn forget_reporter(&mut self, host: HostId, before: Option<&HostView>) {
        for vm in before.into_iter().flat_map(|view| view.vms.keys()) {
            self.reporters.remove(&(*vm, host));
        }
    }

    /// Stores a report that has arrived at `now`, and notes which of its migrations have made progress.
    pub fn take_in_at(&mut self, host: HostId, session: u64, report: Report, now: Timestamp) -> News {
        if let Some(view) = self.hosts.get_mut(&host).filter(|view| view.session == session) {
            let HostView { sending, vms, .. } = Arc::make_mut(view);
            sending.retain(|vm, _| vms.get(vm).is_some_and(|seen| seen.send.is_some()));
            for seen in &report.vms {
                let Some((migration, SendState::Copying(progress))) = seen.send else { continue };
                let known = sending.remove(&seen.vm).filter(|copy| copy.migration == migration);
                sending
                    .entry(seen.vm)
                    .or_insert(known.unwrap_or_else(|| Convergence::new(migration, now)))
                    .update(progress, now);
            }
        }
        self.take_in(host, session, report)
    }

    /// Stores a report. One from another session changes nothing.
    pub fn take_in(&mut self, host: HostId, session: u64, report: Report) -> News {
        let Some(view) = self.hosts.get_mut(&host).filter(|view| view.session == session) else {
            return News::default();
        };
        let view = Arc::make_mut(view);
        let mut news = News { any: report.taken > view.taken, desired: false };
        let mut gone = report.gone;
        if report.complete {
            news.desired = !std::mem::replace(&mut view.complete, true);
            if news.desired {
                view.taken_before = report.taken;
            }
            let named: BTreeSet<VmId> = report.vms.iter().map(|vm| vm.vm).collect();
            gone.extend(view.vms.keys().filter(|vm| !named.contains(vm)));
            let before = view.acts.len();
            view.acts.retain(|task, _| report.acts.iter().any(|act| act.task == *task));
            news.any |= view.acts.len() != before;
        }
        for vm in report.vms {
            let before = view.vms.get(&vm.vm);
            if before.is_some_and(|before| **before == vm) {
                continue;
            }
            news.any = true;
            news.desired |= before.is_none_or(|before| !counts_as(before, &vm));
            if before.is_none() {
                self.reporters.insert((vm.vm, host));
            }
            view.vms.insert(vm.vm, Arc::new(vm));
        }
        for vm in gone {
            if view.vms.remove(&vm).is_some() {
                news.desired = true;
                self.reporters.remove(&(vm, host));
            }
        }
        for act in report.acts {
            news.any |= view.acts.get(&act.task) != Some(&act);
            view.acts.insert(act.task, act);
        }
        view.taken = view.taken.max(report.taken);
        News { any: news.any || news.desired, ..news }
    }

    /// Stores all unmanaged guests of a host, as it has just reported them.
    pub fn take_unmanaged(&mut self, host: HostId, session: u64, vms: Vec<UnmanagedVm>) {
        if let Some(view) = self.hosts.get_mut(&host).filter(|view| view.session == session) {
            Arc::make_mut(view).unmanaged = Arc::new(vms);
        }
    }

    /// Stores what a host has reported of its lease daemon.
    pub fn take_lease(&mut self, host: HostId, session: u64, report: LeaseReport) {
        if let Some(view) = self.hosts.get_mut(&host).filter(|view| view.session == session) {
            Arc::make_mut(view).lease = Some(Arc::new(report));
        }
    }

    /// Stores what a host has measured of its guests, at `at_ms` of its own clock. Returns whether that gave a load.
    pub fn measured(&mut self, host: HostId, at_ms: u64, samples: &[Measured], now: Timestamp) -> bool {
        self.loads.forget(now);
        self.loads.take_in(host, at_ms, samples, now)
    }

    /// The loads of the guests.
    pub(crate) fn loads(&self) -> &Loads {
        &self.loads
    }

    /// The reports of a host's open session, whether the state knows that session or not.
    #[must_use]
    pub fn host(&self, host: HostId) -> Option<&HostView> {
        self.hosts.get(&host).map(|view| &**view)
    }

    /// The hosts that report a VM, whether or not they can be relied on.
    pub fn reporters(&self, vm: VmId) -> impl Iterator<Item = HostId> {
        let all = (vm, HostId(Uuid::nil()))..=(vm, HostId(Uuid::max()));
        self.reporters.range(all).map(|(_, host)| *host)
    }

    /// VMs whose UEFI variables and TPM data a host has copied to storage pools. They may be off, and tied to that host by nothing else.
    pub(super) fn with_copied_firmware(&self) -> impl Iterator<Item = VmId> {
        let all = self.hosts.iter().flat_map(|(_, view)| &view.vms);
        all.filter(|(_, seen)| seen.firmware.is_some()).map(|(vm, _)| *vm)
    }

    /// Hosts whose reports differ from those in `before`, with their views then and now.
    pub(super) fn since_then<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = (HostId, Option<&'a HostView>, Option<&'a HostView>)> {
        before.hosts.diff(&self.hosts).map(|change| match change {
            DiffItem::Add(host, new) => (*host, None, Some(&**new)),
            DiffItem::Update { old: (host, old), new: (_, new) } => (*host, Some(&**old), Some(&**new)),
            DiffItem::Remove(host, old) => (*host, Some(&**old), None),
        })
    }

    /// Has the host had a session with this leader?
    #[must_use]
    pub fn has_had_session(&self, host: HostId) -> bool {
        self.hosts.contains_key(&host) || self.lost.contains_key(&host)
    }

    /// When the session of a host was lost. If it had none with this leader: when the leader started.
    #[must_use]
    pub fn lost_at(&self, host: HostId) -> Timestamp {
        self.lost.get(&host).copied().unwrap_or(self.since)
    }

    /// How far the reports of a host can be relied on: only the session that the state knows counts, and only once it has
    /// reported everything.
    #[must_use]
    pub fn sight(&self, state: &State, host: HostId) -> Sight<'_> {
        let Some(known) = state.host(host) else { return Sight::Removed };
        let view = self.host(host).filter(|view| {
            view.complete && view.session == known.status.session && known.status.phase == HostPhase::Up
        });
        view.map_or(Sight::Unseen, Sight::Seen)
    }

    /// The same for what a host has of one VM. A host that was fenced for it counts as removed.
    #[must_use]
    pub fn sight_of(&self, state: &State, host: HostId, vm: VmId) -> Sight<'_> {
        if state.is_fenced(host, vm) { Sight::Removed } else { self.sight(state, host) }
    }

    /// Drops acts that no order asks for any more, so that the memory stays bounded.
    pub fn forget_acts(&mut self, state: &State) {
        let removals = state.doomed_snapshots().map(|snapshot| TaskId(snapshot.metadata.uid.0));
        let open: BTreeSet<TaskId> =
            state.active_tasks().map(|task| state.id_on_host(task)).chain(removals).collect();
        let over = |view: &HostView| view.acts.keys().any(|task| !open.contains(task));
        let hosts: Vec<HostId> =
            self.hosts.iter().filter(|(_, view)| over(view)).map(|(host, _)| *host).collect();
        for host in hosts {
            if let Some(view) = self.hosts.get_mut(&host) {
                Arc::make_mut(view).acts.retain(|task, _| open.contains(task));
            }
        }
    }
}

/// Would a host be told the same about a VM with either report? Compares everything that `desired` uses of a report.
fn counts_as(a: &ObservedVm, b: &ObservedVm) -> bool {
    a.incarnation == b.incarnation
        && a.has_volumes == b.has_volumes
        && a.saved == b.saved
        && discriminant(&a.process) == discriminant(&b.process)
        && a.receive == b.receive
        && a.name == b.name
}

/// Is there a process of a VM at all?
pub(super) const fn has_process(seen: &ObservedVm) -> bool {
    !matches!(seen.process, Process::None | Process::Ended { .. })
}

impl HostView {
    /// What it reports about one VM.
    #[must_use]
    pub fn vm(&self, vm: VmId) -> Option<&ObservedVm> {
        self.vms.get(&vm).map(|seen| &**seen)
    }

    /// The VMs that a later view reports otherwise, or not at all.
    pub(crate) fn changed_vms(&self, later: &Self) -> impl Iterator<Item = VmId> {
        let new = later.vms.iter().filter(|(vm, seen)| self.vms.get(*vm) != Some(*seen));
        let gone = self.vms.keys().filter(|vm| !later.vms.contains_key(*vm));
        new.map(|(vm, _)| *vm).chain(gone.copied())
    }
}

impl<'a> Sight<'a> {
    /// All reports of the host. None if it cannot be seen.
    pub(crate) fn view(self) -> Option<&'a HostView> {
        match self {
            Self::Seen(view) => Some(view),
            Self::Unseen | Self::Removed => None,
        }
    }

    /// What it reports about one VM. None if that is nothing, or if the host cannot be seen.
    #[must_use]
    pub fn vm(self, vm: VmId) -> Option<&'a ObservedVm> {
        self.view()?.vm(vm)
    }
}
