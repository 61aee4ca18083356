//! Tests what the leader does when all its agents are slow.

/// The value of a metric without labels on one controller.
pub(crate) fn metric(fleet: &dunlin_tests::Fleet, controller: u64, name: &str) -> anyhow::Result<u64> {
    let text = String::from_utf8(fleet.curl(controller, "/metrics")?.output()?.stdout)?;
    Ok(text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim().parse()?)
}

mod long {
    use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
    use std::time::Duration;

    use anyhow::ensure;
    use dunlin_tests::process::Process;
    use dunlin_tests::{Fleet, FleetOptions, eventually};
    use rustix::process::Signal;

    /// Enough for the leader to judge by their pings.
    const HOSTS: u8 = 10;
    /// A starved agent stands still for the first time, and then runs for the second.
    const STARVED: (Duration, Duration) = (Duration::from_millis(1_370), Duration::from_millis(60));
    /// Several times what `doctor` takes to report an overload.
    const LIMIT: Duration = Duration::from_secs(120);

    #[test]
    fn writes_are_slowed_and_sessions_are_kept() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: HOSTS, drivers: "test" })?;
        let agents: Vec<_> =
            (1..=HOSTS).map(|number| fleet.agent(&format!("host-{number}"))).collect::<Result<_, _>>()?;
        let (stop, stopped) = mpsc::channel();
        let starving = std::thread::spawn(move || starve(&agents, &stopped));
        await_warning(&fleet, true)?;
        fleet.line("vm create during --driver test --start --wait")?;
        ensure!(super::metric(&fleet, 1, "dunlin_writes_delayed_total")? > 0, "no write has waited");

        drop(stop);
        starving.join().expect("it does not panic")?;
        await_warning(&fleet, false)?;
        assert_eq!(super::metric(&fleet, 1, "dunlin_session_opened_total")?, u64::from(HOSTS));
        Ok(())
    }

    fn starve(agents: &[Process], stop: &Receiver<()>) -> anyhow::Result<()> {
        while stop.recv_timeout(STARVED.1) == Err(RecvTimeoutError::Timeout) {
            agents.iter().try_for_each(|agent| agent.signal(Signal::STOP))?;
            std::thread::sleep(STARVED.0);
            agents.iter().try_for_each(|agent| agent.signal(Signal::CONT))?;
        }
        Ok(())
    }

    fn await_warning(fleet: &Fleet, is_expected: bool) -> anyhow::Result<()> {
        eventually("doctor follows the overload", LIMIT, || {
            let findings = fleet.line("doctor -o json").map_err(|e| e.to_string())?;
            if findings.contains("slowing writes") == is_expected { Ok(()) } else { Err(findings) }
        })
    }
}
