//! Whether the leader's costs grow faster than the cluster: a storm of starts at several sizes, and then the death of the leader.
//!
//! It fails if a VM is restarted or moved, or if an acknowledged write is lost.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::ensure;
use dunlin_client::{ConnectOptions, idempotency_key};
use dunlin_model::{Kind, Object};
use dunlin_proto::v1;
use dunlin_tests::played::{self, Players};
use serde_json::{Value, json};

use super::play::HOSTS_PER_THREAD;
use super::{Bed, CALM, LIMIT, VMS_PER_HOST, chosen_hosts, counted};
use crate::writes::{cpu_us, new_vm};

/// Numbers of hosts. `DUNLIN_HOSTS` names another one.
const SIZES: [usize; 3] = [250, 1_000, 2_500];
/// The same for the comparison of VMs with and without NICs.
const NIC_HOSTS: usize = 600;
/// Requests for each kind of page, and its rows.
const PAGES: (usize, u32) = (101, 20);
/// Hosts that join at a time.
const JOINS_MAX: usize = 100;
/// Writes before the leader's death, and after it.
const WRITES: usize = 50;
/// Pause between two readings of metrics, which cost time for each VM.
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// In a large cluster the pause is so many times as long as a reading.
const PAUSE_PER_POLL: u32 = 8;
/// The metric of running VMs.
const RUNNING: &str = "dunlin_objects{kind=\"Vm\",phase=\"Running\"}";

pub(crate) fn run() -> anyhow::Result<()> {
    let heads =
        ["hosts", "VMs", "`apply` s", "all run, s", "leader's CPU, us a VM", "leader's KiB a host", "a VM"];
    println!(
        "| {} | sessions lost | first write after `kill -9`, s | all agents back, s | a page by project, host, phase, ms |",
        heads.join(" | ")
    );
    println!("{}|", "| --- ".repeat(heads.len() + 4));
    chosen_hosts().map_or(SIZES.to_vec(), |hosts| vec![hosts]).into_iter().try_for_each(measure)
}

fn measure(hosts: usize) -> anyhow::Result<()> {
    let (bed, vms) = (Bed::for_players(hosts)?, hosts * VMS_PER_HOST);
    let first = bed.fleet.leader()?;
    let leader = bed.fleet.controller(first)?;
    let alone_kib = leader.rss_kib()?;
    let _agents = join(&bed, first, 0..hosts)?;
    std::thread::sleep(CALM);
    let (idle_kib, idle_us, began) = (leader.rss_kib()?, cpu_us(&[leader.pid])?, apply(&bed, vms, &[])?);
    let applied_s = began.elapsed().as_secs_f64();
    let follower = first % 3 + 1;
    bed.unless_void(|| await_metric(&bed, follower, RUNNING, vms))?;
    let (running_s, vm_us) = (began.elapsed().as_secs_f64(), (cpu_us(&[leader.pid])? - idle_us) / vms as f64);
    std::thread::sleep(CALM);
    let per =
        |more_kib: u64, less_kib: u64, count: usize| more_kib.saturating_sub(less_kib) as f64 / count as f64;
    let (host_kib, vm_kib) = (per(idle_kib, alone_kib, hosts), per(leader.rss_kib()?, idle_kib, vms));
    let lost = counted(&socket(&bed, first), "dunlin_session_ended_total")? as u64;
    let last = bed.fleet.leader()?;
    if last != first {
        println!(
            "The leader has changed under the load: CPU and memory in the next row are those of the first one."
        );
    }
    await_metric(&bed, last, "dunlin_sessions", hosts)?;
    let pages = pages_ms(&bed)?;
    let (write_s, back_s) = kill_leader(&bed, last)?;
    println!(
        "| {hosts} | {vms} | {applied_s:.1} | {running_s:.1} | {vm_us:.0} | {host_kib:.0} | {vm_kib:.1} | {lost} | {write_s:.2} | {back_s:.1} | {pages:.1?} |"
    );
    Ok(())
}

/// A storm of VMs that are all on one overlay and in one security group, beside one without NICs.
pub(crate) fn with_nics() -> anyhow::Result<()> {
    let (hosts, mut bare_s) = (chosen_hosts().unwrap_or(NIC_HOSTS), None);
    println!(
        "| NICs of each VM, on {hosts} hosts | all run, s | ratio | leader's CPU, s | sessions lost |\n{}|",
        "| --- ".repeat(5)
    );
    for nics in [vec![], vec![json!({"network": {"network": "all"}, "groups": ["all"]})]] {
        let bed = Bed::for_players(hosts)?;
        bed.fleet.line("network create all --subnet 10.0.0.0/16")?;
        bed.fleet.ok(&["security-group", "create", "all", "--allow", "any from all"])?;
        let leader = bed.fleet.leader()?;
        let (_agents, pid) = (join(&bed, leader, 0..hosts)?, bed.fleet.controller(leader)?.pid);
        std::thread::sleep(CALM);
        let (idle_us, began) = (cpu_us(&[pid])?, apply(&bed, hosts * VMS_PER_HOST, &nics)?);
        bed.unless_void(|| await_metric(&bed, leader % 3 + 1, RUNNING, hosts * VMS_PER_HOST))?;
        let (took_s, cpu_s) = (began.elapsed().as_secs_f64(), (cpu_us(&[pid])? - idle_us) / 1e6);
        let lost = counted(&socket(&bed, leader), "dunlin_session_ended_total")? as u64;
        println!(
            "| {} | {took_s:.1} | {:.2} | {cpu_s:.1} | {lost} |",
            nics.len(),
            took_s / *bare_s.get_or_insert(took_s)
        );
    }
    Ok(())
}

/// The median time for a page of VMs with totals, by project, by host and by phase.
fn pages_ms(bed: &Bed) -> anyhow::Result<Vec<f64>> {
    let median = |filter: v1::ListRequest| {
        let (count, limit) = PAGES;
        let request = v1::ListRequest { kind: v1::Kind::Vm.into(), limit, totals: true, ..filter };
        let times = (0..count).map(|_| {
            let began = Instant::now();
            let page = bed.runtime.block_on(bed.api.clone().list(request.clone()))?;
            ensure!(!page.get_ref().objects.is_empty(), "no VM matches {request:?}");
            Ok(began.elapsed().as_secs_f64() * 1e3)
        });
        Ok(crate::median_and_worst(times.collect::<Result<_, _>>()?).0)
    };
    let filters = [
        v1::ListRequest { project: "default".into(), ..Default::default() },
        v1::ListRequest { field_selector: "status.host_name=played-0".into(), ..Default::default() },
        v1::ListRequest { phase: "Running".into(), ..Default::default() },
    ];
    filters.into_iter().map(median).collect()
}

/// Some hosts: the processes of real agents, and played ones. They die when this is dropped.
pub(super) struct Agents(Vec<Child>, Option<Players>);

impl Drop for Agents {
    fn drop(&mut self) {
        self.0.iter_mut().for_each(|process| drop(process.kill()));
        self.0.iter_mut().for_each(|process| drop(process.wait()));
    }
}

/// Starts these hosts, and waits for their sessions. Those with lower numbers have theirs already.
///
/// Few real agents share a process. Otherwise a low-priority thread of one agent holds up all others while it has a lock on their memory.
pub(super) fn join(bed: &Bed, leader: u64, hosts: Range<usize>) -> anyhow::Result<Agents> {
    let (mut agents, first_played) = (Agents(Vec::new(), None), bed.real_hosts.clamp(hosts.start, hosts.end));
    for joined in (hosts.start..first_played).step_by(JOINS_MAX) {
        let all = first_played.min(joined + JOINS_MAX);
        for first in (joined..all).step_by(HOSTS_PER_THREAD) {
            agents
                .0
                .push(bed.start("play-hosts", &bed.tokens_of(first..all.min(first + HOSTS_PER_THREAD))?)?);
        }
        await_metric(bed, leader, "dunlin_sessions", all)?;
    }
    if first_played < hosts.end {
        agents.1 = Some(Players::join(&bed.fleet, &played::name(0), first_played..hosts.end)?);
        await_metric(bed, leader, "dunlin_sessions", hosts.end)?;
    }
    Ok(agents)
}

pub(super) fn connect(bed: &Bed) -> anyhow::Result<dunlin_client::Fleet> {
    let options =
        ConnectOptions { contexts: bed.fleet.scratch().join("contexts.yaml"), ..ConnectOptions::default() };
    Ok(bed.runtime.block_on(async { options.connect() })?.fleet)
}

/// Applies a file of VMs that are to run. Returns when the command began.
fn apply(bed: &Bed, vms: usize, nics: &[Value]) -> anyhow::Result<Instant> {
    let spec = json!({"driver": "test", "mem_mib": 64, "power": "running", "nics": nics});
    let began = Instant::now();
    bed.fleet.apply_vms(vms as u64, &spec)?;
    Ok(began)
}

/// Seconds from the death of the leader until the next write is acknowledged, and until every agent has a session again.
pub(super) fn kill_leader(bed: &Bed, leader: u64) -> anyhow::Result<(f64, f64)> {
    let client = connect(bed)?;
    let write = |number: usize| {
        let object = Some(new_vm(&format!("w{number}")));
        let request = v1::CreateRequest { idempotency_key: idempotency_key(), object, dry_run: false };
        bed.runtime.block_on(client.object(async |mut api| api.create(request.clone()).await)).map(drop)
    };
    let running = || -> anyhow::Result<BTreeSet<_>> {
        let all = bed.runtime.block_on(client.list(Kind::Vm, false))?.objects.into_iter();
        let status = |object| match object {
            Object::Vm(vm) => {
                Some((vm.metadata.name, vm.status.host, vm.status.incarnation, vm.status.phase.to_string()))
            }
            _ => None,
        };
        Ok(all.filter_map(status).collect())
    };
    (0..WRITES).try_for_each(write)?;
    let (before, process) = (running()?, bed.fleet.controller(leader)?);
    let killed = Instant::now();
    process.signal(rustix::process::Signal::KILL)?;
    write(WRITES)?;
    let write_s = killed.elapsed().as_secs_f64();
    await_metric(bed, bed.fleet.leader()?, "dunlin_sessions", bed.hosts)?;
    let back_s = killed.elapsed().as_secs_f64();
    (WRITES + 1..2 * WRITES).try_for_each(write)?;
    std::thread::sleep(CALM);
    let after = running()?;
    let changed = before.difference(&after).count();
    ensure!(
        (changed, after.len()) == (0, before.len() + WRITES),
        "{changed} VMs have changed; {} exist",
        after.len()
    );
    Ok((write_s, back_s))
}

pub(super) fn socket(bed: &Bed, controller: u64) -> PathBuf {
    bed.fleet.dir().join(format!("controller-{controller}/data/admin.sock"))
}

pub(super) fn await_metric(bed: &Bed, controller: u64, name: &str, expected: usize) -> anyhow::Result<()> {
    let (socket, began, mut last) = (socket(bed, controller), Instant::now(), 0);
    loop {
        let polled = Instant::now();
        let found = counted(&socket, name)? as usize;
        if found == expected {
            return Ok(());
        }
        ensure!(began.elapsed() < LIMIT, "{name} is {found}, not {expected}");
        if name == RUNNING && std::mem::replace(&mut last, found) == found {
            ensure!(
                counted(&socket, &RUNNING.replace("Running", "Failed"))? as usize == 0,
                "VMs have failed"
            );
        }
        std::thread::sleep(POLL_PAUSE.max(polled.elapsed() * PAUSE_PER_POLL));
    }
}
