//! The controllers as one leader, whose proposals are committed at once.

use dunlin_model::capabilities::{
    Accel, AccelProbe, DriverCapabilities, DriverName, HostCapabilities, HostPool,
};
use dunlin_model::cluster::ClusterSpec;
use dunlin_model::ha::{HaSettings, HaSpec};
use dunlin_model::vm::{Power, VmSpec};
use dunlin_model::{ClusterId, HostId, Labels, Level, Name, PoolId, Role, Timestamp, VmId};
use dunlin_reconcile::ha::{Action, Monitor};
use dunlin_reconcile::{Observed, step};
use dunlin_state::command::{Ask, ObjectWrite};
use dunlin_state::{Command, Stamp, State, Write, apply, invariant};
use uuid::Uuid;

use super::HOSTS;
use super::host::Pool;

const START_MS: u64 = 1_800_000_000_000;
const POOL: PoolId = PoolId(Uuid::from_u128(8));
/// The reconcilers run so often, ms, if nothing has changed.
const STEP_MS: u64 = 2_000;

pub(super) fn host_id(number: u64) -> HostId {
    HostId(Uuid::from_u64_pair(1, number))
}

pub(super) fn vm_id(number: u64) -> VmId {
    VmId(Uuid::from_u64_pair(2, number))
}

pub(super) fn pool_name() -> Name {
    "nas".parse().unwrap()
}

pub(super) struct Leader {
    pub(super) state: State,
    pub(super) observed: Observed,
    /// Has anything changed since the reconcilers ran?
    pub(super) has_news: bool,
    monitor: Monitor,
    /// There is no leader until then.
    away_until_ms: Option<u64>,
    now_ms: u64,
    speed: u64,
}

impl Leader {
    pub(super) fn found(lease_s: u32, speed: u64) -> Self {
        let (state, observed, monitor) = (State::new(), Observed::new(Timestamp(START_MS)), Monitor::new(0));
        let mut leader =
            Self { state, observed, has_news: true, monitor, away_until_ms: None, now_ms: 0, speed };
        let (uid, name) = (ClusterId(Uuid::from_u128(9)), "c".parse().unwrap());
        leader
            .commit(&Command::FoundCluster { uid, name, controllers: Vec::new(), level: Level::NEWEST })
            .unwrap();
        let spec =
            ClusterSpec { ha: HaSettings { lease_s, ..HaSettings::default() }, ..ClusterSpec::default() };
        let revision = leader.state.cluster().unwrap().metadata.revision;
        leader.write(Write::UpdateCluster { revision, labels: Labels::new(), spec });
        let pool = serde_json::json!({ "metadata": { "name": "nas" }, "spec": { "path": "/nas", "trust_locks": true } });
        let object = Box::new(dunlin_model::document::object(dunlin_model::Kind::Pool, &pool).unwrap());
        leader.write(Write::Object(ObjectWrite::Create { uid: POOL.0, object }));
        for number in 0..HOSTS {
            let (token_sha256, name) = (format!("t{number}"), format!("h{number}").parse().unwrap());
            leader.write(Write::CreateToken {
                sha256: token_sha256.clone(),
                role: Role::Host,
                expires: Timestamp(START_MS + 1_000),
            });
            let ask = Ask { key_sha256: "key".to_owned(), authority: String::new(), expires: Timestamp::MAX };
            leader
                .commit(&Command::JoinHost {
                    token_sha256,
                    uid: host_id(number),
                    name,
                    labels: Labels::new(),
                    ask,
                })
                .unwrap();
        }
        leader
    }

    pub(super) const fn time(&self) -> Timestamp {
        Timestamp(START_MS + self.now_ms)
    }

    pub(super) const fn is_there(&self) -> bool {
        self.away_until_ms.is_none()
    }

    fn commit(&mut self, command: &Command) -> Result<(), String> {
        let stamp = Stamp { index: self.state.index() + 1, time: self.time() };
        apply(&mut self.state, &stamp, command).map_err(|refused| refused.to_string())?;
        invariant::check(&self.state).unwrap();
        self.has_news = true;
        Ok(())
    }

    fn write(&mut self, write: Write) {
        self.commit(&Command::Write { key: format!("k{}", self.state.index()), write }).unwrap();
    }

    /// An earlier proposal of the same round may have made this one obsolete.
    fn propose(&mut self, command: &Command) {
        if let Err(refused) = self.commit(command) {
            tracing::debug!(refused);
        }
    }

    pub(super) fn create_vm(&mut self, number: u64) {
        let ha = Some(HaSpec { lease_pool: Some(pool_name()), ..HaSpec::default() });
        let (spec, name) =
            (VmSpec { power: Power::Running, ha, ..VmSpec::new(256) }, format!("v{number}").parse().unwrap());
        self.write(Write::CreateVm { uid: vm_id(number), own_uid: false, name, labels: Labels::new(), spec });
    }

    pub(super) fn open_session(&mut self, host: HostId) -> u64 {
        let accels = vec![AccelProbe { accel: Accel::Tcg, usable: true, evidence: String::new() }];
        let drivers =
            vec![DriverCapabilities { name: DriverName::Qemu, accels, ..DriverCapabilities::default() }];
        let pool = serde_json::json!({ "uid": POOL, "prepared_by": host_id(0), "total_mib": 1 << 20, "free_mib": 1 << 20 });
        let pool: HostPool = serde_json::from_value(pool).unwrap();
        let pools = [(pool_name(), pool)].into();
        let capabilities =
            HostCapabilities { cpus: 4, mem_mib: 8_192, drivers, pools, ..HostCapabilities::default() };
        let session = self.state.host(host).unwrap().status.session + 1;
        self.commit(&Command::OpenSession { host, session, agent_version: "0.4".to_owned(), capabilities })
            .unwrap();
        self.observed.open(host, session, self.time());
        session
    }

    pub(super) fn hear(&mut self, host: HostId) {
        self.monitor.hear(host, self.now_ms * self.speed);
    }

    pub(super) const fn fail(&mut self, until_ms: u64) {
        self.away_until_ms = Some(until_ms);
    }

    pub(super) fn tick(&mut self, now_ms: u64, pool: &mut Pool, can_witness: impl Fn(HostId) -> bool) {
        self.now_ms = now_ms;
        let clock_ms = now_ms * self.speed;
        if let Some(until_ms) = self.away_until_ms {
            // One more tick, so that every host notices.
            if now_ms > until_ms + super::TICK_MS {
                (self.away_until_ms, self.monitor, self.observed) =
                    (None, Monitor::new(clock_ms), Observed::new(self.time()));
            }
            return;
        }
        for action in self.monitor.step(&self.state, self.time(), clock_ms) {
            match action {
                Action::Witness { id, witness, request } if can_witness(witness) => {
                    self.monitor.witnessed(id, Some(pool.witness(&request)), clock_ms);
                }
                Action::Propose(change) => self.propose(&Command::Ha(change)),
                Action::Witness { .. } | Action::PowerOff(_) => {}
            }
        }
        if std::mem::take(&mut self.has_news) || now_ms.is_multiple_of(STEP_MS) {
            step(&self.state, &self.observed, self.time()).iter().for_each(|command| self.propose(command));
        }
    }
}
