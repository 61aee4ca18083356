//! Simulated sessions that report one changed guest, or all of them.

use std::collections::BTreeMap;
use std::io::BufRead as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use dunlin_model::capabilities::HostCapabilities;
use dunlin_model::observed::{ObservedVm, Process};
use dunlin_model::{Incarnation, Level, Name, VmId};
use dunlin_pki::{Clock, Keyring, Ring, Trust, read_roots, read_shown};
use dunlin_proto::v1;
use dunlin_tests::client;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use v1::agent_gate_client::AgentGateClient;
use v1::from_agent::Message as Up;
use v1::to_agent::Message as Down;

/// Time between two reports of a host.
pub(super) const EVERY: Duration = Duration::from_secs(2);
/// Messages that may wait to be sent.
const OUTGOING_MAX: usize = 4;

/// What each report contains.
#[derive(Clone, Copy, PartialEq)]
enum Order {
    Nothing,
    Change,
    All,
}

type Guests = Vec<ObservedVm>;

/// Reads guests up to an empty line, opens a session for each host, and then reads what they should report.
pub(crate) fn report(folder: &Path, endpoint: &str) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let mut input = std::io::stdin().lock().lines();
    let mut guests = BTreeMap::<String, Guests>::new();
    for line in input.by_ref() {
        let line = line?;
        let [host, vm, name, incarnation] = line.split(' ').collect::<Vec<_>>()[..] else { break };
        let one = runs(VmId(vm.parse()?), name.parse()?, Incarnation(incarnation.parse()?));
        guests.entry(host.to_owned()).or_default().push(one);
    }
    let (orders, order) = watch::channel(Order::Nothing);
    for entry in std::fs::read_dir(folder)? {
        let host = Host::read(&entry?.path(), &mut guests)?;
        let (endpoint, order) = (endpoint.to_owned(), order.clone());
        runtime.spawn(async move {
            if let Err(error) = host.hold(&endpoint, order).await {
                println!("a session ended: {error:#}");
            }
        });
    }
    for line in input {
        orders.send_replace(match line?.as_str() {
            "change" => Order::Change,
            "all" => Order::All,
            _ => Order::Nothing,
        });
    }
    Ok(())
}

fn runs(vm: VmId, name: Name, incarnation: Incarnation) -> ObservedVm {
    ObservedVm {
        vm,
        name,
        incarnation,
        process: Process::Running,
        has_volumes: false,
        pid: Some(1),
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
    }
}

/// The identity and guests of a host whose agent was stopped.
struct Host {
    uid: String,
    cluster: String,
    keyring: Arc<Keyring>,
    guests: Guests,
}

impl Host {
    fn read(folder: &Path, guests: &mut BTreeMap<String, Guests>) -> anyhow::Result<Self> {
        let identity: serde_json::Value =
            serde_json::from_slice(&std::fs::read(folder.join("identity.json"))?)?;
        let said = |field: &str| identity[field].as_str().map(str::to_owned).context("a strange identity");
        let shown = read_shown(&folder.join("identity.pem"))?;
        let roots = read_roots(&folder.join("ca.pem"))?.context("no authorities")?;
        let ring = Ring { shown, trust: Trust::Roots(roots), beside: Vec::new() };
        let (uid, cluster) = (said("host")?, said("cluster")?);
        let guests = guests.remove(&uid).unwrap_or_default();
        Ok(Self { uid, cluster, keyring: Keyring::new(ring, Clock::system())?, guests })
    }

    async fn hold(mut self, endpoint: &str, mut order: watch::Receiver<Order>) -> anyhow::Result<()> {
        let channel = client::lazy(Some(&self.keyring.dialer()), endpoint)?;
        let (to, waiting) = mpsc::channel(OUTGOING_MAX);
        let say = async |message| to.send(v1::FromAgent { message: Some(message) }).await;
        let capabilities = HostCapabilities { cpus: 64, mem_mib: 64 << 10, ..HostCapabilities::default() };
        say(Up::Hello(v1::Hello {
            cluster_uid: self.cluster.clone(),
            host_uid: self.uid.clone(),
            instance: self.uid.clone(),
            agent_version: "played".to_owned(),
            capabilities: Some(capabilities.into()),
            level: Level::NEWEST.0,
            ..v1::Hello::default()
        }))
        .await?;
        let mut from =
            AgentGateClient::new(channel).session(ReceiverStream::new(waiting)).await?.into_inner();
        let (mut turns, mut taken, mut count) = (tokio::time::interval(EVERY), 0, 0);
        loop {
            let message = tokio::select! {
                message = from.message() => message?.context("the leader closed it")?.message,
                _ = turns.tick() => {
                    let now = *order.borrow_and_update();
                    if now != Order::Nothing && !self.guests.is_empty() {
                        count += 1;
                        let at = count % self.guests.len();
                        // A change that causes no other work.
                        self.guests[at].disk_bytes = [("root".parse()?, count as u64)].into();
                        let vms = if now == Order::All { &self.guests[..] } else { &self.guests[at..=at] };
                        say(Up::Report(told(vms, now == Order::All, taken))).await?;
                    }
                    continue;
                }
            };
            match message {
                Some(Down::Welcome(_)) => say(Up::Report(told(&self.guests, true, taken))).await?,
                Some(Down::Ping(ping)) => say(Up::Pong(v1::Pong { nonce: ping.nonce, now_ms: 0 })).await?,
                Some(Down::Desired(desired)) => {
                    taken = desired.generation;
                    say(Up::Report(told(&[], false, taken))).await?;
                }
                Some(Down::Goodbye(goodbye)) => anyhow::bail!("{}", goodbye.message),
                _ => {}
            }
        }
    }
}

fn told(vms: &[ObservedVm], complete: bool, generation: u64) -> v1::Report {
    let vms = vms.iter().cloned().map(Into::into).collect();
    v1::Report { complete, vms, gone: Vec::new(), acts: Vec::new(), generation }
}
