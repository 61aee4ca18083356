//! Tests linked disks in a storage pool.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_model::vm::VmPhase;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, Ring, eventually};

use super::snapshot::{last, later};
use super::{backup, clone, pool};

/// Limit for one command on a guest, or for deleting a file.
const VERB_LIMIT: Duration = Duration::from_secs(120);
/// Offset after the area that the test guest writes to, bytes.
const BEHIND_TICKS_BYTES: usize = 34 << 20;
/// Size of an image that takes a moment to store, bytes.
const IMAGE_BYTES: usize = 96 << 20;

/// The content of such an image, another for each number. No part of it is empty, and its period is prime: a misplaced block shows.
fn image_data(number: u8) -> Vec<u8> {
    let period: Vec<u8> = (0..251).map(|byte| byte ^ number).collect();
    let mut data = period.repeat(IMAGE_BYTES.div_ceil(period.len()));
    data.truncate(IMAGE_BYTES);
    data
}

/// A cluster with the storage pool `nas`, and the directory of the pool.
fn fleet(hosts: u8) -> anyhow::Result<(Fleet, PathBuf)> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts, drivers: "qemu" })?;
    fleet.import_guest()?;
    let share = fleet.scratch().join("nas");
    std::fs::create_dir(&share)?;
    pool::create(&fleet, "nas", &share)?;
    pool::ready_on(&fleet, "nas", usize::from(hosts))?;
    Ok((fleet, share))
}

fn names(folder: &Path) -> anyhow::Result<Vec<String>> {
    let entries = std::fs::read_dir(folder).with_context(|| format!("reading {}", folder.display()))?;
    let mut names = Vec::new();
    for entry in entries {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

/// Reads the ticks from a qcow2 file that no guest uses.
fn ticks(fleet: &Fleet, disk: &Path) -> anyhow::Result<Ring> {
    let raw = fleet.scratch().join("ticks.raw");
    let converted =
        Command::new("qemu-img").args(["convert", "-f", "qcow2", "-O", "raw"]).args([disk, &raw]).output()?;
    ensure!(converted.status.success(), "{}", String::from_utf8_lossy(&converted.stderr));
    Ring::read(&raw)
}

fn refused(fleet: &Fleet, words: &[&str], why: &str) -> anyhow::Result<()> {
    let ran = fleet.run(words)?;
    ensure!(ran.status != 0 && ran.stderr.contains(why), "{words:?}: {}", ran.stderr);
    Ok(())
}

/// Waits until a VM has booted from a disk that the first VM had booted from once.
fn has_the_past(fleet: &Fleet, name: &str) -> anyhow::Result<()> {
    fleet.ticks_in_boot(name, 2)
}

/// A snapshot of a linked disk works like any other.
fn it_goes_back(fleet: &Fleet) -> anyhow::Result<()> {
    fleet.ok(&["snapshot", "create", "web", "before", "--wait"])?;
    refused(fleet, &["vm", "migrate", "web", "--pool", "nas"], "only move while the VM is off")?;
    fleet.ok(&["snapshot", "revert", "before", "--wait"])?;
    fleet.wait_phase("web", VmPhase::Running, BOOT_LIMIT)?;
    fleet.ok(&["snapshot", "delete", "before", "--wait"])?;
    fleet.ticks_in_boot("web", 2)
}

/// A backup contains all data of the disk, and so does a VM that is restored from it.
fn it_is_backed_up(fleet: &Fleet) -> anyhow::Result<()> {
    let backup = backup::back_up(fleet)?;
    fleet.ok(&["vm", "restore", "web", "--backup", &backup, "--as", "copy", "--start", "--wait"])?;
    fleet.ticks_in_boot("copy", 3)?;
    ensure!(!fleet.vm("copy")?.spec.disks[0].linked, "it has all of its data");
    fleet.ok(&["vm", "delete", "copy", "--wait"])?;
    eventually("nothing is in the way any more", VERB_LIMIT, || {
        let left = fleet.json(&["snapshot", "list", "web"]).map_err(|e| e.to_string())?;
        let is_empty = left["items"].as_array().is_some_and(Vec::is_empty);
        if is_empty { Ok(()) } else { Err(left.to_string()) }
    })
}

/// A template has versions with the data of its VM. VMs that are created from it are normal VMs, and keep working after it is deleted.
#[test]
fn real_qemu_vms_are_made_from_templates() -> anyhow::Result<()> {
    let (fleet, _) = fleet(1)?;
    let web = fleet.create_ticking("web", "image=disk,pool=nas", &["--nic", "user"])?;
    later(&fleet, 3)?;
    for _ in 0..2 {
        fleet.ok(&["template", "create", "site", "--vm", "web", "--description", "a site"])?;
    }
    let site = fleet.json(&["template", "show", "site"])?;
    let versions = &site["spec"]["versions"];
    ensure!(versions[0]["number"] == 1 && versions[1]["number"] == 2, "{site}");
    ensure!(fleet.vm("web")?.status.incarnation == web.status.incarnation, "it was started again");
    eventually("no snapshot is left", VERB_LIMIT, || {
        let left = fleet.json(&["snapshot", "list", "web"]).map_err(|e| e.to_string())?;
        let is_empty = left["items"].as_array().is_some_and(Vec::is_empty);
        if is_empty { Ok(()) } else { Err(left.to_string()) }
    })?;

    for (name, template, is_linked) in [("last", "site", true), ("old", "site:1", false)] {
        let words = ["vm", "create", name, "--template", template, "--start", "--full"];
        fleet.ok(if is_linked { &words[..6] } else { &words })?;
        has_the_past(&fleet, name)?;
        let spec = fleet.vm(name)?.spec;
        ensure!(spec.disks[0].linked == is_linked, "{spec:?}");
        ensure!(spec.nics[0].mac.is_some() && spec.nics[0].mac != web.spec.nics[0].mac, "{spec:?}");
    }
    refused(&fleet, &["vm", "create", "x", "--template", "site:3"], "template site has no version 3")?;

    fleet.ok(&["vm", "delete", "old", "--wait"])?;
    fleet.ok(&["template", "delete", "site", "--version", "2"])?;
    fleet.ok(&["template", "create", "site", "--vm", "web"])?;
    let site = fleet.json(&["template", "show", "site"])?;
    ensure!(site["spec"]["versions"][1]["number"] == 3, "a number was given twice: {site}");
    fleet.ok(&["template", "delete", "site", "--version", "1"])?;
    fleet.ok(&["template", "delete", "site"])?;
    let images = fleet.json(&["image", "list", "--field-selector", "spec.pool=nas"])?;
    let left = images["items"].as_array().map(Vec::len);
    ensure!(left == Some(1), "only the image that VM last builds on should be left: {images}");
    fleet.ok(&["vm", "destroy", "last", "--wait"])?;
    fleet.ok(&["vm", "start", "last", "--wait"])?;
    Ok(())
}

/// Checks that the data of an image are in the pool, and not on the controller.
fn only_the_pool_has(fleet: &Fleet, share: &Path, image: &str) -> anyhow::Result<()> {
    let image = fleet.json(&["image", "show", image])?;
    let sha256 = image["spec"]["sha256"].as_str().context("it has no hash")?;
    ensure!(image["spec"]["pool"] == "nas", "{image}");
    let kept = names(&share.join("images"))?;
    ensure!(kept.contains(&format!("{sha256}.qcow2")), "{kept:?}");
    let controller = fleet.dir().join("controller-1");
    let found = Command::new("find").arg(&controller).args(["-name", &format!("*{sha256}*")]).output()?;
    ensure!(found.status.success() && found.stdout.is_empty(), "{}", String::from_utf8_lossy(&found.stdout));
    Ok(())
}

/// An interrupted import continues with the data that have arrived.
fn it_goes_on(fleet: &Fleet, images: &Path) -> anyhow::Result<()> {
    let data = image_data(0);
    let file = fleet.scratch().join("large.raw").display().to_string();
    std::fs::write(&file, &data)?;
    let words = ["image", "import", "large", &file, "--format", "raw", "--pool", "nas"];
    let come = || {
        let found = names(images)?.into_iter().find(|name| name.contains(".raw"));
        let path = images.join(found.context("nothing has come")?);
        anyhow::Ok((path.metadata()?.ino(), path))
    };
    let mut first = fleet.command(&words)?.spawn()?;
    let (inode, _) = eventually("some of it has come", VERB_LIMIT, || come().map_err(|e| e.to_string()))?;
    // The import may already have ended. Then the image exists.
    first.kill()?;
    first.wait()?;
    fleet.ok(&words)?;
    let (now, whole) = come()?;
    ensure!(now == inode, "it was sent anew");
    ensure!(std::fs::read(&whole)? == data, "{} is another disk", whole.display());
    Ok(())
}

/// The images that linked clones use.
fn bases(fleet: &Fleet) -> anyhow::Result<Vec<String>> {
    let names = clone::names(fleet, "image")?;
    Ok(names.into_iter().filter(|name| name.starts_with("clone-")).collect())
}

mod long {
    use super::*;

    /// Two VMs use one copy of an image, and neither sees the changes of the other one. They can be migrated, backed up and reverted like
    /// other VMs. When a disk gets a full copy of its data, with the VM running or stopped, its link is removed.
    #[test]
    fn real_qemu_two_vms_build_on_one_image() -> anyhow::Result<()> {
        let (fleet, share) = fleet(2)?;
        let mut folders = Vec::new();
        for name in ["web", "db"] {
            let vm = fleet.create_ticking(name, "image=disk,pool=nas,linked", &[])?;
            folders.push(share.join("volumes").join(vm.metadata.uid.to_string()));
        }
        ensure!(names(&share.join("images"))?.len() == 1, "the pool has the image more than once");
        later(&fleet, 3)?;
        refused(&fleet, &["image", "delete", "disk"], "[in_use]")?;

        fleet.ok(&["vm", "migrate", "web", "--wait"])?;
        later(&fleet, last(&fleet)? + 3)?;
        it_goes_back(&fleet)?;
        it_is_backed_up(&fleet)?;

        fleet.ok(&["vm", "migrate", "web", "--pool", "nas", "--wait"])?;
        later(&fleet, last(&fleet)? + 3)?;
        fleet.ok(&["vm", "destroy", "db", "--wait"])?;
        fleet.ok(&["vm", "migrate", "db", "--pool", "nas", "--wait"])?;
        for (name, folder) in ["web", "db"].iter().zip(&folders) {
            ensure!(!fleet.vm(name)?.spec.disks[0].linked, "{name} still builds on the image");
            // The folder also has the description of the VM.
            let files: Vec<String> =
                names(folder)?.into_iter().filter(|file| file.starts_with("vda")).collect();
            ensure!(files == ["vda.qcow2"], "{files:?} is left of {name}");
        }
        let found = ticks(&fleet, &folders[1].join("vda.qcow2"))?;
        ensure!((found.first_seq, found.boots) == (0, 1), "it has lost its past: {found:?}");
        fleet.ok(&["vm", "start", "db", "--wait"])?;
        refused(&fleet, &["vm", "migrate", "db", "--pool", "nas"], "no disk that can be moved there")
    }

    /// An agent is killed while it stores an image in the pool. After its restart it stores the whole image, and the VM starts.
    #[test]
    fn real_qemu_an_image_is_stored_whole_or_not() -> anyhow::Result<()> {
        let (fleet, share) = fleet(1)?;
        for number in 0..3_u8 {
            let mut data = image_data(number);
            // The guest writes only to a disk that is empty where its ticks go.
            data[..BEHIND_TICKS_BYTES].copy_from_slice(&vec![0; BEHIND_TICKS_BYTES]);
            let (name, file) = (format!("image-{number}"), fleet.scratch().join("image.raw"));
            let images = share.join("images");
            let before = names(&images).map_or(0, |names| names.len());
            std::fs::write(&file, &data)?;
            fleet.ok(&["image", "import", &name, &file.display().to_string(), "--format", "raw"])?;
            let vm = format!("vm-{number}");
            fleet.create_guest(&vm, &format!("image={name},pool=nas,linked"), "", &[])?;
            eventually("it is being stored", VERB_LIMIT, || {
                let count = names(&images).map_or(0, |names| names.len());
                if count > before { Ok(()) } else { Err(format!("{count} files")) }
            })?;
            fleet.agent("host-1")?.kill()?;
            fleet.up()?;
            fleet.wait_phase(&vm, VmPhase::Running, BOOT_LIMIT)?;
            let stored = names(&images)?.into_iter().filter(|name| !name.ends_with(".half-made"));
            let is_it = |name: &String| std::fs::read(images.join(name)).is_ok_and(|stored| stored == data);
            let stored: Vec<String> = stored.collect();
            ensure!(stored.iter().filter(|name| is_it(name)).count() == 1, "{stored:?}");
            fleet.ok(&["vm", "delete", &vm, "--wait"])?;
        }
        Ok(())
    }

    /// A file is imported only into the pool, and VMs that use the image have all of its data.
    #[test]
    fn real_qemu_an_image_is_imported_into_its_pool() -> anyhow::Result<()> {
        let (fleet, share) = fleet(2)?;
        fleet.create_ticking("web", "empty=64,format=qcow2", &[])?;
        later(&fleet, 3)?;
        fleet.ok(&["snapshot", "create", "web", "golden", "--wait"])?;
        let file = fleet.scratch().join("web.qcow2").display().to_string();
        fleet.ok(&["snapshot", "download", "golden", &file])?;
        fleet.ok(&["image", "import", "site", &file, "--pool", "nas"])?;
        only_the_pool_has(&fleet, &share, "site")?;
        for (name, disk) in [("linked", "image=site,pool=nas,linked"), ("full", "image=site")] {
            fleet.create_ticking(name, disk, &[])?;
            has_the_past(&fleet, name)?;
        }
        refused(&fleet, &["image", "delete", "site"], "[in_use]")?;
        refused(
            &fleet,
            &["image", "import", "disk", &file, "--pool", "nas"],
            "an image called disk already exists",
        )?;
        it_goes_on(&fleet, &share.join("images"))
    }

    /// A template stays in its pool, and its data do not pass through a controller. A VM that is linked to it has the data of the first
    /// one. Disks elsewhere can be made from it too, and it cannot be deleted while a VM uses it.
    #[test]
    fn real_qemu_a_template_stays_in_its_pool() -> anyhow::Result<()> {
        let (fleet, share) = fleet(1)?;
        fleet.create_ticking("web", "image=disk,pool=nas,linked", &[])?;
        later(&fleet, 3)?;
        fleet.ok(&["snapshot", "create", "web", "golden", "--wait"])?;
        fleet.ok(&["image", "create", "template", "--snapshot", "golden", "--pool", "nas"])?;
        only_the_pool_has(&fleet, &share, "template")?;
        for (name, disk) in [("linked", "image=template,pool=nas,linked"), ("full", "image=template")] {
            fleet.create_ticking(name, disk, &[])?;
            has_the_past(&fleet, name)?;
        }
        refused(&fleet, &["pool", "delete", "nas"], "[in_use]")?;
        refused(&fleet, &["image", "delete", "template"], "[in_use]")?;
        fleet.ok(&["vm", "delete", "linked", "full", "--wait"])?;
        fleet.ok(&["image", "delete", "template"])?;
        later(&fleet, last(&fleet)? + 1)
    }

    /// A linked clone boots with the data of its VM, which keeps running. Clones of the same snapshot share an image, whether the VM runs
    /// or not, and unused images are deleted.
    #[test]
    fn real_qemu_clones_build_on_their_vm() -> anyhow::Result<()> {
        let (fleet, share) = fleet(1)?;
        let web = fleet.create_ticking("web", "empty=64,format=qcow2", &[])?;
        later(&fleet, 3)?;
        refused(&fleet, &["vm", "clone", "web", "x", "--linked"], "a linked disk is in a storage pool")?;
        fleet.ok(&["vm", "clone", "web", "one", "--linked", "--pool", "nas", "--start", "--wait"])?;
        has_the_past(&fleet, "one")?;
        later(&fleet, last(&fleet)? + 1)?;
        ensure!(fleet.vm("web")?.status.incarnation == web.status.incarnation, "it was started again");
        let disk = fleet.vm("one")?.spec.disks.remove(0);
        ensure!(disk.linked && disk.asked_mib() == Some(64), "{disk:?}");

        fleet.ok(&["vm", "destroy", "web", "--wait"])?;
        fleet.ok(&["snapshot", "create", "web", "golden", "--wait"])?;
        let more = ["--linked", "--pool", "nas", "--snapshot", "golden", "--start", "--wait"];
        let mut stored = Vec::new();
        for name in ["two", "three"] {
            fleet.ok(&[&["vm", "clone", "web", name], &more[..]].concat())?;
            has_the_past(&fleet, name)?;
            // The folder also has descriptions of the data.
            let data = names(&share.join("images"))?.into_iter().filter(|file| file.ends_with(".qcow2"));
            stored.push((bases(&fleet)?, data.collect::<Vec<_>>()));
        }
        ensure!(stored[0].0.len() == 2 && stored[0] == stored[1], "the disk was copied again: {stored:?}");

        fleet.ok(&["vm", "delete", "one", "two", "three", "--wait"])?;
        fleet.ok(&["snapshot", "delete", "golden", "--wait"])?;
        eventually("no image is left of the clones", VERB_LIMIT, || match bases(&fleet) {
            Ok(left) if left.is_empty() => Ok(()),
            left => Err(format!("{left:?}")),
        })
    }

    /// Two commands clone the same snapshot, and the first is interrupted. The second one uses the images that the first has made.
    #[test]
    fn real_qemu_a_clone_needs_no_other_command() -> anyhow::Result<()> {
        let (fleet, _) = fleet(1)?;
        // Copying this disk takes a moment. By then the first command has made the image of the other disk.
        let data = image_data(0);
        let file = fleet.scratch().join("image.raw");
        std::fs::write(&file, &data)?;
        fleet.ok(&["image", "import", "data", &file.display().to_string(), "--format", "raw"])?;
        fleet.create_ticking("web", "empty=64,format=qcow2", &["--disk", "image=data,format=qcow2"])?;
        later(&fleet, 3)?;
        fleet.ok(&["snapshot", "create", "web", "golden", "--wait"])?;

        let clone = |name: &'static str| {
            ["vm", "clone", "web", name, "--linked", "--pool", "nas", "--snapshot", "golden"]
        };
        let mut first = fleet.command(&clone("one"))?.spawn()?;
        let made = eventually("there is an image to build on", VERB_LIMIT, || match bases(&fleet) {
            Ok(made) if !made.is_empty() => Ok(made),
            none => Err(format!("{none:?}")),
        })?;
        let mut second = fleet.command(&[&clone("two")[..], &["--start"]].concat())?.spawn()?;
        Command::new("kill").args(["-INT", &first.id().to_string()]).output()?;
        // The command may already have ended. Then there are two clones.
        first.wait()?;
        ensure!(second.wait()?.success(), "it has failed with the first one");
        has_the_past(&fleet, "two")?;
        let left = bases(&fleet)?;
        ensure!(made.iter().all(|image| left.contains(image)), "{made:?} were there, and {left:?} are left");
        Ok(())
    }

    /// A template has all disks of its VM in the requested pool, including volumes, and also if the VM is stopped.
    #[test]
    fn real_qemu_a_template_has_all_disks() -> anyhow::Result<()> {
        let (fleet, _) = fleet(1)?;
        fleet.ok(&["volume", "create", "data", "--pool", "nas", "--size", "16"])?;
        let more = ["--disk", "pool=nas,size=16", "--disk", "volume=data"];
        fleet.create_ticking("web", "empty=64,format=qcow2", &more)?;
        later(&fleet, 3)?;
        fleet.ok(&["vm", "destroy", "web", "--wait"])?;
        let create = ["template", "create", "site", "--vm", "web", "--pool"];
        let local = [&create[..], &["local"]].concat();
        refused(&fleet, &local, "pool local is the storage of each host itself")?;
        let events = fleet.ok(&["event", "list"])?;
        ensure!(!events.contains("SnapshotTaken"), "a snapshot was taken for nothing: {events}");
        fleet.ok(&[&create[..], &["nas"]].concat())?;
        fleet.ok(&["vm", "create", "copy", "--template", "site", "--start"])?;
        has_the_past(&fleet, "copy")?;
        let disks = fleet.vm("copy")?.spec.disks.clone();
        ensure!(disks.len() == 3 && disks.iter().all(|disk| disk.linked), "{disks:?}");
        Ok(())
    }
}
