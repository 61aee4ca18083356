//! Tests that a process which stands still for a moment costs the cluster neither its leader nor a session, and that a leader which
//! stays silent is replaced.

use std::time::Duration;

use anyhow::ensure;
use dunlin_tests::process::Process;
use dunlin_tests::{Fleet, FleetOptions, eventually};
use rustix::process::Signal;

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

#[test]
fn a_new_leader_resumes_sessions_without_a_commit_or_a_complete_set() -> anyhow::Result<()> {
    let fleet = cluster()?;
    let start = |name: &str, host: u8| {
        fleet.line(&format!("vm create {name}-{host} --driver test --host host-{host} --start --wait"))
    };
    (1..=HOSTS).try_for_each(|host| start("before", host).map(drop))?;
    let session = || anyhow::Ok(fleet.json(&["host", "show", "host-1"])?["status"]["session"].as_u64());
    let (before, next) = (session()?, fleet.leader()? % 3 + 1);
    fleet.line(&format!("controller transfer {next}"))?;
    eventually("every host has its desired set", LIMIT, || {
        let sent = fleet.metric(next, "dunlin_session_desired_sets_total");
        sent.ok().filter(|sent| *sent >= HOSTS.into()).ok_or_else(String::new)
    })?;
    let counts = ["resumed", "assignments"]
        .map(|what| fleet.metric(next, &format!("dunlin_session_{what}_total")).ok());
    assert_eq!((session()?, counts), (before, [Some(HOSTS.into()), Some(0)]));
    (1..=HOSTS).try_for_each(|host| start("after", host).map(drop))?;
    fleet.line("vm destroy before-1 --wait")?;

    fleet.agent("host-1")?.kill()?;
    fleet.up()?;
    start("restarted", 1)?;
    ensure!(session()? > before, "another process has resumed the session");
    Ok(())
}

mod long {
    use std::process::{Command, Stdio};

    use anyhow::Context as _;
    use dunlin_tests::played::Players;
    use serde_json::json;

    use super::*;

    /// Stops these processes for a while.
    fn survives(fleet: &Fleet, name: &str, processes: &[Process], stall: Duration) -> anyhow::Result<()> {
        keeps_leader_and_sessions(fleet, name, || {
            processes.iter().try_for_each(|process| process.signal(Signal::STOP))?;
            std::thread::sleep(stall);
            processes.iter().try_for_each(|process| process.signal(Signal::CONT))
        })
    }

    /// Each host needs a session for that.
    fn start_on_each_host(fleet: &Fleet, name: &str) -> anyhow::Result<()> {
        (1..=HOSTS).try_for_each(|host| {
            fleet
                .line(&format!("vm create {name}-{host} --driver test --host host-{host} --start --wait"))
                .map(drop)
        })
    }

    /// Checks that the term and all sessions after a disturbance are those of before.
    fn keeps_leader_and_sessions(
        fleet: &Fleet,
        name: &str,
        disturb: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let leader = fleet.leader()?;
        let counts = || {
            anyhow::Ok([
                fleet.metric(leader, "dunlin_raft_term")?,
                fleet.metric(leader, "dunlin_session_opened_total")?,
            ])
        };
        let before = counts()?;
        disturb()?;
        start_on_each_host(fleet, name)?;
        ensure!(
            (fleet.leader()?, counts()?) == (leader, before),
            "{name}: leader {leader} had {before:?}, and now {:?}",
            counts()?
        );
        Ok(())
    }

    #[test]
    fn a_leader_that_gets_its_majority_back_blames_no_host() -> anyhow::Result<()> {
        /// Longer than an agent may be away.
        const STALL: Duration = Duration::from_secs(12);
        let fleet = cluster()?;
        let leader = fleet.leader()? % 3 + 1;
        fleet.line(&format!("controller transfer {leader}"))?;
        await_event(&fleet, "LeaderTransferred")?;
        let followers = [fleet.controller(leader % 3 + 1)?, fleet.controller((leader + 1) % 3 + 1)?];
        followers.iter().try_for_each(|process| process.signal(Signal::STOP))?;
        std::thread::sleep(STALL);
        followers.iter().try_for_each(|process| process.signal(Signal::CONT))?;
        start_on_each_host(&fleet, "after")?;
        let events = fleet.line("event list -o json")?;
        let counts = ["\"LeaderTransferred\"", "\"HostDown\""].map(|reason| events.matches(reason).count());
        ensure!((fleet.leader()?, counts) == (leader, [1, 0]), "{events}");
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

    /// The leader is silent until the agent has sent an HTTP/2 ping. The response then waits in the socket of the stalled agent.
    #[test]
    fn an_agent_that_stalls_after_its_leader_reads_its_socket() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: HOSTS, drivers: "test" })?;
        let (leader, agent) = (fleet.controller(1)?, fleet.agent("host-1")?);
        keeps_leader_and_sessions(&fleet, "both", || {
            leader.signal(Signal::STOP)?;
            std::thread::sleep(Duration::from_millis(3_100));
            agent.signal(Signal::STOP)?;
            leader.signal(Signal::CONT)?;
            std::thread::sleep(Duration::from_secs(5));
            agent.signal(Signal::CONT)
        })
    }

    /// Delays the next sync of a controller's log by 0.7 s, and writes until that has happened.
    fn delay_sync(fleet: &Fleet, controller: u64) -> anyhow::Result<()> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", fleet.controller(controller)?.pid))?;
        let is_writer = |thread: &std::fs::DirEntry| {
            std::fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"raft-log\n")
        };
        let writer = threads.flatten().find(is_writer).context("the thread that writes the log")?.file_name();
        let trace = fleet.scratch().join(format!("syncs-{controller}"));
        let mut strace = Command::new("strace");
        strace.args([
            "-q",
            "-e",
            "trace=fdatasync,fsync",
            "-e",
            "inject=fdatasync,fsync:delay_exit=700000:when=1",
        ]);
        let mut strace = strace.arg("-o").arg(&trace).arg("-p").arg(writer).stdin(Stdio::null()).spawn()?;
        let delayed = eventually("a sync is delayed", LIMIT, || {
            fleet.line("token create").map_err(|e| e.to_string())?;
            let syncs = std::fs::read_to_string(&trace).unwrap_or_default();
            if syncs.contains("DELAYED") && syncs.lines().count() > 1 { Ok(()) } else { Err(syncs) }
        });
        strace.kill()?;
        strace.wait()?;
        delayed
    }

    #[test]
    fn a_slow_sync_causes_no_election() -> anyhow::Result<()> {
        let fleet = cluster()?;
        (1..=3).try_for_each(|id| {
            keeps_leader_and_sessions(&fleet, &format!("sync-{id}"), || delay_sync(&fleet, id))
        })
    }

    #[test]
    fn twenty_thousand_vms_at_once_cause_no_election() -> anyhow::Result<()> {
        const PLAYED: usize = 100;
        let fleet = cluster()?;
        let (leader, _players) = (fleet.leader()?, Players::join(&fleet, "host-1", 0..PLAYED)?);
        eventually("every host has a session", LIMIT, || {
            let sessions = fleet.metric(leader, "dunlin_session_opened_total");
            sessions.ok().filter(|now| *now >= PLAYED as u64 + u64::from(HOSTS)).ok_or_else(String::new)
        })?;
        keeps_leader_and_sessions(&fleet, "apply", || {
            fleet.apply_vms(20_000, &json!({"driver": "test", "mem_mib": 64}))
        })
    }
}
