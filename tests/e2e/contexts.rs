//! Lists and `doctor` over several contexts.

use anyhow::{Context, ensure};
use dunlin_tests::{Fleet, FleetOptions};
use serde_json::Value;

/// The context file of the first has both, as `local` and `west`.
pub(crate) fn two_clusters(hosts: u8) -> anyhow::Result<[Fleet; 2]> {
    let start = || Fleet::start(FleetOptions { controllers: 1, hosts, drivers: "test" });
    let (first, second) = (start()?, start()?);
    add_context(&first, "west", &second)?;
    Ok([first, second])
}

fn add_context(to: &Fleet, name: &str, of: &Fleet) -> anyhow::Result<()> {
    to.ok(&["context", "set", name, &of.endpoints()?[0]])?;
    for ending in [".pem", "-ca.pem"] {
        std::fs::copy(
            of.scratch().join(format!("local{ending}")),
            to.scratch().join(format!("{name}{ending}")),
        )?;
    }
    to.ok(&["context", "use", "local"]).map(drop)
}

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

/// The first two cells of each line.
fn beginnings(table: &str) -> Vec<String> {
    table.lines().map(|line| line.split_whitespace().take(2).collect::<Vec<_>>().join(" ")).collect()
}

fn clusters(items: &Value) -> Vec<&str> {
    let mut names: Vec<_> =
        items.as_array().into_iter().flatten().map(|item| item["cluster"].as_str().unwrap_or("?")).collect();
    names.dedup();
    names
}

#[test]
fn lists_and_the_doctor_show_several_clusters() -> anyhow::Result<()> {
    let [first, second] = two_clusters(1)?;
    first.ok(&words("vm create web --driver test --mem-mib 64"))?;
    second.ok(&words("vm create db --driver test --mem-mib 64"))?;
    lists_are_merged(&first)?;
    other_commands_are_refused(&first)?;

    add_context(&first, "local,west", &second)?;
    assert_eq!(beginnings(&first.ok(&words("vm list --context local,west"))?)[1..], ["db Stopped"]);
    first.ok(&words("context delete local,west"))?;

    second.controller(1)?.kill()?;
    a_lost_cluster_is_one_line(&first)
}

fn lists_are_merged(fleet: &Fleet) -> anyhow::Result<()> {
    let table = |command| fleet.ok(&words(command)).map(|table| beginnings(&table));
    assert_eq!(table("vm list --all-contexts")?, ["CLUSTER NAME", "local web", "west db"]);
    assert_eq!(table("--context west,local,west get vms")?, ["CLUSTER NAME", "west db", "local web"]);
    assert_eq!(table("get vm db --all-contexts")?, ["CLUSTER NAME", "west db"]);
    assert_eq!(table("vm backups --all-contexts")?, ["none"]);
    assert_eq!(fleet.ok(&words("vm list --context local"))?.split_whitespace().next(), Some("NAME"));
    for noun in ["vm", "host", "event", "audit", "controller", "driver"] {
        let command = [noun, "ls", "--all-contexts"];
        assert_eq!(clusters(&fleet.json(&command)?["items"]), ["local", "west"], "{noun}");
        assert!(fleet.ok(&command)?.starts_with("CLUSTER "), "{noun}");
    }
    let yaml = fleet.ok(&words("vm list --all-contexts -o yaml"))?;
    ensure!(yaml.contains("cluster: west") && !yaml.contains("---"), "{yaml}");
    let findings: Value = serde_json::from_str(&fleet.run(&words("doctor --all-contexts -o json"))?.stdout)?;
    assert_eq!(clusters(&findings["findings"]), ["local", "west"]);
    Ok(())
}

fn other_commands_are_refused(fleet: &Fleet) -> anyhow::Result<()> {
    for (command, message) in [
        ("vm delete web --context local,west", "`dunlin vm delete` cannot be used with several contexts"),
        ("context list --all-contexts", "`dunlin context list` cannot"),
        ("vm list --watch --all-contexts", "--watch cannot"),
        ("doctor --acknowledge 1 --all-contexts", "--acknowledge cannot"),
        ("-e 127.0.0.1:1 vm list --all-contexts", "--endpoint cannot"),
        ("--context local vm list --all-contexts", "cannot be combined with --context"),
        ("vm list --context local,east", "there is no context \"east\""),
        ("get vm nowhere --all-contexts", "error: local: "),
    ] {
        let output = fleet.run(&words(command))?;
        ensure!(
            output.status != 0 && output.stdout.is_empty() && output.stderr.contains(message),
            "{command}: {output:?}"
        );
    }
    let output =
        fleet.command(&words("vm list --all-contexts"))?.env("DUNLIN_API_TOKEN", "dlt_1").output()?;
    ensure!(String::from_utf8_lossy(&output.stderr).contains("DUNLIN_API_TOKEN cannot"), "{output:?}");
    Ok(())
}

fn a_lost_cluster_is_one_line(fleet: &Fleet) -> anyhow::Result<()> {
    let (list, doctor) = std::thread::scope(|scope| {
        let doctor = scope.spawn(|| fleet.run(&words("doctor --all-contexts")));
        (fleet.run(&words("vm list --all-contexts -o json")), doctor.join())
    });
    let (list, doctor) = (list?, doctor.ok().context("the thread has panicked")??);
    ensure!(list.status == 0 && list.stderr.lines().count() == 1, "{list:?}");
    ensure!(list.stderr.starts_with("west: unreachable"), "{list:?}");
    let list: Value = serde_json::from_str(&list.stdout)?;
    assert_eq!((clusters(&list["items"]), &list["missing"][0]), (vec!["local"], &"west".into()));
    let rows = beginnings(&doctor.stdout);
    ensure!(doctor.status == 17 && rows.last().is_some_and(|row| row == "west error"), "{doctor:?}");
    ensure!(rows[1].starts_with("local "), "{doctor:?}");
    Ok(())
}
