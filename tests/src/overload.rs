//! Offers a cluster three times the writes that it can take, and meanwhile lets a host die.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use dunlin_model::vm::VmPhase;
use dunlin_proto::v1;
use dunlin_proto::v1::fleet_client::FleetClient;
use serde_json::json;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tonic::transport::Channel;

use crate::played::{self, Players};
use crate::{Fleet, FleetOptions, client, eventually, pool};

const OVERLOAD: f64 = 3.0;
/// So many callers find out what the cluster can take, in this time.
const CALLERS: u64 = 256;
const MEASUREMENT: Duration = Duration::from_secs(10);
/// A caller gives up after this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The writes that are due within this time are sent together.
const BURST_EVERY: Duration = Duration::from_millis(20);
/// Each write changes a label of one of so many stopped VMs, so the state does not grow. They are more than the calls that a controller
/// admits, so writes rarely conflict.
const TARGETS: u64 = 5_000;
/// A run is void if the cluster acknowledges a larger share of what it is offered: it could take much more than was measured.
const ACKNOWLEDGED_SHARE_MAX: f64 = 0.5;
const LIMIT: Duration = Duration::from_secs(180);
/// The highly available VM of the host that dies.
const VICTIM: &str = "victim";

/// What was measured.
#[derive(Clone, Copy, Debug)]
pub struct Figures {
    /// Writes a second: what the cluster can take, what it was offered, and what it has acknowledged then.
    pub capacity: f64,
    pub offered: f64,
    pub acknowledged: f64,
    /// From the death of the host until its VM ran again, and the forecast for that.
    pub restart_s: f64,
    pub forecast_s: u64,
}

/// Runs the overload on so many played hosts. Fails if there is an election, if a living host loses its session, or if the VM of the dead
/// one does not run again before the overload ends.
pub fn run(hosts: usize, duration: Duration) -> anyhow::Result<Figures> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 1, drivers: "test" })?;
    pool::share(&fleet, "nas", 1)?;
    fleet.line("pool set nas --trust-locks on")?;
    let doomed = Players::join(&fleet, "host-1", 0..1)?;
    fleet.line("host cordon host-1")?;
    fleet.line(&format!(
        "vm create {VICTIM} --driver test --mem-mib 64 --disk pool=nas,size=8 --ha --start --wait"
    ))?;
    let _survivors = Players::join(&fleet, "host-1", 1..hosts)?;
    fleet.apply_vms(TARGETS, &json!({"driver": "test", "mem_mib": 64}))?;
    pool::ready_on(&fleet, "nas", hosts + 1)?;
    let forecast_s = forecast_s(&fleet)?;
    let leader = fleet.leader()?;
    let counts = || {
        anyhow::Ok([
            fleet.metric(leader, "dunlin_raft_term")?,
            fleet.metric(leader, "dunlin_session_opened_total")?,
        ])
    };
    let before = counts()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let writer = runtime.block_on(async { Writer::new(&fleet, leader) })?;
    // The first measurement includes the handshakes, and the forecasts that a burst of writes gets.
    let capacity = (0..2).map(|_| runtime.block_on(writer.clone().measure())).fold(0.0, f64::max);
    let offering = runtime.spawn(writer.offer(capacity * OVERLOAD, duration));
    // The queues are as long as they get once the first callers have given up.
    std::thread::sleep(CALL_TIMEOUT);
    let died = Instant::now();
    drop(doomed);
    eventually("the VM runs elsewhere", duration - CALL_TIMEOUT, || {
        let status = fleet.vm(VICTIM).map_err(|e| e.to_string())?.status;
        let has_moved = status.host_name.as_ref().is_some_and(|host| host.as_str() != played::name(0));
        if has_moved && status.phase == VmPhase::Running { Ok(()) } else { Err(format!("{status:?}")) }
    })?;
    let restart_s = died.elapsed().as_secs_f64();
    let (offered, acknowledged) = runtime.block_on(offering)?;
    ensure!(counts()? == before, "term and sessions were {before:?}, and are {:?}", counts()?);
    let figures = Figures { capacity, offered, acknowledged, restart_s, forecast_s };
    ensure!(acknowledged <= offered * ACKNOWLEDGED_SHARE_MAX, "the cluster was not overloaded: {figures:?}");
    Ok(figures)
}

fn forecast_s(fleet: &Fleet) -> anyhow::Result<u64> {
    eventually("the VM is protected", LIMIT, || {
        let forecast = fleet.json(&["ha", "forecast"]).map_err(|e| e.to_string())?;
        forecast["vms"][0]["bound_s"].as_u64().ok_or(forecast.to_string())
    })
}

#[derive(Clone)]
struct Writer {
    /// A connection for each caller, because a connection limits the calls that are under way.
    connections: Arc<Vec<FleetClient<Channel>>>,
    sent: Arc<AtomicU64>,
    acknowledged: Arc<AtomicU64>,
}

impl Writer {
    fn new(fleet: &Fleet, controller: u64) -> anyhow::Result<Self> {
        let (endpoint, dialer) =
            (fleet.endpoints()?.remove(usize::try_from(controller)? - 1), fleet.dialer()?);
        let connect = |_| client::lazy(Some(&dialer), &endpoint).map(FleetClient::new);
        let connections = Arc::new((0..CALLERS).map(connect).collect::<Result<_, _>>()?);
        Ok(Self { connections, sent: Arc::default(), acknowledged: Arc::default() })
    }

    async fn write(self) {
        let number = self.sent.fetch_add(1, Ordering::Relaxed);
        let request = v1::PatchRequest {
            idempotency_key: format!("overload-{number}"),
            kind: v1::Kind::Vm.into(),
            name: format!("g{}", number % TARGETS),
            patch: json!({"metadata": {"labels": {"write": number.to_string()}}}).to_string(),
            ..Default::default()
        };
        let mut api = self.connections[(number % CALLERS) as usize].clone();
        if let Ok(Ok(_)) = timeout(CALL_TIMEOUT, api.patch(request)).await {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The writes a second that are acknowledged if each caller waits for its last one.
    async fn measure(self) -> f64 {
        let began = Instant::now();
        let call = async |_| {
            while began.elapsed() < MEASUREMENT {
                self.clone().write().await;
            }
        };
        futures_util::future::join_all((0..CALLERS).map(call)).await;
        self.acknowledged.swap(0, Ordering::Relaxed) as f64 / began.elapsed().as_secs_f64()
    }

    /// Sends so many writes a second, whatever becomes of them. Returns how many a second were sent, and how many acknowledged.
    async fn offer(self, rate: f64, duration: Duration) -> (f64, f64) {
        let (began, mut bursts, mut offered) = (Instant::now(), interval(BURST_EVERY), 0.0);
        bursts.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while began.elapsed() < duration {
            bursts.tick().await;
            let due = rate * began.elapsed().as_secs_f64();
            while offered < due {
                tokio::spawn(self.clone().write());
                offered += 1.0;
            }
        }
        let seconds = began.elapsed().as_secs_f64();
        (offered / seconds, self.acknowledged.load(Ordering::Relaxed) as f64 / seconds)
    }
}
