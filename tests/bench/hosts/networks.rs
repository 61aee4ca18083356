//! What a change of a network costs for each host, in a cluster and in one of ten times the size.

use std::time::Instant;

use dunlin_tests::eventually;
use serde_json::json;

use super::{Bed, CALM, LIMIT, VMS_PER_HOST};

const CHANGES: usize = 20;
const SENT: &str = "dunlin_session_network_bytes_total";
const UPDATES: &str = "dunlin_session_network_updates_total";

pub(crate) fn run() -> anyhow::Result<()> {
    println!(
        "| hosts | NICs | a changed rule, bytes a host | a new NIC | a new leader | until all are sent a NIC, ms |"
    );
    println!("| --- | --- | --- | --- | --- | --- |");
    [25, 250].into_iter().try_for_each(measure)
}

fn measure(hosts: usize) -> anyhow::Result<()> {
    let (bed, nics) = (Bed::new(hosts)?, hosts * VMS_PER_HOST);
    bed.fleet.line("network create blue --subnet 10.90.0.0/16")?;
    bed.fleet.ok(&["security-group", "create", "all", "--allow", "any from all"])?;
    let mut agents = bed.start("play-hosts", &bed.tokens()?)?;
    bed.wait_sessions()?;
    let spec = json!({"driver": "test", "mem_mib": 64, "power": "running", "nics": [{"network": {"network": "blue"}, "groups": ["all"]}]});
    bed.fleet.apply_vms(nics as u64, &spec)?;
    bed.wait_vms("Running", nics)?;
    std::thread::sleep(CALM);
    let (rule, _) = cost(&bed, |n| format!("security-group {} all tcp/22", ["allow", "revoke"][n % 2]))?;
    let (nic, time_ms) = cost(&bed, |n| format!("vm create new-{n} --nic network=blue,groups=all"))?;
    bed.fleet.controller(1)?.kill()?;
    bed.fleet.up()?;
    bed.wait_sessions()?;
    std::thread::sleep(CALM);
    println!(
        "| {hosts} | {nics} | {rule:.0} | {nic:.0} | {:.0} | {time_ms:.0} |",
        bed.counted(SENT)? / hosts as f64
    );
    agents.kill()?;
    Ok(agents.wait().map(drop)?)
}

/// Bytes for each change and host, and the time for each change, ms.
fn cost(bed: &Bed, command: fn(usize) -> String) -> anyhow::Result<(f64, f64)> {
    let (before, began) = (bed.counted(SENT)?, Instant::now());
    for number in 0..CHANGES {
        let expected = bed.counted(UPDATES)? + bed.hosts as f64;
        bed.fleet.line(&command(number))?;
        eventually("every host is sent the change", LIMIT, || {
            bed.counted(UPDATES).ok().filter(|sent| *sent >= expected).ok_or_else(String::new)
        })?;
    }
    Ok((
        (bed.counted(SENT)? - before) / (CHANGES * bed.hosts) as f64,
        began.elapsed().as_secs_f64() * 1e3 / CHANGES as f64,
    ))
}
