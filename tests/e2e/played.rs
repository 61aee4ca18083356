//! Tests that played hosts send what real agents send, so that benchmarks with them mean something.

mod long {
    use std::collections::BTreeMap;

    use anyhow::ensure;
    use dunlin_tests::played::{Players, name};
    use dunlin_tests::{Fleet, FleetOptions, eventually, pool};

    use crate::site::LIMIT;

    const VMS: usize = 6;
    /// Pings of both hosts together during a rest: enough for several samples.
    const PINGS: u64 = 20;
    const KINDS: [&str; 7] =
        ["report", "lease", "capabilities", "unmanaged", "pong", "renew_lease", "samples"];
    /// Timing decides which stages of a real guest share a report.
    const FACTOR_MAX: u64 = 2;

    /// The number and the bytes of the messages of each kind.
    type Tally = BTreeMap<&'static str, [u64; 2]>;

    fn tally(fleet: &Fleet, during: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<Tally> {
        let read = |kind| {
            let of =
                |metric| fleet.metric(1, &format!("dunlin_session_{metric}_total{{message=\"{kind}\"}}"));
            anyhow::Ok((kind, [of("messages")?, of("message_bytes")?]))
        };
        let before: Tally = KINDS.into_iter().map(read).collect::<Result<_, _>>()?;
        during()?;
        let since = |(kind, [count, bytes]): (_, [u64; 2])| {
            (kind, [count - before[kind][0], bytes - before[kind][1]])
        };
        KINDS.into_iter().map(|kind| read(kind).map(since)).collect()
    }

    fn rest(fleet: &Fleet) -> anyhow::Result<()> {
        let pongs = || fleet.metric(1, "dunlin_session_messages_total{message=\"pong\"}");
        let enough = pongs()? + PINGS;
        eventually("the hosts answer pings", LIMIT, || {
            pongs().ok().filter(|now| *now >= enough).map(drop).ok_or_else(String::new)
        })
    }

    /// Starts VMs on the first host, moves them to the second, backs them up, and lets them run.
    fn work(fleet: &Fleet, [from, to]: [&str; 2]) -> anyhow::Result<Vec<(&'static str, Tally)>> {
        let each = |command: &str| {
            (0..VMS).try_for_each(|vm| fleet.line(&command.replace("VM", &format!("g{vm}"))).map(drop))
        };
        fleet.line("pool set nas --trust-locks on")?;
        fleet.line("network create blue --subnet 10.90.0.0/24")?;
        fleet.line(&format!("host cordon {to}"))?;
        let create = "vm create VM --driver test --mem-mib 64 --disk pool=nas,size=8 --nic network=blue --ha --start --wait --wait-s 30";
        let starts = tally(fleet, || each(create))?;
        fleet.line(&format!("host uncordon {to}"))?;
        ensure!(fleet.vm("g0")?.status.host_name.is_some_and(|host| host.as_str() == from));
        Ok(vec![
            ("starts", starts),
            ("migrations", tally(fleet, || each(&format!("vm migrate VM --to {to} --wait --wait-s 30")))?),
            ("backups", tally(fleet, || each("vm backup VM --to nas --wait --wait-s 30"))?),
            ("rest", tally(fleet, || rest(fleet))?),
        ])
    }

    fn cluster(hosts: u8) -> anyhow::Result<Fleet> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts, drivers: "test" })?;
        pool::share(&fleet, "nas", hosts.into())?;
        Ok(fleet)
    }

    #[test]
    fn played_hosts_send_what_agents_send() -> anyhow::Result<()> {
        let real = work(&cluster(2)?, ["host-1", "host-2"])?;
        let fleet = cluster(1)?;
        let _players = Players::join(&fleet, "host-1", 0..2)?;
        pool::ready_on(&fleet, "nas", 3)?;
        fleet.line("host cordon host-1")?;
        fleet.agent("host-1")?.kill()?;
        let played = work(&fleet, [&name(0), &name(1)])?;
        println!("real: {real:?}\nplayed: {played:?}");
        for ((phase, real), (_, played)) in real.iter().zip(&played) {
            // The others follow the clock, and real work takes longer.
            let kinds =
                if *phase == "rest" { &["pong", "renew_lease", "samples"][..] } else { &["report", "lease"] };
            for kind in kinds {
                let is_near = |at: usize| {
                    real[kind][at].max(played[kind][at]) <= FACTOR_MAX * real[kind][at].min(played[kind][at])
                };
                ensure!(
                    is_near(0) && is_near(1),
                    "{phase}, {kind}: agents {:?}, played hosts {:?}",
                    real[kind],
                    played[kind]
                );
            }
        }
        Ok(())
    }
}
