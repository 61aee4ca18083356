//! The time from the start of a command until the kernel of the last host has its change.

use std::io::{BufRead as _, BufReader};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use dunlin_tests::network::command_beside;
use dunlin_tests::{Fleet, FleetOptions, eventually};

use super::Background;

const HOSTS: u8 = 20;
const CHANGES: usize = 100;
/// A host that takes longer has lost the change.
const LIMIT: Duration = Duration::from_secs(30);

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: HOSTS, drivers: "lxc" })?;
    fleet.import_container()?;
    fleet.ok(&["security-group", "create", "all", "--allow", "any from all"])?;
    let ((sender, lines), mut monitors) = (mpsc::channel(), Vec::new());
    for host in (1..=HOSTS).map(|number| format!("host-{number}")) {
        fleet.start_container(
            &format!("on-{host}"),
            &format!("--host {host} --nic network=default,groups=all"),
        )?;
        let mut monitor = Background::start(command_beside(fleet.agent(&host)?.pid, "exec nft monitor new"))?;
        let (stdout, sender) = (BufReader::new(monitor.0.stdout.take().context("no pipe")?), sender.clone());
        std::thread::spawn(move || {
            stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        monitors.push(monitor);
        eventually("nft monitor", LIMIT, || {
            let script = format!("nft add table {host}; nft delete table {host}");
            fleet.on_host(&host, &script).map_err(|e| e.to_string())?;
            lines.try_iter().find(|line| line.ends_with(&host)).ok_or_else(String::new)
        })?;
    }
    println!(
        "| {CHANGES} times, {HOSTS} hosts | the command, ms | last host, median ms | ratio | p99 ms |\n| --- | --- | --- | --- | --- |"
    );
    // NICs come first: `nft monitor` no longer reports on a set once a new rule has named it.
    measure(&fleet, &lines, "a new NIC in the group", |n| {
        (
            format!("vm create new-{n} --nic network=default,groups=all,ip=10.78.1.{n}"),
            format!("10.78.1.{n} "),
        )
    })?;
    measure(&fleet, &lines, "a new rule", |n| {
        (format!("security-group allow all tcp/{}", 20_000 + n), format!("dport {}", 20_000 + n))
    })
}

/// `change` returns a command, and what each monitor prints for it.
fn measure(
    fleet: &Fleet,
    lines: &mpsc::Receiver<String>,
    what: &str,
    change: fn(usize) -> (String, String),
) -> anyhow::Result<()> {
    let (mut commands, mut totals) = (Vec::new(), Vec::new());
    for (command, mark) in (0..CHANGES).map(change) {
        let began = Instant::now();
        fleet.line(&command)?;
        commands.push(began.elapsed().as_secs_f64() * 1e3);
        for _ in 0..HOSTS {
            while !lines.recv_timeout(LIMIT)?.contains(&mark) {}
        }
        totals.push(began.elapsed().as_secs_f64() * 1e3);
    }
    totals.sort_by(f64::total_cmp);
    let (command, median) = (crate::median_and_worst(commands).0, totals[CHANGES / 2]);
    println!(
        "| {what} | {command:.0} | {median:.0} | {:.1} | {:.0} |",
        median / command,
        totals[CHANGES * 99 / 100 - 1]
    );
    Ok(())
}
