//! Whether the leader's costs grow faster than the cluster: a storm of starts at several sizes, and then the death of the leader.
//!
//! It fails if a VM is restarted or moved, or if an acknowledged write is lost.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dunlin_client::{ConnectOptions, idempotency_key};
use dunlin_model::{Kind, Object};
use dunlin_proto::v1;
use serde_json::json;

use super::{Bed, CALM, LIMIT, VMS_PER_HOST, counted};
use crate::writes::{cpu_us, new_vm};

/// Numbers of hosts. `DUNLIN_HOSTS` names another one.
const SIZES: [usize; 3] = [250, 1_000, 2_500];
/// Hosts that join at a time: a cluster keeps at most 1,024 unused tokens.
const JOINS_MAX: usize = 1_000;
/// Writes before the leader's death, and after it.
const WRITES: usize = 50;
/// Pause between two readings of metrics, which cost time for each VM.
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// In a large cluster the pause is so many times as long as a reading.
const PAUSE_PER_POLL: u32 = 8;

pub(crate) fn run() -> anyhow::Result<()> {
    let heads =
        ["hosts", "VMs", "`apply` s", "all run, s", "leader's CPU, us a VM", "leader's KiB a host", "a VM"];
    println!(
        "| {} | sessions lost | first write after `kill -9`, s | all agents back, s |",
        heads.join(" | ")
    );
    println!("{}|", "| --- ".repeat(heads.len() + 3));
    let only = std::env::var("DUNLIN_HOSTS").ok().and_then(|text| text.parse().ok());
    only.map_or(SIZES.to_vec(), |hosts| vec![hosts]).into_iter().try_for_each(measure)
}

fn measure(hosts: usize) -> anyhow::Result<()> {
    let (bed, vms) = (Bed::with_controllers(3, hosts)?, hosts * VMS_PER_HOST);
    let first = bed.fleet.leader()?;
    let leader = bed.fleet.controller(first)?;
    let alone_kib = leader.rss_kib()?;
    let mut agents = join(&bed, first, 0..hosts)?;
    std::thread::sleep(CALM);
    let (idle_kib, idle_us, began) = (leader.rss_kib()?, cpu_us(&[leader.pid])?, apply(&bed, vms)?);
    let applied_s = began.elapsed().as_secs_f64();
    let follower = first % 3 + 1;
    await_metric(&bed, follower, "dunlin_objects{kind=\"Vm\",phase=\"Running\"}", vms)?;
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
    let (write_s, back_s) = kill_leader(&bed, last)?;
    println!(
        "| {hosts} | {vms} | {applied_s:.1} | {running_s:.1} | {vm_us:.0} | {host_kib:.0} | {vm_kib:.1} | {lost} | {write_s:.2} | {back_s:.1} |"
    );
    agents.kill()?;
    Ok(agents.wait().map(drop)?)
}

/// Starts these hosts in one process, and waits for their sessions. Those with lower numbers have theirs already.
pub(super) fn join(bed: &Bed, leader: u64, hosts: Range<usize>) -> anyhow::Result<Child> {
    let mut agents = bed.start("play-hosts", "")?;
    for joined in hosts.clone().step_by(JOINS_MAX) {
        let all = hosts.end.min(joined + JOINS_MAX);
        agents.stdin.as_mut().context("its input")?.write_all(bed.tokens_of(joined..all)?.as_bytes())?;
        await_metric(bed, leader, "dunlin_sessions", all)?;
    }
    Ok(agents)
}

pub(super) fn connect(bed: &Bed) -> anyhow::Result<dunlin_client::Fleet> {
    let options =
        ConnectOptions { contexts: bed.fleet.scratch().join("contexts.yaml"), ..ConnectOptions::default() };
    Ok(bed.runtime.block_on(async { options.connect() })?.fleet)
}

/// Applies a file of VMs that are to run. Returns when the command began.
fn apply(bed: &Bed, vms: usize) -> anyhow::Result<Instant> {
    let spec = json!({"driver": "test", "mem_mib": 64, "power": "running"});
    let items: Vec<_> = (0..vms)
        .map(|n| json!({"kind": "Vm", "metadata": {"name": format!("g{n}")}, "spec": spec}))
        .collect();
    let file = bed.fleet.scratch().join("vms.json");
    std::fs::write(&file, json!({"kind": "List", "items": items}).to_string())?;
    let began = Instant::now();
    bed.fleet.ok(&["apply", "-f", &file.to_string_lossy()])?;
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
    let (socket, began) = (socket(bed, controller), Instant::now());
    loop {
        let polled = Instant::now();
        let found = counted(&socket, name)? as usize;
        if found == expected {
            return Ok(());
        }
        ensure!(began.elapsed() < LIMIT, "{name} is {found}, not {expected}");
        std::thread::sleep(POLL_PAUSE.max(polled.elapsed() * PAUSE_PER_POLL));
    }
}
