//! What real NICs cost one agent, as the network of its guests grows. Played hosts leave this cost out.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use dunlin_tests::{Fleet, FleetOptions};
use serde_json::json;

/// Containers that are started in each round.
const GUESTS: usize = 20;
/// NICs of other VMs, which are in the table whether or not those run. None: the guests have no NIC.
const OTHER_NICS: [Option<u64>; 4] = [None, Some(0), Some(1_000), Some(10_000)];
/// Longer than the 30 s after which an agent compares all its links.
const IDLE: Duration = Duration::from_secs(40);

pub(crate) fn run() -> anyhow::Result<()> {
    println!("| other NICs in the group | CPU for a start, ms | ratio | idle, % of a core | resident MiB |");
    println!("| --- | --- | --- | --- | --- |");
    let mut baseline_ms = None;
    for others in OTHER_NICS {
        let (start_ms, idle_percent, rss_mib) = measure(others)?;
        let ratio = start_ms / *baseline_ms.get_or_insert(start_ms);
        let others = others.map_or_else(|| "guests without NICs".to_owned(), |count| count.to_string());
        println!("| {others} | {start_ms:.0} | {ratio:.2} | {idle_percent:.2} | {rss_mib} |");
    }
    Ok(())
}

fn measure(others: Option<u64>) -> anyhow::Result<(f64, f64, u64)> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "lxc" })?;
    fleet.import_container()?;
    fleet.line("cluster set --cpu-overcommit-percent 10000")?;
    fleet.line("network create flat --subnet 10.90.0.0/16")?;
    fleet.ok(&["security-group", "create", "all", "--allow", "any from all"])?;
    if let Some(count) = others.filter(|count| *count > 0) {
        let nics = json!([{"network": {"network": "flat"}, "groups": ["all"]}]);
        fleet.apply_vms(count, &json!({"mem_mib": 64, "nics": nics}))?;
    }
    let options = if others.is_some() { "--nic network=flat,groups=all" } else { "" };
    // The first start fetches the image and the table, and makes the bridge.
    fleet.start_container("first", options)?;
    let agent = fleet.agent("host-1")?;
    let before_ms = cpu_ms(agent.pid)?;
    for number in 0..GUESTS {
        fleet.start_container(&format!("guest-{number}"), options)?;
    }
    let (started_ms, began) = (cpu_ms(agent.pid)?, Instant::now());
    std::thread::sleep(IDLE);
    let idle_percent = (cpu_ms(agent.pid)? - started_ms) / began.elapsed().as_secs_f64() / 10.0;
    Ok(((started_ms - before_ms) / GUESTS as f64, idle_percent, agent.rss_kib()? >> 10))
}

/// The CPU time of a process and of the programs that it has run, such as `nft`: fields 14 to 17 of `/proc/PID/stat`.
fn cpu_ms(pid: i32) -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit_once(')').context("a stat without a name")?.1.split_whitespace();
    let ticks: f64 = fields.skip(11).take(4).map(str::parse::<f64>).sum::<Result<_, _>>()?;
    Ok(ticks * 1e3 / rustix::param::clock_ticks_per_second() as f64)
}
