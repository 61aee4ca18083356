//! Tests volumes with the same name in different storage pools. The guests are simulated.

use anyhow::ensure;
use dunlin_model::Name;
use dunlin_model::vm::Disk;
use dunlin_tests::{Fleet, FleetOptions, pool};

/// A document for `dunlin apply`.
const IN_SHARE: &str = "kind: Volume\nmetadata: {name: data}\nspec: {pool: share, size_mib: 16}\n";

fn refused(fleet: &Fleet, words: &[&str], says: &str) -> anyhow::Result<()> {
    let refused = fleet.run(words)?;
    ensure!(refused.status != 0 && refused.stderr.contains(says), "{words:?}: {refused:?}");
    Ok(())
}

/// Two pools each have a volume with the same name. For this name alone the error lists both. With the name of the pool it is unique, and
/// when only one is left, the name alone works again.
#[test]
fn two_pools_have_a_volume_of_one_name() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    for (name, created) in [("share", "volume data created"), ("fast", "volume fast/data created")] {
        pool::share(&fleet, name, 1)?;
        let told = fleet.ok(&["volume", "create", "data", "--pool", name, "--size", "8"])?;
        ensure!(told.trim() == created, "{told}");
    }
    let listed = fleet.ok(&["volume", "list"])?;
    ensure!(listed.lines().filter(|row| row.starts_with("data ")).count() == 2, "{listed}");
    for words in [
        &["volume", "show", "data"][..],
        &["volume", "grow", "data", "--size", "16"],
        &["volume", "move", "data", "--pool", "fast"],
        &["volume", "delete", "data"],
    ] {
        refused(&fleet, words, "allowed: fast/data, share/data")?;
    }
    let create = |volume| ["vm", "create", "web", "--driver", "test", "--mem-mib", "64", "--disk", volume];
    refused(&fleet, &create("volume=data"), "several pools have a volume called data; allowed: fast, share")?;
    fleet.ok(&create("volume=fast/data"))?;
    fleet.ok(&["volume", "attach", "share/data", "--vm", "web"])?;
    let web = fleet.vm("web")?;
    let names: Vec<_> = web.spec.disks.iter().filter_map(Disk::volume).map(Name::as_str).collect();
    ensure!(names == ["fast.data", "data"], "{names:?}");
    pool::share(&fleet, "slow", 1)?;
    refused(&fleet, &["vm", "migrate", "web", "--pool", "slow"], "two volumes called data")?;
    let tasks = fleet.ok(&["task", "list"])?;
    ensure!(!tasks.contains("move-disk"), "{tasks}");
    fleet.ok(&["volume", "detach", "share/data"])?;
    fleet.ok(&["volume", "attach", "default/share/data", "--vm", "web"])?;
    fleet.ok(&["volume", "detach", "share/data"])?;
    let shown = fleet.json(&["volume", "show", "fast/data"])?;
    ensure!(shown["status"]["name_in_pool"] == "data" && shown["status"]["vms"][0] == "web", "{shown}");

    fleet.ok(&["volume", "grow", "share/data", "--size", "12"])?;
    refused(&fleet, &["volume", "move", "share/data", "--pool", "fast"], "called data exists in pool fast")?;
    let applied = fleet.run_with_input(&["apply", "-f", "-"], IN_SHARE)?.ok()?;
    ensure!(applied.trim() == "volume data configured", "{applied}");
    let told = fleet.ok(&["volume", "rename", "fast/data", "logs"])?;
    ensure!(told.trim() == "volume logs renamed", "{told}");
    fleet.ok(&["volume", "move", "data", "--pool", "fast", "--wait"])?;
    let outdated = fleet.run_with_input(&["apply", "-f", "-"], IN_SHARE)?;
    ensure!(outdated.status != 0 && outdated.stderr.contains("`dunlin volume move`"), "{outdated:?}");
    fleet.ok(&["volume", "delete", "data"]).map(drop)
}
