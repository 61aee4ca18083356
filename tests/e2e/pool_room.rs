//! Tests the space in storage pools, with a small file system in memory: promised space, its limits, and a full pool. Guests are simulated.
//! Needs root for the mount.

use std::process::Command;

use anyhow::ensure;
use dunlin_tests::eventually;
use serde_json::Value;

use crate::full_disk::SmallDisk;
use crate::site::{LIMIT, Site};

/// Size of the pool, MiB.
const TOTAL_MIB: u64 = 256;

fn create(name: &str, size_mib: u64, more: &[&str]) -> Vec<String> {
    let disk = format!("pool=share,size={size_mib}");
    let words = ["vm", "create", name, "--driver", "test", "--mem-mib", "64", "--disk", &disk];
    words.iter().chain(more).map(|word| (*word).to_owned()).collect()
}

fn words(owned: &[String]) -> Vec<&str> {
    owned.iter().map(String::as_str).collect()
}

/// Imports an image with a file that is far smaller than its disk.
fn import(site: &Site, name: &str, disk_mib: u64) -> anyhow::Result<()> {
    let file = site.path(name);
    let mut make = Command::new("qemu-img");
    make.args(["create", "-q", "-f", "qcow2"]).arg(&file).arg(format!("{disk_mib}M"));
    ensure!(make.status()?.success(), "there is no disk to import");
    site.ok(&["image", "import", name, &file.display().to_string()])?;
    Ok(())
}

/// Waits until the pool's status meets this condition.
fn wait_room(site: &Site, what: &str, is_so: impl Fn(&Value) -> bool) -> anyhow::Result<()> {
    eventually(what, LIMIT, || {
        let pool = site.json(&["pool", "show", "share"]).map_err(|e| e.to_string())?;
        if is_so(&pool["status"]["room"]) { Ok(()) } else { Err(pool["status"].to_string()) }
    })
}

/// A disk that exceeds the limit of a pool or project is refused, and `capacity` counts the remaining space. A full pool is reported, and
/// takes no new disk until there is space again.
#[test]
fn a_pool_has_so_much_room() -> anyhow::Result<()> {
    let site = Site::new()?;
    let disk = SmallDisk::mount(site.path("share"), TOTAL_MIB)?;
    let _controller = site.controller(&site.path("c"))?;
    site.wait_answering()?;
    let token = site.ok(&["token", "create"])?;
    let _agent = site.agent("h1", &site.path("h1"), Some(token.trim()), "test")?;
    site.wait_host("h1", "Up")?;
    site.ok(&["pool", "create", "share", "--path", &disk.dir.display().to_string()])?;
    wait_room(&site, "the host has the pool", |room| room["free_mib"].is_u64())?;

    site.ok(&["pool", "set", "share", "--overcommit", "100%"])?;
    for name in ["one", "two"] {
        site.ok(&words(&create(name, 100, &[])))?;
    }
    let says = "storage pool share may promise 256 MiB, has promised 200, and cannot promise 100 more";
    site.refused(&words(&create("three", 100, &[])), 6, &[says])?;
    import(&site, "golden", 100)?;
    let from_image = ["--driver", "test", "--mem-mib", "64", "--disk", "image=golden,pool=share"];
    site.refused(&[&["vm", "create", "three"], &from_image[..]].concat(), 6, &[says])?;
    site.ok(&["project", "create", "web", "--quota-pool", "share=20M"])?;
    let says = "project web may have 20 MiB in pool share, has 0, and would have 21";
    site.refused(&words(&create("three", 21, &["--project", "web"])), 14, &[says])?;
    let room = site.json(&["pool", "show", "share"])?["status"]["room"].clone();
    ensure!(room["total_mib"] == TOTAL_MIB && room["promised_mib"] == 200, "{room}");
    let flavour = ["--driver", "test", "--mem-mib", "64", "--disk", "pool=share,size=28"];
    let told = site.ok(&[&["cluster", "capacity"], &flavour[..]].concat())?;
    ensure!(told.starts_with("2 more VMs") && told.contains("storage is the limit"), "{told}");

    disk.fill(0)?;
    wait_room(&site, "the pool is full", |room| room["free_mib"] == 0)?;
    let told = site.ok(&["doctor"])?;
    ensure!(told.contains("pool share: has been nearly full since"), "{told}");
    site.ok(&words(&create("late", 8, &["--start"])))?;
    eventually("it waits for space", LIMIT, || {
        let vm = site.json(&["vm", "show", "late"]).map_err(|e| e.to_string())?;
        let message = vm["status"]["message"].as_str().unwrap_or_default();
        if message.contains("not enough space in storage pool share") { Ok(()) } else { Err(vm.to_string()) }
    })?;
    disk.relieve()?;
    site.wait_vm("late", "Running")?;
    let events = site.ok(&["event", "list"])?;
    ensure!(events.contains("PoolNearlyFull") && events.contains("PoolHasRoom"), "{events}");
    Ok(())
}
