//! The controllers as one leader, whose proposals are committed at once.

use std::collections::BTreeSet;

use dunlin_model::capabilities::{
    Accel, AccelProbe, DriverCapabilities, DriverName, DriverPower, HostCapabilities,
};
use dunlin_model::host::HostPhase;
use dunlin_model::vm::Vm;
use dunlin_model::{
    ClusterId, ControllerId, HostId, Kind, Labels, Level, MigrationId, Name, Role, Timestamp, VmId,
};
use dunlin_reconcile::advise::FleetView;
use dunlin_reconcile::ha::{Action, Monitor};
use dunlin_reconcile::{Observed, step};
use dunlin_state::command::{Ask, MaintenanceStep, StandbyChange};
use dunlin_state::{Command, HaChange, Stamp, State, Write, apply, invariant};
use serde_json::json;
use uuid::Uuid;

use super::host::Machine;
use super::storage::Storage;
use super::users::create_object;
use super::{HOSTS, TICK_MS};
use crate::Outcomes;

const START_MS: u64 = 1_800_000_000_000;
/// The pool of disks and leases, and the one that disks are moved and backed up to.
pub(super) const POOLS: [&str; 2] = ["nas", "other"];
/// The reconcilers run so often, ms, if nothing has changed.
const STEP_MS: u64 = 2_000;

pub(super) fn host_id(number: u64) -> HostId {
    HostId(Uuid::from_u64_pair(1, number))
}

pub(super) fn vm_id(number: u64) -> VmId {
    VmId(Uuid::from_u64_pair(2, number))
}

pub(super) fn pool_name() -> Name {
    POOLS[0].parse().unwrap()
}

fn pools() -> impl Iterator<Item = (&'static str, Uuid)> {
    POOLS.into_iter().zip((10..).map(Uuid::from_u128))
}

pub(super) struct Leader {
    pub(super) state: State,
    pub(super) observed: Observed,
    /// Has anything changed since the reconcilers ran?
    pub(super) has_news: bool,
    /// The migrations whose source has sent everything.
    pub(super) sent: BTreeSet<MigrationId>,
    pub(super) outcomes: Outcomes,
    /// False for a large cluster, where that would take longer than everything else.
    pub(super) checks_every_commit: bool,
    /// The controller that leads, or is about to.
    pub(super) id: ControllerId,
    /// The controllers that do not answer.
    pub(super) silent: Vec<ControllerId>,
    monitor: Monitor,
    /// There is no leader until then.
    away_until_ms: Option<u64>,
    now_ms: u64,
    /// The pace of its steady clock.
    rate_percent: u64,
    /// By how much the cluster's time has stepped, ms.
    stepped_ms: u64,
}

impl Leader {
    pub(super) fn found(hosts: u64, lease_s: u32, rate_percent: u64) -> Self {
        let (state, observed, monitor) = (
            State::new(),
            Observed::new(Timestamp(START_MS)).led_by(ControllerId(0)),
            Monitor::new(0, false),
        );
        let mut leader = Self {
            state,
            observed,
            has_news: true,
            sent: BTreeSet::new(),
            outcomes: Outcomes::new(),
            checks_every_commit: hosts <= HOSTS,
            id: ControllerId(0),
            silent: Vec::new(),
            monitor,
            away_until_ms: None,
            now_ms: 0,
            rate_percent,
            stepped_ms: 0,
        };
        let (uid, name) = (ClusterId(Uuid::from_u128(9)), "c".parse().unwrap());
        leader
            .commit(&Command::FoundCluster { uid, name, controllers: Vec::new(), level: Level::NEWEST })
            .unwrap();
        leader.change_cluster(|spec| spec.ha.lease_s = lease_s);
        for (name, uid) in pools() {
            let spec = json!({ "path": format!("/{name}"), "trust_locks": true });
            leader.write(create_object(Kind::Pool, uid, name, &spec)).unwrap();
        }
        (0..hosts).for_each(|number| leader.join(number));
        leader
    }

    fn join(&mut self, number: u64) {
        let (token_sha256, name) = (format!("t{number}"), format!("h{number}").parse().unwrap());
        let (sha256, expires) = (token_sha256.clone(), Timestamp(START_MS + 1_000));
        self.write(Write::CreateToken { sha256, role: Role::Host, expires }).unwrap();
        let ask = Ask { key_sha256: "key".to_owned(), authority: String::new(), expires: Timestamp::MAX };
        let (uid, labels) = (host_id(number), Labels::new());
        self.commit(&Command::JoinHost { token_sha256, uid, name, labels, ask }).unwrap();
    }

    pub(super) const fn time(&self) -> Timestamp {
        Timestamp(START_MS + self.now_ms + self.stepped_ms)
    }

    /// The cluster's time never goes back, whatever the clocks do.
    pub(super) const fn step_time(&mut self, by_ms: u64) {
        self.stepped_ms += by_ms;
    }

    const fn clock_ms(&self) -> u64 {
        self.now_ms * self.rate_percent / 100
    }

    pub(super) const fn is_there(&self) -> bool {
        self.away_until_ms.is_none()
    }

    fn commit(&mut self, command: &Command) -> Result<(), String> {
        let stamp = Stamp { index: self.state.index() + 1, time: self.time() };
        apply(&mut self.state, &stamp, command).map_err(|refused| refused.to_string())?;
        super::trace(format_args!("{} ms: {command:?}", self.now_ms));
        if self.checks_every_commit {
            invariant::check(&self.state).unwrap();
        }
        self.has_news = true;
        Ok(())
    }

    pub(super) fn write(&mut self, write: Write) -> Result<(), String> {
        self.commit(&Command::Write { key: format!("k{}", self.state.index()), write })
    }

    /// An earlier proposal of the same round may have made this one obsolete.
    pub(super) fn propose(&mut self, command: &Command) {
        let outcomes = self.outcomes_of(command);
        match self.commit(command) {
            Ok(()) => {
                outcomes.into_iter().for_each(|outcome| *self.outcomes.entry(outcome).or_default() += 1);
            }
            Err(refused) => tracing::debug!(refused),
        }
    }

    /// The step of fencing or upkeep that this is, and what the VMs of a host are busy with when its lease is revoked.
    fn outcomes_of(&self, command: &Command) -> Vec<String> {
        let work = |vm: &Vm| {
            let task = || {
                self.state
                    .active_tasks()
                    .find(|task| task.spec.uid == vm.metadata.uid.0)
                    .map(|task| task.spec.act.as_str().to_owned())
            };
            let migration =
                self.state.migration_of(vm).map(|migration| format!("migration {}", migration.status.phase));
            let work = vm.status.open_outage().map(|_| "restart".to_owned()).or(migration).or_else(task)?;
            Some(format!("revoked during {work}"))
        };
        match command {
            Command::Ha(HaChange::Revoke { host, .. }) => {
                self.state.leased_vms(*host).filter_map(work).collect()
            }
            Command::Ha(HaChange::Expire { watchdog: false, .. }) => vec!["expired".to_owned()],
            Command::Ha(HaChange::Expire { watchdog: true, .. }) => {
                vec!["expired with a watchdog".to_owned()]
            }
            Command::Ha(HaChange::PoweredOff { .. }) => vec!["powered off".to_owned()],
            Command::Ha(HaChange::Evict { .. }) => vec!["evicted".to_owned()],
            Command::Standby(StandbyChange::Enter { .. }) => vec!["standby".to_owned()],
            Command::Maintain { step: MaintenanceStep::RunProgram { .. }, .. } => {
                vec!["maintained".to_owned()]
            }
            Command::SnapshotTaken { .. } => vec!["snapshot".to_owned()],
            _ => Vec::new(),
        }
    }

    /// Has the leader not ended this session?
    pub(super) fn is_open(&self, host: HostId, session: u64) -> bool {
        let status = &self.state.host(host).unwrap().status;
        (status.session, status.phase) == (session, HostPhase::Up)
    }

    pub(super) fn open_session(&mut self, host: HostId, has_pools: bool) -> u64 {
        let accels = vec![AccelProbe { accel: Accel::Tcg, usable: true, evidence: String::new() }];
        let powers =
            [DriverPower::Migrate, DriverPower::Snapshot, DriverPower::Uefi, DriverPower::Tpm].into();
        let drivers = vec![DriverCapabilities {
            name: DriverName::Qemu,
            accels,
            powers,
            ..DriverCapabilities::default()
        }];
        let problem = if has_pools { "" } else { "it does not answer" };
        let seen = |uid| json!({ "uid": uid, "prepared_by": host_id(0), "total_mib": 1 << 20, "free_mib": 1 << 20, "problem": problem });
        let pools = pools()
            .map(|(name, uid)| (name.parse().unwrap(), serde_json::from_value(seen(uid)).unwrap()))
            .collect();
        let capabilities = HostCapabilities {
            cpus: 16,
            mem_mib: 8_192,
            drivers,
            pools,
            maintenance_program: "/reboot".to_owned(),
            ..HostCapabilities::default()
        };
        let session = self.state.host(host).unwrap().status.session + 1;
        self.commit(&Command::OpenSession { host, session, agent_version: "0.4".to_owned(), capabilities })
            .unwrap();
        self.observed.open(host, session, self.time());
        session
    }

    pub(super) fn view(&self) -> FleetView<'_> {
        FleetView { state: &self.state, observed: &self.observed, now: self.time(), kept: None }
    }

    pub(super) fn needs_for_quorum(&self, host: HostId) -> bool {
        let gone: Vec<_> = self.silent.iter().copied().chain(self.state.departing_controllers()).collect();
        self.state.needs_for_quorum(self.state.host(host).unwrap(), &gone)
    }

    pub(super) fn hear(&mut self, host: HostId) {
        self.monitor.hear(host, self.clock_ms());
    }

    /// Agents wait for their sessions.
    pub(super) const fn note_queue(&mut self) {
        self.monitor.note_queue(self.clock_ms());
    }

    pub(super) const fn fail(&mut self, until_ms: u64) {
        self.away_until_ms = Some(until_ms);
    }

    pub(super) fn tick(
        &mut self,
        now_ms: u64,
        storage: &mut Storage,
        machines: &mut [Machine],
    ) -> Result<(), String> {
        self.now_ms = now_ms;
        let clock_ms = self.clock_ms();
        if let Some(until_ms) = self.away_until_ms {
            // One more tick, so that every host notices.
            if now_ms > until_ms + TICK_MS {
                (self.away_until_ms, self.monitor, self.observed) =
                    (None, Monitor::new(clock_ms, false), Observed::new(self.time()).led_by(self.id));
            }
            return Ok(());
        }
        for action in self.monitor.step(&self.state, self.time(), clock_ms) {
            match action {
                Action::Witness { id, witness, request } => {
                    if machines.iter().any(|machine| machine.id == witness && machine.is_well()) {
                        self.monitor.witnessed(id, Some(storage.witness(&request)), clock_ms);
                    }
                }
                Action::Propose(change) => self.propose(&Command::Ha(change)),
                Action::PowerOff(host) if self.needs_for_quorum(host) => {}
                Action::PowerOff(host) => {
                    let machine = machines.iter_mut().find(|machine| machine.id == host).unwrap();
                    machine.power_off(now_ms)?;
                }
            }
        }
        self.observed.set_fencing_held(self.monitor.is_held(clock_ms));
        if std::mem::take(&mut self.has_news) || now_ms.is_multiple_of(STEP_MS) {
            step(&self.state, &self.observed, self.time()).iter().for_each(|command| self.propose(command));
        }
        Ok(())
    }
}
