//! Tests that a process which stands still for a moment costs the cluster neither its leader nor a session, and that a leader which
//! stays silent is replaced.

use std::time::Duration;

use anyhow::ensure;
use dunlin_tests::process::Process;
use dunlin_tests::{Fleet, FleetOptions, eventually};
use rustix::process::Signal;

use crate::overload::metric;
use crate::site::LIMIT;

const HOSTS: u8 = 2;

fn cluster() -> anyhow::Result<Fleet> {
    Fleet::start(FleetOptions { controllers: 3, hosts: HOSTS, drivers: "test" })
}

fn await_event(fleet: &Fleet, reason: &str) -> anyhow::Result<()> {
    eventually(reason, LIMIT, || {
        let events = fleet.line("event list -o json").map_err(|e| e.to_string())?;
        if events.contains(&format!("\"{reason}\"")) { Ok(()) } else { Err(events) }
    })
}

#[test]
fn each_election_is_an_event_with_its_reason() -> anyhow::Result<()> {
    let fleet = cluster()?;
    fleet.line(&format!("controller transfer {}", fleet.leader()? % 3 + 1))?;
    await_event(&fleet, "LeaderTransferred")?;

    let hung = fleet.controller(fleet.leader()?)?;
    hung.signal(Signal::STOP)?;
    let replaced = await_event(&fleet, "LeaderSilent");
    hung.signal(Signal::CONT)?;
    replaced?;

    fleet.line("vm create web --driver test")?;
    fleet.controller(fleet.leader()?)?.kill()?;
    await_event(&fleet, "LeaderEnded")
}

mod long {
    use super::*;

    /// Stops these processes for a while, and checks that the term and all sessions are those of before.
    fn survives(fleet: &Fleet, name: &str, processes: &[Process], stall: Duration) -> anyhow::Result<()> {
        let leader = fleet.leader()?;
        let counts = || {
            anyhow::Ok([
                metric(fleet, leader, "dunlin_raft_term")?,
                metric(fleet, leader, "dunlin_session_opened_total")?,
            ])
        };
        let before = counts()?;
        processes.iter().try_for_each(|process| process.signal(Signal::STOP))?;
        std::thread::sleep(stall);
        processes.iter().try_for_each(|process| process.signal(Signal::CONT))?;
        // Each host has to answer for that.
        for host in 1..=HOSTS {
            fleet
                .line(&format!("vm create {name}-{host} --driver test --host host-{host} --start --wait"))?;
        }
        ensure!(
            (fleet.leader()?, counts()?) == (leader, before),
            "{name}: leader {leader} had {before:?}, and now {:?}",
            counts()?
        );
        Ok(())
    }

    #[test]
    fn a_stall_causes_no_election_and_ends_no_session() -> anyhow::Result<()> {
        let fleet = cluster()?;
        let leader = fleet.leader()?;
        let all = (1..=3).map(|id| fleet.controller(id)).collect::<Result<Vec<_>, _>>()?;
        for round in 0..3 {
            survives(
                &fleet,
                &format!("follower-{round}"),
                &[fleet.controller(leader % 3 + 1)?],
                Duration::from_secs(5),
            )?;
            survives(
                &fleet,
                &format!("leader-{round}"),
                &[fleet.controller(leader)?],
                Duration::from_millis(500),
            )?;
            survives(&fleet, &format!("all-{round}"), &all, Duration::from_millis(1_800))?;
        }
        survives(&fleet, "agent", &[fleet.agent("host-1")?], Duration::from_millis(7_500))
    }
}
