//! Tests that the data of every release can be opened completely. Each `store.tar.gz` has the folder `data` of a controller, and in
//! `objects` the output of `dunlin get` from that release, for each kind that is not deleted automatically.
//!
//! | release | its cluster had |
//! | --- | --- |
//! | 0.2 | VMs of two drivers, one of them saved, snapshots, users, rights and quotas |
//! | 0.3 | also two storage pools, whose folders `share` and `backups` are included, a volume, backups, a schedule, a template and a linked VM |
//! | 0.4 | also networks, a security group, a notifier, a highly available VM, a spec for a next start, and a history of load |
//! | 0.5 | also names that two projects have, a floating address, a device class, and a saved VM with a volume and a pending change |

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use dunlin_tests::{Fleet, FleetOptions};
use serde_json::{Value, json};

use super::released;
use crate::clone::names;
use crate::pool;
use crate::site::Site;

/// The parts of an object that users set.
const STORED: [&str; 4] = ["/metadata/name", "/metadata/uid", "/metadata/labels", "/spec"];

#[test]
fn what_release_0_2_stored_opens_whole() -> anyhow::Result<()> {
    opens_whole("0.2", 36, |site| {
        let local = site.json(&["pool", "show", "local"])?;
        let promised =
            ["host-1", "host-2"].map(|host| local["status"]["hosts"][host]["promised_mib"].as_u64());
        ensure!(promised == [Some(6), Some(2)], "the disks on the hosts are not in their pool: {local}");
        Ok(())
    })
}

#[test]
fn what_release_0_3_stored_opens_whole() -> anyhow::Result<()> {
    opens_whole("0.3", 22, |site| {
        let backups = site.json(&["get", "backup"])?;
        let phases = [0, 1].map(|index| &backups["items"][index]["status"]["phase"]);
        ensure!(phases == ["Ready"; 2], "{backups}");
        ensure!(site.json(&["vm", "show", "saved-1"])?["status"]["phase"] == "Saved", "saved memory is lost");
        Ok(())
    })
}

#[test]
fn what_release_0_4_stored_opens_whole() -> anyhow::Result<()> {
    // Its notifier has an event to deliver, to a port that may be anybody's on this machine.
    in_own_network(|| {
        opens_whole("0.4", 30, |site| {
            let wired = site.json(&["vm", "show", "on-blue"])?;
            ensure!(wired["status"]["ports"][0]["ip"] == "10.90.0.50", "its address is lost: {wired}");
            ensure!(
                site.json(&["vm", "show", "saved-2"])?["status"]["phase"] == "Saved",
                "saved memory is lost"
            );
            let isolation = || anyhow::Ok(site.json(&["cluster", "show"])?["spec"]["isolation"].clone());
            ensure!(isolation()?.is_null(), "the upgrade has brought restrictions");
            let findings = site.run(&["doctor"])?.stdout;
            ensure!(findings.contains("run `dunlin cluster set --isolation on`"), "{findings}");
            site.ok(&["cluster", "set", "--isolation", "on"])?;
            ensure!(
                isolation()?
                    == json!({"host_grants": true, "token_limits": true, "closed_ports": true, "placement_limits": true, "full_quotas": true})
            );
            ensure!(findings.contains("run `dunlin cluster set --import-pinning on`"), "{findings}");
            ensure!(findings.contains("run `dunlin cluster set --strict-libvirt on`"), "{findings}");
            ensure!(findings.contains("run `dunlin cluster set --strict-projects on`"), "{findings}");
            pinning_is_imported_on_request(site)
        })
    })
}

#[test]
fn what_release_0_5_stored_opens_whole() -> anyhow::Result<()> {
    in_own_network(|| {
        opens_whole("0.5", 40, |site| {
            let (then, now) = (stored(&site.path("objects/vm.json"))?, site.json(&["get", "vm"])?);
            for part in ["/status/ports", "/status/saved", "/status/disk_copies", "/spec/next"] {
                let found = |vms: &[Value]| {
                    let parts = vms.iter().filter_map(|vm| {
                        Some((vm["metadata"]["uid"].to_string(), vm.pointer(part)?.clone()))
                    });
                    parts.collect::<std::collections::BTreeMap<_, _>>()
                };
                ensure!(!found(&then).is_empty(), "the store has no {part}");
                assert_eq!(found(now["items"].as_array().context("a list")?), found(&then), "{part}");
            }
            Ok(())
        })
    })
}

/// Release 0.4 started such a VM on any host.
fn pinning_is_imported_on_request(site: &Site) -> anyhow::Result<()> {
    let file = site.path("pinned.xml");
    std::fs::write(
        &file,
        "<domain type='qemu'><name>pinned</name><memory unit='MiB'>64</memory><vcpu>1</vcpu>\
         <cputune><vcpupin vcpu='0' cpuset='1'/></cputune><memoryBacking><hugepages/></memoryBacking>\
         <os><type>hvm</type></os></domain>",
    )?;
    let import = |name| {
        site.ok(&["vm", "create", name, "--xml", &file.to_string_lossy()])?;
        let spec = &site.json(&["vm", "show", name])?["spec"];
        anyhow::Ok(json!([spec["cpu_affinity"], spec["dedicated_cpus"], spec["huge_pages"]]))
    };
    assert_eq!(import("as-before")?, json!(["1", null, null]));
    site.ok(&["cluster", "set", "--import-pinning", "on"])?;
    assert_eq!(import("pinned")?, json!([null, true, "2M"]));
    Ok(())
}

/// Runs a test, with all that it starts, in a network namespace that has only the loopback.
fn in_own_network(test: fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-ec", "ip link set lo up; echo up; exec cat"]);
    let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let line = BufReader::new(holder.stdout.take().context("no pipe")?).lines().next();
    ensure!(line.is_some(), "no network namespace: this test needs root");
    let namespace = File::open(format!("/proc/{}/ns/net", holder.id()))?;
    // Closes its standard input, which ends it. The open file keeps the namespace.
    holder.wait()?;
    let inside = std::thread::spawn(move || {
        rustix::thread::move_into_link_name_space(namespace.as_fd(), None)?;
        test()
    });
    inside.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[test]
fn the_pools_of_release_0_3_are_read() -> anyhow::Result<()> {
    pools_are_read("0.3", &["golden", "linked", "web"])
}

mod long {
    #[test]
    fn the_pools_of_release_0_4_are_read() -> anyhow::Result<()> {
        super::pools_are_read("0.4", &["golden", "ha-1", "linked", "web"])
    }
}

/// A new cluster takes over the storage pools of a release. VMs, volume and template come back, the backups are intact, and a VM from one
/// of them has the data of the original.
fn pools_are_read(release: &str, vms: &[&str]) -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    unpack(release, fleet.scratch())?;
    for name in ["share", "backups"] {
        fleet.ok(&[
            "pool",
            "create",
            name,
            "--path",
            &fleet.scratch().join(name).display().to_string(),
            "--adopt",
        ])?;
        pool::ready_on(&fleet, name, 1)?;
    }
    fleet.ok(&["project", "create", "team"])?;
    fleet.ok(&["pool", "recover", "share", "--wait"])?;
    assert_eq!(names(&fleet, "vm")?, vms);
    assert_eq!(
        (names(&fleet, "volume")?, names(&fleet, "template")?),
        (vec!["data".into()], vec!["base".into()])
    );
    fleet.ok(&["vm", "start", "linked", "--wait"])?;
    fleet.ok(&["pool", "verify", "backups", "--wait"])?;
    fleet.ok(&["vm", "restore", "web", "--backup", "latest", "--as", "copy", "--start", "--wait"])?;
    fleet.ok(&["vm", "destroy", "copy", "--wait"])?;
    let (share, web, copy) = (fleet.scratch().join("share"), fleet.vm("web")?, fleet.vm("copy")?);
    let disks = [&web, &copy].map(|vm| pool::file_below(&share, vm, &vm.spec.disks[0]));
    ensure!(Command::new("qemu-img").arg("compare").args(disks).status()?.success(), "other data came back");
    Ok(())
}

fn unpack(release: &str, to: &Path) -> anyhow::Result<()> {
    let archive = released().join(release).join("store.tar.gz");
    ensure!(
        Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(to).status()?.success(),
        "tar has failed"
    );
    Ok(())
}

/// All objects are there after opening the old data, after an upgrade to the newest feature level, and after opening that again.
fn opens_whole(
    release: &str,
    objects_min: usize,
    check: fn(&Site) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let site = Site::new()?;
    unpack(release, site.root.path())?;
    let first = site.controller(&site.path("data"))?;
    site.wait_answering()?;
    it_is_whole(&site, objects_min)?;
    // Its hosts do not exist here, so they cannot report their feature level.
    site.ok(&["cluster", "upgrade", "--force"])?;
    it_is_whole(&site, objects_min)?;
    check(&site)?;
    first.kill()?;
    let _again = site.controller(&site.path("data"))?;
    site.wait_answering()?;
    it_is_whole(&site, objects_min)
}

fn it_is_whole(site: &Site, objects_min: usize) -> anyhow::Result<()> {
    let mut seen = 0;
    for file in std::fs::read_dir(site.path("objects"))? {
        let file = file?.path();
        let kind = file.file_stem().context("a kind")?.display().to_string();
        let now = site.json(&["get", &kind])?;
        let now = now["items"].as_array().cloned().unwrap_or_else(|| vec![now]);
        for then in stored(&file)? {
            let same = now.iter().find(|now| now["metadata"]["uid"] == then["metadata"]["uid"]);
            let same = same.with_context(|| format!("{kind} {} is gone", then["metadata"]["name"]))?;
            for part in STORED {
                let (then, now) = (then.pointer(part), same.pointer(part));
                ensure!(holds(now, then), "{kind}: {part} was {then:?}, and is {now:?}");
            }
            seen += 1;
        }
    }
    ensure!(seen >= objects_min, "only {seen} objects were looked at");
    Ok(())
}

fn stored(file: &Path) -> anyhow::Result<Vec<Value>> {
    Ok(serde_json::from_slice(&std::fs::read(file)?)?)
}

/// Does `now` contain everything in `then`? It may have more.
fn holds(now: Option<&Value>, then: Option<&Value>) -> bool {
    match (now, then) {
        (Some(Value::Object(now)), Some(Value::Object(then))) => {
            then.iter().all(|(name, then)| holds(now.get(name), Some(then)))
        }
        (Some(Value::Array(now)), Some(Value::Array(then))) => {
            now.len() == then.len() && now.iter().zip(then).all(|(now, then)| holds(Some(now), Some(then)))
        }
        (now, then) => then.is_none() || now == then,
    }
}
