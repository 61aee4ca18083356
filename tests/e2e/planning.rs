//! Advice and replays from the history of load, and VMs that are created together.

use dunlin_tests::{Fleet, FleetOptions};

const OPTIONS: FleetOptions = FleetOptions { controllers: 1, hosts: 3, drivers: "test" };
/// Each of them needs a host of its own.
const APART: &str = "vm create db --driver test --memory 64 --label app=db --apart-from app=db --start";

fn refusal(fleet: &Fleet, line: &str) -> anyhow::Result<String> {
    let output = fleet.run(&Vec::from_iter(line.split(' ')))?;
    anyhow::ensure!(output.status != 0, "{line}: {}", output.stdout);
    Ok(output.stderr)
}

#[test]
fn vms_are_placed_together_or_not_at_all() -> anyhow::Result<()> {
    let fleet = Fleet::start(OPTIONS)?;
    let refused = refusal(&fleet, &format!("{APART} --count 4"))?;
    assert!(refused.contains("no VM was created: there is room for 3 of 4 VMs"), "{refused}");
    assert!(refusal(&fleet, &format!("{APART} --count 2 --vnc 5901"))?.contains("one display port"));
    assert_eq!(fleet.json(&["vm", "list"])?["items"], serde_json::json!([]));
    fleet.line(&format!("{APART} --count 3 --wait"))?;
    let hosts = ["db-1", "db-2", "db-3"].into_iter().map(|name| Ok(fleet.vm(name)?.status.host));
    assert_eq!(hosts.collect::<anyhow::Result<std::collections::BTreeSet<_>>>()?.len(), 3);

    let batch = r#"{"items": [{"kind": "Vm", "metadata": {"name": "once"}, "spec": {"mem_mib": 64, "driver": "test", "power": "running"}}]}"#;
    for _ in 0..2 {
        let mut curl = fleet.curl(1, "/v1/vm-batches?together=true")?;
        curl.args(["-H", "content-type: application/json", "-H", "idempotency-key: same", "-d", batch]);
        assert!(curl.output()?.status.success());
    }
    fleet.line("vm delete once --yes --wait")?;

    let advice = fleet.line("advice")?;
    assert!(advice.contains("too little history for 3 VMs"), "{advice}");
    let refused = refusal(&fleet, "simulate --from-history 30d")?;
    assert!(refused.contains("history"), "{refused}");
    Ok(())
}

#[test]
fn the_room_for_failures_is_explained_without_the_names_of_other_vms() -> anyhow::Result<()> {
    let fleet = Fleet::start(OPTIONS)?;
    fleet.line("vm create secret --count 2 --driver test --memory 30G --start --wait")?;
    fleet.line("cluster set --spare-hosts 1")?;
    let refused = refusal(&fleet, "vm create q --count 1 --driver test --memory 55G --start")?;
    assert!(refused.contains("must tolerate the failure") && !refused.contains("secret"), "{refused}");
    fleet.line("vm create q --driver test --memory 55G --start")?;
    let explained = fleet.line("explain vm q")?;
    assert!(explained.contains("must tolerate the failure"), "{explained}");
    Ok(())
}

mod long {
    use std::time::Duration;

    use anyhow::Context as _;
    use dunlin_model::Name;
    use dunlin_tests::eventually;

    use super::*;

    /// The history has a step for each minute, and a replay needs several.
    const LIMIT: Duration = Duration::from_secs(560);

    fn create(fleet: &Fleet, name: &str, options: &str) -> anyhow::Result<String> {
        fleet.line(&format!("vm create {name} --driver test --start {options}"))
    }

    /// A cluster with the HA VM `big`, and the name of its host.
    fn with_big_vm(memory: &str) -> anyhow::Result<(Fleet, Name)> {
        let fleet = Fleet::start(OPTIONS)?;
        dunlin_tests::pool::share(&fleet, "nas", 3)?;
        fleet.line("pool set nas --trust-locks on")?;
        create(
            &fleet,
            "big",
            &format!("--memory {memory} --ha --ha-lease-pool nas --ha-priority 100 --wait"),
        )?;
        let host = fleet.vm("big")?.status.host_name.context("it has no host")?;
        Ok((fleet, host))
    }

    fn fail(fleet: &Fleet, host: &Name) -> anyhow::Result<()> {
        fleet.line("cluster set --balance auto")?;
        fleet.agent(host.as_str())?.kill()?;
        eventually("the host is down", LIMIT, || match fleet.line("host list") {
            Ok(hosts) if hosts.contains("Down") => Ok(()),
            other => Err(format!("{other:?}")),
        })
    }

    /// Waits until `big` has left the failed host, while `rival` gets no other one.
    fn big_comes_first(fleet: &Fleet, failed: &Name, rival: &str) -> anyhow::Result<()> {
        eventually("the VM runs elsewhere", LIMIT, || {
            let [big, rival] = ["big", rival].map(|name| fleet.vm(name).map(|vm| vm.status.host_name));
            assert!(!matches!(rival, Ok(Some(host)) if host != *failed), "another VM has taken the room");
            match big {
                Ok(Some(now)) if now != *failed => Ok(()),
                waits => Err(format!("{waits:?}")),
            }
        })
    }

    /// Both VMs need moves, and there is room for only one of them.
    #[test]
    fn room_that_is_made_after_a_failure_goes_to_the_restart() -> anyhow::Result<()> {
        let (fleet, host) = with_big_vm("50G")?;
        fleet.line(&format!("host cordon {host}"))?;
        create(&fleet, "small", "--count 6 --memory 10G --wait")?;
        fail(&fleet, &host)?;
        create(&fleet, "other", "--memory 35G")?;
        big_comes_first(&fleet, &host, "other")
    }

    /// `low` fits at once, but after it no moves would make room for `big`. `tiny` is in nobody's way.
    #[test]
    fn a_restart_leaves_the_room_that_moves_can_make_for_a_higher_priority() -> anyhow::Result<()> {
        let (fleet, host) = with_big_vm("45G")?;
        let others = ["host-1", "host-2", "host-3"].into_iter().filter(|other| *other != host.as_str());
        let others = others.collect::<Vec<_>>().join(" ");
        fleet.line(&format!("host cordon {others}"))?;
        create(&fleet, "low", "--memory 14G --ha --ha-lease-pool nas --ha-priority 1 --wait")?;
        create(&fleet, "tiny", "--memory 128M --ha --ha-lease-pool nas --ha-priority 0 --wait")?;
        fleet.line(&format!("host uncordon {others}"))?;
        fleet.line(&format!("host cordon {host}"))?;
        create(&fleet, "small", "--count 5 --memory 14G --wait")?;
        fail(&fleet, &host)?;
        big_comes_first(&fleet, &host, "low")?;
        let [big, tiny] = ["big", "tiny"].map(|name| fleet.vm(name));
        let (big, tiny) = (big?.status, tiny?.status);
        assert!(tiny.host_name.is_some_and(|now| now != host) && tiny.since <= big.since);
        Ok(())
    }

    #[test]
    fn a_cluster_replays_its_history_with_a_host_fewer() -> anyhow::Result<()> {
        let fleet = Fleet::start(OPTIONS)?;
        fleet.line(&format!("{APART} --count 3 --wait"))?;
        let words = ["simulate", "--from-history", "30d", "--scenario", "hosts=-1", "--scenario", "hosts=+1"];
        let replay = eventually("there is enough history", LIMIT, || {
            fleet.json(&words).map_err(|e| format!("{e:#}"))
        })?;
        let column = |field: &str| [0, 1, 2].map(|at| replay["outcomes"][at][field].as_u64());
        assert_eq!(
            (column("hosts"), column("unplaced_vms")),
            ([3, 2, 4].map(Some), [0, 1, 0].map(Some)),
            "{replay}"
        );
        assert!(fleet.ok(&words)?.contains("VMs without a host"));
        Ok(())
    }
}
