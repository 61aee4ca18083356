//! The loop that keeps the host as desired: after each change, and when somebody else has changed links or firewall.

mod controllers;
mod published;
mod stack;
mod storage;
mod throttle;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_model::Name;
use dunlin_model::network::{ClosedService, HostNetwork};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::controllers::resolve_controllers;
use self::stack::Stack;
pub(crate) use self::storage::{resolve_storage, watch_mounts};
pub(crate) use self::throttle::throttle_guests;
use crate::closed::Closed;
use crate::desired::{Desired, Report};
use crate::links::Links;
use crate::plan::{Plan, Topology};
use crate::stored::{Stored, Write};
use crate::{Error, floating};

/// How soon a flushed firewall or a removed link is noticed. It takes four system calls.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// How often everything is compared, for changes without an event: routes, flood entries, sysctls, ports that the host listens on.
const REVIEW_INTERVAL: Duration = Duration::from_secs(30);
/// The same after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// How long names of VMs on other hosts may be missing from the file. Each would otherwise cost an fsync on every host.
const STORE_INTERVAL: Duration = Duration::from_secs(5);
/// A plan reads all VMs in the table. So changes that no guest here waits for are collected for this long for each of them.
const PAUSE_PER_VM: Duration = Duration::from_micros(250);
/// The longest such pause, which delays changed rules.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The settings of one host.
#[derive(Clone, Debug)]
pub struct Config {
    /// The file that keeps the state between runs.
    pub file: PathBuf,
    /// The address from which it sends VXLAN.
    pub address: IpAddr,
    /// Whether the kernel is changed.
    pub mode: Mode,
    /// Names of networks that the agent defines by itself.
    pub reserved: BTreeSet<Name>,
    /// The file that names the resolvers to which DNS queries are forwarded.
    pub resolv_conf: PathBuf,
    /// The file that lists what is mounted, in the format of fstab(5).
    pub mount_table: PathBuf,
}

/// Whether a host sets networks up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It does.
    Kernel,
    /// Its guests are simulated and send nothing, so it has every network without any work.
    Simulated,
    /// It has no managed network.
    Off,
}

/// The result of a round.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// That of the desired state with which it began.
    pub(crate) generation: u64,
    /// Why nothing was set up.
    pub(crate) error: Option<String>,
    /// Why single ports were not, by their interfaces.
    pub(crate) failures: BTreeMap<String, String>,
}

/// What the loop shares with its callers.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) desired: watch::Sender<Desired>,
    pub(crate) outcome: watch::Sender<Outcome>,
    pub(crate) report: watch::Sender<Report>,
    /// Signals that another program has changed the firewall.
    pub(crate) foreign_changes: watch::Sender<()>,
}

pub(crate) async fn run(shared: &Shared) {
    let mut changes = shared.desired.subscribe();
    // Until then the host is left alone, and needs none of the programs.
    drop(changes.wait_for(|desired| has_work(desired, shared.config.mode)).await);
    let mut converger = Converger {
        shared,
        stack: None,
        stored: None,
        files: Stored::default(),
        store_at: None,
        review_at: Instant::now(),
    };
    loop {
        converger.round().await;
        collect_changes(shared).await;
        loop {
            tokio::select! {
                _ = changes.changed() => {
                    converger.store_at.get_or_insert(Instant::now() + STORE_INTERVAL);
                    break;
                }
                () = sleep(WATCH_INTERVAL), if shared.config.mode == Mode::Kernel || converger.store_at.is_some() => {
                    if converger.is_due() {
                        break;
                    }
                }
            }
        }
    }
}

/// Pauses between two rounds, unless somebody waits for the next one, or a floating address may have to follow its guest.
async fn collect_changes(shared: &Shared) {
    let (mut desired, done) = (shared.desired.subscribe(), shared.outcome.borrow().generation);
    let vms = u32::try_from(desired.borrow().table.vms.len()).unwrap_or(u32::MAX);
    let pause = PAUSE_MAX.min(PAUSE_PER_VM * vms);
    let is_urgent = |desired: &Desired| {
        desired.generation > done || desired.attachments.values().any(|nic| nic.port.floating.is_some())
    };
    drop(timeout(pause, desired.wait_for(is_urgent)).await);
}

fn has_work(desired: &Desired, mode: Mode) -> bool {
    let mut servers = desired.table.closed.iter().chain(&desired.mounted);
    !desired.table.networks.is_empty()
        || !desired.attachments.is_empty()
        || desired.generation > 0
        || (mode != Mode::Simulated && servers.any(|server| server.service != ClosedService::MountedNfs))
}

struct Converger<'a> {
    shared: &'a Shared,
    stack: Option<Stack>,
    /// The plan that follows from the file.
    stored: Option<Plan>,
    files: Stored,
    store_at: Option<Instant>,
    review_at: Instant,
}

impl Converger<'_> {
    fn is_due(&mut self) -> bool {
        self.stack.as_mut().is_some_and(Stack::may_have_drifted)
            || self.store_at.into_iter().chain([self.review_at]).any(|at| at <= Instant::now())
    }

    async fn round(&mut self) {
        let Shared { config, desired, outcome, report, .. } = self.shared;
        let (generation, mut plan) = {
            let desired = desired.borrow();
            (desired.generation, Plan::of(&desired, config.address))
        };
        let is_review = self.review_at <= Instant::now();
        if is_review {
            self.review_at = Instant::now() + REVIEW_INTERVAL;
        }
        // First, or the next agent would bring back what this round removes. A full disk does not keep rules from changing.
        let is_late = self.store_at.is_some_and(|at| at <= Instant::now());
        let stored =
            if is_late || self.stored.as_ref() != Some(&plan) { self.store(&plan).await } else { Ok(()) };
        let warnings = published::withhold_busy(&mut plan.topology);
        let is_awaited = generation > outcome.borrow().generation;
        let links = self.apply(&plan, is_review || is_awaited).await;
        let mut new = report_of(config, &plan.topology, &links, warnings);
        add_losses(&mut new, &desired.borrow());
        let range = desired.borrow().table.floating_range;
        if let Ok(Some(links)) = links {
            let lan = range.and_then(|range| floating::lan(&links.kernel, range));
            desired.send_if_modified(|desired| {
                std::mem::replace(&mut desired.floating_lan, lan) != desired.floating_lan
            });
        }
        new.networking.has_floating_range =
            range.is_some() && (config.mode == Mode::Simulated || desired.borrow().floating_lan.is_some());
        new.closed_ports_problem = closed_ports_problem(&plan.closed, links.as_ref().err());
        let failures =
            links.as_ref().ok().copied().flatten().map(|links| links.failures.clone()).unwrap_or_default();
        let error = links.and(stored).err().map(|error| error.to_string());
        if error.is_some() || !failures.is_empty() {
            self.review_at = self.review_at.min(Instant::now() + RETRY_INTERVAL);
        }
        if new != *report.borrow() {
            for (name, state) in new.networks.iter().filter(|(_, state)| **state != HostNetwork::default()) {
                tracing::warn!(network = %name, state.problem, state.warning, "a network does not fully work");
            }
            report.send_replace(new);
            self.store_at = Some(Instant::now());
        }
        outcome.send_replace(Outcome { generation, error, failures });
    }

    /// None: this host has no links.
    async fn apply(&mut self, plan: &Plan, is_thorough: bool) -> Result<Option<&Links>, Error> {
        let stack = match (self.shared.config.mode, &mut self.stack) {
            (Mode::Simulated, _) => return Ok(None),
            (Mode::Off, _) => {
                return Err(Error::Unusable("its agent runs with --no-managed-networks".to_owned()));
            }
            (Mode::Kernel, Some(stack)) => stack,
            (Mode::Kernel, none) => none.insert(Stack::open().await?),
        };
        stack.converge(self.shared, plan, is_thorough).await.map(Some)
    }

    async fn store(&mut self, plan: &Plan) -> Result<(), Error> {
        let Shared { config, desired, report, .. } = self.shared;
        (self.store_at, self.stored) = (None, None);
        let mut planned = None;
        desired.send_if_modified(|desired| {
            planned = Some(Write::of(desired, &report.borrow(), &std::mem::take(&mut self.files)));
            false
        });
        let ((write, files), path) = (planned.expect("the closure has run"), config.file.clone());
        crate::error::blocking(&format!("write {}", config.file.display()), move || write.carry_out(&path))
            .await?;
        (self.stored, self.files) = (Some(plan.clone()), files);
        Ok(())
    }
}

/// `warnings` are by the numbers of the networks.
fn report_of(
    config: &Config,
    topology: &Topology,
    links: &Result<Option<&Links>, Error>,
    mut warnings: BTreeMap<u32, String>,
) -> Report {
    let mut report = Report::default();
    if let Ok(Some(links)) = links
        && !topology.networks.is_empty()
    {
        report.networking.wireguard_key.clone_from(&links.wireguard_key);
        report.networking.published =
            topology.attachments.values().flat_map(|nic| nic.port.publish.clone()).collect();
        report.other_addresses = links.kernel.addresses_besides(config.address);
        for (interface, failure) in &links.failures {
            warnings.extend(
                topology
                    .attachments
                    .get(interface)
                    .map(|port| (port.network.vni, format!("{interface}: {failure}"))),
            );
        }
    }
    for (name, network) in &topology.networks {
        let unusable = |problem| HostNetwork { problem, ..HostNetwork::default() };
        let mut state = match links {
            _ if config.reserved.contains(name) => {
                unusable(format!("its agent has another network with this name, from --network {name}"))
            }
            Err(error) => unusable(error.to_string()),
            Ok(links) => {
                links.and_then(|links| links.networks.get(&network.vni)).cloned().unwrap_or_default()
            }
        };
        if let Some(warning) = warnings.remove(&network.vni).filter(|_| state.problem.is_empty()) {
            state.warning = warning;
        }
        report.networks.insert(name.clone(), state);
    }
    report
}

/// Adds what guests are losing. That hides any other warning.
fn add_losses(report: &mut Report, desired: &Desired) {
    let conflicts = desired.attachments.values().filter_map(|nic| {
        let (address, other) = desired.floating_conflicts.get_key_value(&nic.port.floating?)?;
        Some((
            &nic.port.network,
            format!("the floating address {address} is not used, because {} on the LAN has it", (*other)?),
        ))
    });
    let throttled = desired.throttled.iter().filter_map(|address| {
        let port = desired.table.ports().find(|port| port.addresses().any(|own| own == *address))?;
        let why = "it is filling the host's conntrack table (nf_conntrack_max)";
        Some((&port.network, format!("{address} cannot open more connections: {why}")))
    });
    for (name, loss) in
        desired.blocked.iter().map(|(name, text)| (name, text.clone())).chain(conflicts).chain(throttled)
    {
        if let Some(state) = report.networks.get_mut(name).filter(|state| !state.degraded) {
            (state.warning, state.degraded) = (loss, true);
        }
    }
}

fn closed_ports_problem(closed: &Closed, error: Option<&Error>) -> String {
    match (error.filter(|_| !closed.is_empty()), closed.unknown.first()) {
        (Some(error), _) => error.to_string(),
        (None, Some(name)) => format!("the name {name} cannot be resolved there"),
        (None, None) => String::new(),
    }
}
