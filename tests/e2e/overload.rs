//! Tests what the leader does when all its agents are slow, or its callers too many.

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
        ensure!(fleet.metric(1, "dunlin_writes_delayed_total")? > 0, "no write has waited");

        drop(stop);
        starving.join().expect("it does not panic")?;
        await_warning(&fleet, false)?;
        assert_eq!(fleet.metric(1, "dunlin_session_opened_total")?, u64::from(HOSTS));
        Ok(())
    }

    #[test]
    fn three_times_the_writes_slow_only_callers() -> anyhow::Result<()> {
        let figures = dunlin_tests::overload::run(20, Duration::from_secs(300))?;
        println!("{figures:?}");
        ensure!(figures.acknowledged > 0.0, "no write was acknowledged");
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
