//! Tests recovering VMs from a storage pool after their whole cluster was lost.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use dunlin_model::vm::Vm;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::process::Process;
use dunlin_tests::{Fleet, FleetOptions, Ring, eventually};
use serde_json::Value;

use super::pool;
use super::snapshot::later;

/// Limit for a host to write the description of a VM next to its disks. It tries every 10 s.
pub(crate) const RECORD_LIMIT: Duration = Duration::from_secs(60);

/// Waits until the pool has the descriptions of this template with two versions, and of all its images.
fn described(fleet: &Fleet, share: &Path, template: &Value) -> anyhow::Result<()> {
    let folder = |object: &Value| {
        let uid = object["metadata"]["uid"].as_str().context("it has no uid")?;
        anyhow::Ok(share.join("images").join(uid))
    };
    let images = fleet.json(&["image", "list", "--field-selector", "spec.pool=share"])?;
    for image in images["items"].as_array().into_iter().flatten() {
        written(&folder(image)?.join("image.json"))?;
    }
    let file = folder(template)?.join("template.json");
    eventually("both versions stand in the pool", RECORD_LIMIT, || {
        let told = std::fs::read_to_string(&file).map_err(|e| e.to_string())?;
        if told.contains("\"number\": 2") { Ok(()) } else { Err(told) }
    })
}

/// A VM that had a disk on its host can be recovered without it. It has its volume, and another name if its own is in use. Then nothing is
/// left to recover.
#[test]
fn a_vm_comes_back_without_what_is_lost() -> anyhow::Result<()> {
    let share = tempfile::tempdir()?;
    let options = FleetOptions { controllers: 1, hosts: 1, drivers: "test" };
    let fleet = Fleet::start(options.clone())?;
    pool::create(&fleet, "share", share.path())?;
    pool::ready_on(&fleet, "share", 1)?;
    fleet.ok(&["volume", "create", "data", "--pool", "share", "--size", "8"])?;
    let create = ["vm", "create", "web", "--driver", "test", "--start", "--wait"];
    let disks = ["--disk", "pool=share,size=8", "--disk", "empty=8", "--disk", "volume=data"];
    fleet.ok(&[&create[..], &disks[..]].concat())?;
    let vm = fleet.vm("web")?;
    let data = uid_of_data(&fleet)?;
    let volumes = share.path().join("volumes");
    written(&volumes.join(vm.metadata.uid.to_string()).join("vm.json"))?;
    written(&volumes.join(&data).join("volume.json"))?;
    lose(fleet, &vm)?;

    let fleet = Fleet::start(options)?;
    fleet.ok(&["vm", "create", "web", "--driver", "test"])?;
    adopt(&fleet, share.path())?;
    let recover = |more: &[&str]| fleet.ok(&[&["pool", "recover", "old"], more].concat());
    let told = recover(&["--dry-run"])?;
    ensure!(told.contains("disk vdb cannot be found in the storage pools"), "{told}");
    let told = recover(&["--dry-run", "--without-missing-disks"])?;
    ensure!(told.contains("a vm called web exists"), "{told}");
    let told = fleet.json(&["pool", "recover", "old", "--dry-run", "--vm", "web", "--vm", "mail"])?;
    let told: Vec<_> =
        told.as_array().into_iter().flatten().map(|one| (&one["name"], &one["problem"])).collect();
    let [(web, _), (volume, left), (mail, missing)] = &told[..] else { bail!("{told:?}") };
    ensure!(*web == "web" && *volume == "data" && *left == "VM web does not come back", "{told:?}");
    ensure!(*mail == "mail" && *missing == "it is not in the pool", "{told:?}");
    let refusal = recover(&["--vm", "bank/web", "--wait"]).expect_err("it was in the project default");
    ensure!(format!("{refusal:#}").contains("bank/web"), "{refusal:#}");
    let told = recover(&["--vm", "default/web", "--as", "web-2", "--without-missing-disks", "--wait"])?;
    ensure!(told.contains("2 of 2 objects came back") && told.contains(&data), "{told}");
    let back = fleet.vm("web-2")?;
    let disks: Vec<&str> = back.spec.disks.iter().map(|disk| disk.name.as_str()).collect();
    ensure!(back.metadata.uid == vm.metadata.uid && disks == ["vda", "vdc"], "{back:?}");
    ensure!(uid_of_data(&fleet)? == data, "its volume is another one");
    let again = recover(&["--vm", "default/web-2", "--dry-run"])?;
    ensure!(again.contains("it exists already"), "{again}");
    fleet.ok(&["vm", "start", "web-2", "--wait"])?;
    let told = recover(&["--wait"])?;
    ensure!(told.contains("the pool has nothing that the cluster does not know"), "{told}");
    Ok(())
}

fn uid_of_data(fleet: &Fleet) -> anyhow::Result<String> {
    let volume = fleet.json(&["volume", "show", "data"])?;
    volume["metadata"]["uid"].as_str().map(str::to_owned).context("it has no uid")
}

/// Waits for the file with the description of a VM or volume.
pub(crate) fn written(file: &Path) -> anyhow::Result<()> {
    eventually("what it is stands beside its disk", RECORD_LIMIT, || {
        if file.exists() { Ok(()) } else { Err(format!("{} is missing", file.display())) }
    })
}

/// Kills the cluster with its guest, and removes all of its files.
pub(crate) fn lose(fleet: Fleet, vm: &Vm) -> anyhow::Result<()> {
    fleet.controller(1)?.kill()?;
    fleet.agent("host-1")?.kill()?;
    fleet.guests(vm).iter().try_for_each(Process::kill)?;
    drop(fleet);
    Ok(())
}

fn adopt(fleet: &Fleet, share: &Path) -> anyhow::Result<()> {
    fleet.ok(&["pool", "create", "old", "--path", &share.display().to_string(), "--adopt"])?;
    pool::ready_on(fleet, "old", 1)
}

mod long {
    use super::*;

    /// A guest is killed with its cluster. In a new cluster it boots with all of its data.
    #[test]
    fn real_qemu_a_vm_comes_back_from_its_pool() -> anyhow::Result<()> {
        let share = tempfile::tempdir()?;
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        fleet.import_guest()?;
        pool::create(&fleet, "share", share.path())?;
        pool::ready_on(&fleet, "share", 1)?;
        let vm =
            fleet.create_ticking("web", "image=disk,format=raw,pool=share", &["--label", "tier=prod"])?;
        let folder = share.path().join("volumes").join(vm.metadata.uid.to_string());
        let disk = folder.join("vda.raw");
        fleet.ticks_beyond(&disk, None, BOOT_LIMIT)?;
        written(&folder.join("vm.json"))?;
        lose(fleet, &vm)?;
        let last = Ring::read(&disk)?.last_seq;

        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        adopt(&fleet, share.path())?;
        let told = fleet.ok(&["pool", "recover", "old", "--dry-run"])?;
        ensure!(told.contains("no image is called"), "{told}");
        fleet.import_guest()?;
        let told = fleet.ok(&["pool", "recover", "old", "--wait"])?;
        ensure!(told.contains("1 of 1 objects came back"), "{told}");
        let back = fleet.vm("web")?;
        ensure!(
            back.metadata.uid == vm.metadata.uid && back.metadata.labels == vm.metadata.labels,
            "{back:?}"
        );
        fleet.ok(&["vm", "start", "web", "--wait"])?;
        let ring = fleet.ticks_beyond(&disk, Some(last), BOOT_LIMIT)?;
        ensure!((ring.first_seq, ring.boots) == (0, 2), "it lost its past: {ring:?}");
        Ok(())
    }

    /// A linked disk is recovered with the image that it needs, although the new cluster does not have that image. Then it can be moved
    /// like others.
    #[test]
    fn real_qemu_a_linked_disk_comes_back() -> anyhow::Result<()> {
        let share = tempfile::tempdir()?;
        let options = FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" };
        let fleet = Fleet::start(options.clone())?;
        fleet.import_guest()?;
        pool::create(&fleet, "share", share.path())?;
        pool::ready_on(&fleet, "share", 1)?;
        let vm = fleet.create_ticking("web", "image=disk,pool=share,linked", &[])?;
        later(&fleet, 3)?;
        written(&share.path().join("volumes").join(vm.metadata.uid.to_string()).join("vm.json"))?;
        lose(fleet, &vm)?;

        let fleet = Fleet::start(options)?;
        fleet.import_guest()?;
        fleet.ok(&["image", "delete", "disk"])?;
        adopt(&fleet, share.path())?;
        let told = fleet.ok(&["pool", "recover", "old", "--wait"])?;
        ensure!(told.contains("1 of 1 objects came back"), "{told}");
        fleet.ok(&["vm", "start", "web", "--wait"])?;
        fleet.ticks_in_boot("web", 2)?;
        fleet.ok(&["vm", "destroy", "web", "--wait"])?;
        fleet.ok(&["vm", "migrate", "web", "--pool", "local", "--wait"])?;
        fleet.ok(&["vm", "start", "web", "--wait"])?;
        fleet.ticks_in_boot("web", 3)
    }

    /// A template is recovered with its versions and their images. A VM that is created from it has the data of the first one.
    #[test]
    fn real_qemu_a_template_comes_back() -> anyhow::Result<()> {
        let share = tempfile::tempdir()?;
        let options = FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" };
        let fleet = Fleet::start(options.clone())?;
        fleet.import_guest()?;
        pool::create(&fleet, "share", share.path())?;
        pool::ready_on(&fleet, "share", 1)?;
        let vm = fleet.create_ticking("web", "image=disk,pool=share", &[])?;
        later(&fleet, 3)?;
        for _ in 0..2 {
            fleet.ok(&["template", "create", "site", "--vm", "web"])?;
        }
        let site = fleet.json(&["template", "show", "site"])?;
        described(&fleet, share.path(), &site)?;
        lose(fleet, &vm)?;

        let fleet = Fleet::start(options)?;
        adopt(&fleet, share.path())?;
        let told = fleet.ok(&["pool", "recover", "old", "--dry-run"])?;
        ensure!(told.contains("missing images: initrd, kernel; import them"), "{told}");
        fleet.import_guest()?;
        let told = fleet.ok(&["pool", "recover", "old", "--wait"])?;
        ensure!(told.contains("4 of 4 objects came back"), "{told}");
        let back = fleet.json(&["template", "show", "site"])?;
        let numbers =
            |site: &Value| [0_usize, 1].map(|index| site["spec"]["versions"][index]["number"].clone());
        ensure!(
            back["metadata"]["uid"] == site["metadata"]["uid"] && numbers(&back) == numbers(&site),
            "{back}"
        );
        fleet.ok(&["vm", "create", "copy", "--template", "site", "--start"])?;
        fleet.ticks_in_boot("copy", 2)
    }
}
