//! A machine that is too busy to answer in time is not taken for dead.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use dunlin_tests::{Fleet, eventually};

use super::FENCED_S;
use crate::ha::site::Site;

/// Minutes of load. `DUNLIN_LOAD_MINUTES` changes it (`make ha-load`).
const MINUTES: u64 = 1;
/// Threads that compute, for each processor.
const SPINNERS_PER_CPU: usize = 2;
/// Threads that write and sync, and how much each writes before it syncs, MiB.
const WRITERS: usize = 2;
const SYNC_MIB: u64 = 64;
/// Agents with the test driver: as many as a debug build serves on two cores. `DUNLIN_AGENTS` changes it (`make ha-load`).
const AGENTS: usize = 100;
/// Limit for all of them to connect.
const CONNECT_LIMIT: Duration = Duration::from_secs(180);

fn write_until(file: &Path, end: Instant) -> anyhow::Result<()> {
    let (file, block) = (std::fs::File::create(file)?, vec![7; 1 << 20]);
    while Instant::now() < end {
        (0..SYNC_MIB).try_for_each(|number| file.write_all_at(&block, number << 20))?;
        file.sync_all()?;
    }
    Ok(())
}

/// The disk has the pool, and the logs of the controllers.
#[test]
fn full_cpu_and_disk_load_kills_no_guest() -> anyhow::Result<()> {
    let minutes = std::env::var("DUNLIN_LOAD_MINUTES").map_or(Ok(MINUTES), |text| text.parse())?;
    let site = Site::with_size(3, 2, "short")?;
    let (guests, end) = (site.guests(), Instant::now() + Duration::from_secs(60 * minutes));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism()?.get() * SPINNERS_PER_CPU {
            scope.spawn(|| while Instant::now() < end {});
        }
        let files = (0..WRITERS).map(|number| site.folder.join(format!("load-{number}")));
        let writers: Vec<_> = files.map(|file| scope.spawn(move || write_until(&file, end))).collect();
        writers
            .into_iter()
            .try_for_each(|writer| writer.join().map_err(|_| anyhow::anyhow!("a writer has panicked"))?)
    })?;
    site.runs_on_for(1, || Ok(()))?;
    println!("load for {minutes} minutes: {} leases revoked", site.events("LeaseRevoked")?);
    assert_eq!((site.guests(), site.events("HostFenced")?), (guests, 0));
    Ok(())
}

/// An agent with the test driver. Killed when dropped.
struct Agent(Child);

impl Agent {
    fn start(fleet: &Fleet, endpoints: &[String], number: usize) -> anyhow::Result<Self> {
        let name = format!("played-{number}");
        let data = fleet.scratch().join(&name).display().to_string();
        let mut agent =
            fleet.command(&["agent", "--data-dir", &data, "--name", &name, "--driver", "test"])?;
        agent.args(endpoints.iter().flat_map(|endpoint| ["--controller", endpoint]));
        agent.env("DUNLIN_TOKEN", fleet.ok(&["token", "create"])?.trim());
        Ok(Self(agent.stdin(Stdio::null()).stderr(Stdio::null()).spawn()?))
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            tracing::error!("ending an agent: {error}");
        }
    }
}

#[test]
fn the_death_of_a_leader_with_many_agents_fences_nobody() -> anyhow::Result<()> {
    let agents = std::env::var("DUNLIN_AGENTS").map_or(Ok(AGENTS), |text| text.parse())?;
    let site = Site::with_size(3, 2, "short")?;
    let fleet = &site.fleet;
    let (endpoints, guests) = (fleet.endpoints()?, site.guests());
    let _agents: Vec<_> =
        (0..agents).map(|number| Agent::start(fleet, &endpoints, number)).collect::<Result<_, _>>()?;
    let await_sessions = || {
        eventually("every agent has connected", CONNECT_LIMIT, || {
            let count = fleet.leader().and_then(|leader| fleet.metric(leader, "dunlin_sessions"));
            let count = count.map_err(|e| e.to_string())?;
            (count == agents as u64 + 2).then_some(()).ok_or(format!("{count} have"))
        })
    };
    await_sessions()?;
    for _ in 0..2 {
        fleet.controller(fleet.leader()?)?.kill()?;
        let began = Instant::now();
        await_sessions()?;
        println!("{agents} agents were back {:.1} s after the leader's death", began.elapsed().as_secs_f64());
        site.runs_on_for(FENCED_S, || fleet.up())?;
        assert_eq!((site.events("LeaseRevoked")?, &site.guests()), (0, &guests));
    }
    Ok(())
}
