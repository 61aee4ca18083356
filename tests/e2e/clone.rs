//! Tests cloning VMs with the data on their disks.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_model::Name;
use dunlin_model::vm::DiskSource;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, console, eventually};
use serde_json::Value;

use super::pool;
use super::snapshot::{last, later};

/// Limit for removing a snapshot after its copy has ended: far more than it takes on a busy machine.
const REMOVAL_LIMIT: Duration = Duration::from_secs(60);

/// The clone of a running VM has the same data and its own address. The VM keeps running, and no temporary object is left, even if the
/// command is interrupted.
#[test]
fn real_qemu_a_running_vm_is_cloned() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    let more = ["--nic", "user", "--label", "app=web"];
    let web = fleet.create_ticking("web", "empty=64,format=qcow2", &more)?;
    later(&fleet, 3)?;
    fleet.ok(&["vm", "clone", "web", "web-2", "--label", "copy=yes", "--start", "--wait"])?;
    let log = booted(&fleet, "web-2")?;
    ensure!(log.contains("boot 2 "), "its disk was booted once before, by the first VM: {log}");
    let copy = fleet.vm("web-2")?;
    ensure!(copy.spec.nics[0].mac.is_some() && copy.spec.nics[0].mac != web.spec.nics[0].mac, "{copy:?}");
    ensure!(copy.metadata.labels.keys().eq(["app", "copy"]), "{copy:?}");
    ensure!(copy.status.disk_copies.is_empty(), "{copy:?}");
    later(&fleet, last(&fleet)? + 1)?;
    ensure!(fleet.vm("web")?.status.incarnation == web.status.incarnation, "it was started again");
    nothing_is_left(&fleet, &["disk", "initrd", "kernel"])?;

    let mut cut_off = fleet.command(&["vm", "clone", "web", "web-3"])?.spawn()?;
    let begun = || Ok::<_, anyhow::Error>(names(&fleet, "snapshot")?.len() + names(&fleet, "vm")?.len() > 2);
    eventually("it is begun", REMOVAL_LIMIT, || match begun() {
        Ok(true) => Ok(()),
        other => Err(format!("{other:?}")),
    })?;
    // The command may already have ended. Then there is a clone, but nothing temporary.
    Command::new("kill").args(["-INT", &cut_off.id().to_string()]).output()?;
    let is_cloned = cut_off.wait()?.success();
    ensure!(names(&fleet, "vm")?.contains(&"web-3".to_owned()) == is_cloned);
    nothing_is_left(&fleet, &["disk", "initrd", "kernel"])
}

/// Waits until a VM has booted, and returns its console output.
fn booted(fleet: &Fleet, vm: &str) -> anyhow::Result<String> {
    eventually("the clone has booted", BOOT_LIMIT, || {
        let log = fleet.ok(&["vm", "logs", vm]).map_err(|e| e.to_string())?;
        if log.contains(" resume-at ") { Ok(log) } else { Err(log) }
    })
}

/// If a VM cannot be cloned, the error has the reason, and nothing is left. A VM that never started has only its volumes to copy.
#[test]
fn what_cannot_be_cloned() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    for (name, disk) in [("web", "empty=8,format=qcow2"), ("raw", "empty=8,format=raw")] {
        fleet.ok(&["vm", "create", name, "--driver", "test", "--mem-mib", "64", "--disk", disk])?;
    }
    fleet.ok(&["vm", "clone", "raw", "raw-2"])?;
    ensure!(fleet.vm("raw-2")?.spec.disks == fleet.vm("raw")?.spec.disks);

    fleet.ok(&["vm", "start", "web", "raw", "--wait"])?;
    let refused = |words: &[&str], why: &str| {
        let ran = fleet.run(&[&["vm", "clone"], words].concat())?;
        ensure!(ran.status != 0 && ran.stderr.contains(why), "{words:?}: {}", ran.stderr);
        Ok(())
    };
    refused(&["web", "raw"], "a vm called raw exists")?;
    refused(&["web", "x", "--without-disk", "vdb"], "the VM has no disk vdb")?;
    refused(&["web", "x", "--snapshot", "old"], "VM web has no snapshot old")?;
    refused(&["raw", "x", "--dry-run"], "vda is raw, and cannot keep a snapshot")?;
    refused(&["raw", "x"], "vda is raw, and cannot keep a snapshot")?;
    // This is reported first, although the name is taken too.
    refused(&["raw", "web"], "remove this disk with `dunlin vm set --remove-disk`")?;
    fleet.ok(&["vm", "clone", "raw", "bare", "--without-disk", "vda"])?;
    ensure!(fleet.vm("bare")?.spec.disks.is_empty(), "without disks there is nothing to take a snapshot of");
    refused(&["web", "x"], "the driver test cannot copy snapshot disks")?;
    nothing_is_left(&fleet, &[])?;

    fleet.ok(&["volume", "create", "data", "--pool", "local", "--host", "host-1", "--size", "8"])?;
    fleet.ok(&["vm", "create", "new", "--driver", "test", "--mem-mib", "64", "--disk", "volume=data"])?;
    refused(&["new", "x"], "the driver test cannot copy snapshot disks")?;
    nothing_is_left(&fleet, &[])?;
    fleet.ok(&["vm", "clone", "new", "new-2", "--without-disk", "vda"]).map(drop)
}

/// Waits until there are no snapshots, and only these images.
fn nothing_is_left(fleet: &Fleet, images: &[&str]) -> anyhow::Result<()> {
    eventually("no snapshot is left", REMOVAL_LIMIT, || {
        let names = names(fleet, "snapshot").map_err(|e| e.to_string())?;
        if names.is_empty() { Ok(()) } else { Err(names.join(", ")) }
    })?;
    eventually("no temporary image is left", REMOVAL_LIMIT, || match names(fleet, "image") {
        Ok(left) if left == images => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

/// The names of all objects of a kind.
pub(crate) fn names(fleet: &Fleet, kind: &str) -> anyhow::Result<Vec<String>> {
    let items = fleet.json(&[kind, "list"])?["items"].clone();
    let name = |item: &Value| item["metadata"]["name"].as_str().map(str::to_owned);
    items.as_array().into_iter().flatten().map(name).collect::<Option<_>>().context("one without a name")
}

mod long {
    use std::os::unix::fs::MetadataExt as _;
    use std::path::{Path, PathBuf};

    use super::*;

    fn files(folder: &Path, pattern: &str) -> anyhow::Result<Vec<PathBuf>> {
        let found = Command::new("find").arg(folder).args(["-type", "f", "-path", pattern]).output()?;
        Ok(String::from_utf8(found.stdout)?.lines().map(PathBuf::from).collect())
    }

    /// Runs a command of qemu-io on the disk of a VM, which is stopped first. Returns the inode of the disk.
    fn qemu_io(fleet: &Fleet, folder: &Path, vm: &str, command: &str) -> anyhow::Result<u64> {
        fleet.ok(&["vm", "destroy", vm, "--wait"])?;
        let pattern = format!("*/{}/vda.qcow2", fleet.vm(vm)?.metadata.uid);
        let disk = files(folder, &pattern)?.pop().context("the disk has no file")?;
        let output = Command::new("qemu-io").args(["-c", command]).arg(&disk).output()?;
        ensure!(output.status.success(), "{vm}: {output:?}");
        Ok(disk.metadata()?.ino())
    }

    fn no_image_is_left(fleet: &Fleet) -> anyhow::Result<()> {
        eventually("no image is left", REMOVAL_LIMIT, || match names(fleet, "image") {
            Ok(names) if names.is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        })
    }

    #[test]
    fn real_qemu_the_copy_in_a_pool_becomes_the_disk_of_one_clone() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
        let share = dunlin_tests::pool::share(&fleet, "share", 2)?;
        fleet.ok(&[
            "vm",
            "create",
            "web",
            "--mem-mib",
            "64",
            "--disk",
            "empty=8,pool=share",
            "--start",
            "--wait",
        ])?;
        qemu_io(&fleet, &share, "web", "write -P 7 0 4M")?;
        fleet.ok(&["snapshot", "create", "web", "golden", "--wait"])?;
        fleet.ok(&["vm", "clone", "web", "a", "--snapshot", "golden"])?;
        let inode = files(&share, "*/images/*.qcow2")?.pop().context("there is no copy")?.metadata()?.ino();

        let image = names(&fleet, "image")?.remove(0);
        let used =
            fleet.run(&["vm", "create", "x", "--mem-mib", "64", "--disk", &format!("image={image}")])?;
        ensure!(used.stderr.contains("is reserved"), "{used:?}");
        let mut spec = fleet.json(&["image", "show", &image])?["spec"].take();
        for (exclusive, refusal) in [(true, "only a clone task"), (false, "is reserved")] {
            spec["cloned_from"]["exclusive"] = exclusive.into();
            let alias = serde_json::json!({"kind": "Image", "metadata": {"name": "alias"}, "spec": spec});
            let applied = fleet.run_with_input(&["apply", "-f", "-"], &alias.to_string())?;
            ensure!(applied.stderr.contains(refusal), "{applied:?}");
        }

        // Two clones at once, and a clone of one that has not started.
        let mut other = fleet.command(&["vm", "clone", "web", "b", "--snapshot", "golden"])?.spawn()?;
        fleet.ok(&["vm", "clone", "web", "c", "--snapshot", "golden"])?;
        ensure!(other.wait()?.success());
        fleet.ok(&["vm", "clone", "c", "d"])?;
        for vm in ["a", "b", "c", "d"] {
            fleet.ok(&["vm", "start", vm, "--wait"])?;
            ensure!((qemu_io(&fleet, &share, vm, "read -P 7 0 4M")? == inode) == (vm == "a"), "{vm}");
        }
        no_image_is_left(&fleet)
    }

    #[test]
    fn real_qemu_a_local_clone_stays_on_its_host_if_that_suits_it() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
        let folder = fleet.dir();
        fleet.ok(&["vm", "create", "web", "--mem-mib", "64", "--disk", "empty=8", "--start", "--wait"])?;
        let host_of = |vm| fleet.vm(vm)?.status.host_name.context("it has no host");
        let host = host_of("web")?;
        qemu_io(&fleet, &folder, "web", "write -P 7 0 4M")?;
        fleet.ok(&["vm", "start", "web", "--wait"])?;

        fleet.ok(&["vm", "clone", "web", "near", "--start", "--wait"])?;
        ensure!(host_of("near")? == host);
        let copies = [files(&folder, "*/blobs/*")?, files(&folder, "*/images/*")?].concat();
        ensure!(copies.is_empty(), "{copies:?}");
        qemu_io(&fleet, &folder, "near", "read -P 7 0 4M")?;

        fleet.ok(&["host", "cordon", host.as_str()])?;
        fleet.ok(&["vm", "clone", "web", "far", "--start", "--wait"])?;
        ensure!(host_of("far")? != host);
        qemu_io(&fleet, &folder, "far", "read -P 7 0 4M")?;
        no_image_is_left(&fleet)
    }

    /// The data of a volume are copied to a disk that belongs to the clone, in the same storage pool. The volume stays with its VM.
    #[test]
    fn real_qemu_a_volume_is_cloned() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        fleet.import_guest()?;
        let share = fleet.scratch().join("share");
        std::fs::create_dir(&share)?;
        pool::create(&fleet, "share", &share)?;
        pool::ready_on(&fleet, "share", 1)?;
        fleet.ok(&["volume", "create", "data", "--pool", "share", "--size", "16"])?;
        fleet.create_ticking("web", "empty=64,format=qcow2", &["--disk", "volume=data"])?;
        later(&fleet, 3)?;
        // The console also echoes the command, so the guest has to compute the answer.
        let write = "sh echo kept-$((40+2)) >/dev/vdb && sync && echo wrote-$((40+1))";
        console(&fleet, "web", write, "wrote-41", BOOT_LIMIT)?;

        fleet.ok(&["vm", "clone", "web", "web-2", "--start", "--wait"])?;
        booted(&fleet, "web-2")?;
        console(&fleet, "web-2", "sh head -c 7 /dev/vdb", "kept-42", BOOT_LIMIT)?;
        let copy = fleet.vm("web-2")?;
        let disk = copy.spec.disks.get(1).context("it has one disk")?;
        ensure!(disk.source == DiskSource::EmptyMib(16), "{disk:?}");
        ensure!(disk.pool.as_ref().map(Name::as_str) == Some("share"), "{disk:?}");
        let volume = fleet.json(&["volume", "show", "data"])?;
        ensure!(volume["status"]["vms"] == serde_json::json!(["web"]), "{volume}");
        nothing_is_left(&fleet, &["disk", "initrd", "kernel"])
    }
}
