//! Imports files as their programs write them, damaged ones, and interrupted uploads. The hosts are simulated, but the volumes are real.

use std::fs;
use std::io::Read as _;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use dunlin_tests::{Fleet, FleetOptions, pool, vzdump};

use super::{MIB, shell};

/// A cluster with the pool `share`, and a file `disk.raw` of 8 MiB that has data, zeros and data again.
pub(super) fn start() -> anyhow::Result<(Fleet, PathBuf)> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let share = pool::share(&fleet, "share", 1)?;
    let mut disk = vec![0; 8 * MIB];
    let mut noise = fs::File::open("/dev/urandom")?;
    noise.read_exact(&mut disk[..MIB + 5])?;
    noise.read_exact(&mut disk[7 * MIB..])?;
    fs::write(fleet.scratch().join("disk.raw"), disk)?;
    Ok((fleet, share))
}

/// Writes `NAME.ovf` for a VM with a disk in each of these files.
fn describe(fleet: &Fleet, name: &str, capacity_mib: u64, files: &[&str]) -> anyhow::Result<()> {
    let each = |line: &dyn Fn(usize, &str) -> String| {
        files.iter().enumerate().map(|(id, file)| line(id, file)).collect::<String>()
    };
    let references = each(&|id, file| format!("<File id='f{id}' href='{file}'/>"));
    let disks =
        each(&|id, _| format!("<Disk diskId='d{id}' fileRef='f{id}' capacity='{}'/>", capacity_mib << 20));
    let items = each(&|id, _| {
        format!("<Item><HostResource>ovf:/disk/d{id}</HostResource><ResourceType>17</ResourceType></Item>")
    });
    let memory = "<Item><ResourceType>4</ResourceType><VirtualQuantity>64</VirtualQuantity></Item>";
    let system = format!(
        "<VirtualSystem id='{name}'><VirtualHardwareSection>{memory}{items}</VirtualHardwareSection></VirtualSystem>"
    );
    let descriptor = format!(
        "<Envelope><References>{references}</References><DiskSection>{disks}</DiskSection>{system}</Envelope>"
    );
    Ok(fs::write(fleet.scratch().join(format!("{name}.ovf")), descriptor)?)
}

pub(super) fn import(fleet: &Fleet, words: &[&str]) -> anyhow::Result<(i32, String, String)> {
    let output =
        fleet.command(&[&["vm", "import"], words].concat())?.current_dir(fleet.scratch()).output()?;
    Ok((
        output.status.code().unwrap_or(-1),
        String::from_utf8(output.stdout)?,
        String::from_utf8(output.stderr)?,
    ))
}

pub(super) fn folder_of(fleet: &Fleet, share: &std::path::Path, volume: &str) -> anyhow::Result<PathBuf> {
    let volume = fleet.json(&["volume", "show", volume])?;
    Ok(share.join("volumes").join(volume["metadata"]["uid"].as_str().context("it has no uid")?))
}

/// Checks that a volume is a sound qcow2 file with the data of `disk.raw`.
pub(super) fn has_the_disk(fleet: &Fleet, share: &std::path::Path, volume: &str) -> anyhow::Result<()> {
    let file = folder_of(fleet, share, volume)?.join("volume.qcow2").display().to_string();
    shell(
        fleet.scratch(),
        &format!("qemu-img check {file}; qemu-img compare -f raw -F qcow2 disk.raw {file}"),
    )
}

const STREAMED: &str = "qemu-img convert -O vmdk -o subformat=streamOptimized disk.raw";

#[test]
fn every_form_of_a_disk_gives_its_data() -> anyhow::Result<()> {
    let (fleet, share) = start()?;
    let files =
        ["plain%20one.vmdk", "chunks.vmdk", "packed.vmdk.gz", "ovirt", "xen.vhd", "flat.vmdk", "raw.img"];
    describe(&fleet, "shop", 8, &files)?;
    shell(
        fleet.scratch(),
        &format!(
            "mkdir ova; cd ova; ln -s ../disk.raw; mv ../shop.ovf .; {STREAMED} 'Plain One.vmdk'
             split -b 600000 -d -a 9 Plain* chunks.vmdk.; gzip <Plain\\ One.vmdk >packed.vmdk.gz; qemu-img convert -O qcow2 disk.raw ovirt
             qemu-img convert -O vpc -o force_size disk.raw xen.vhd; qemu-img convert -O vmdk -o subformat=monolithicFlat disk.raw flat.vmdk
             cp disk.raw raw.img; rm disk.raw; {{ sha1sum --tag shop.ovf; sha256sum --tag chunks* Plain*; sha512sum --tag ovirt shop.mf; }} >shop.mf
             tar -cf ../shop.ova *"
        ),
    )?;
    for (file, name) in [("shop.ova", "archive"), ("ova/shop.ovf", "folder")] {
        let (status, _, stderr) = import(&fleet, &[file, "--name", name])?;
        ensure!(status == 0, "{stderr}");
        ('a'..='g').try_for_each(|letter| has_the_disk(&fleet, &share, &format!("{name}-sd{letter}")))?;
    }

    // A guest may have written to the volumes of a VM that was deleted.
    fleet.line("vm delete folder --wait")?;
    describe(&fleet, "folder", 8, &["never-read.vmdk"])?;
    let (status, _, stderr) = import(&fleet, &["folder.ovf"])?;
    ensure!(status != 0 && stderr.contains("`dunlin volume delete share/folder-sda`"), "{stderr}");
    has_the_disk(&fleet, &share, "folder-sda")?;
    fleet.line("volume delete share/folder-sda")?;

    // A VM that has never run goes out again, and its OVA is an image's too.
    describe(&fleet, "one", 8, &["ova/chunks.vmdk"])?;
    ensure!(import(&fleet, &["one.ovf"])?.0 == 0);
    let ova = fleet.scratch().join("one.ova").display().to_string();
    fleet.line(&format!("vm export one {ova} --format qcow2"))?;
    ensure!(import(&fleet, &["one.ova", "--name", "two"])?.2.contains("--new-identity"));
    ensure!(import(&fleet, &["one.ova", "--name", "two", "--new-uuid"])?.0 == 0);
    has_the_disk(&fleet, &share, "two-sda")?;
    ensure!(fleet.run(&["image", "import", "one", &ova])?.stderr.contains("dunlin vm import"));
    Ok(())
}

#[test]
fn a_refused_file_leaves_nothing() -> anyhow::Result<()> {
    let (fleet, _) = start()?;
    let folder = fleet.scratch();
    fs::create_dir(folder.join("inner"))?;
    let outside = folder.join("disk.raw").display().to_string();
    for (name, capacity_mib, files) in [
        ("good", 8, &["good.vmdk"][..]),
        ("rotten", 8, &["good.vmdk", "rotten.vmdk"]),
        ("short", 8, &["short.vmdk"]),
        ("gap", 8, &["gap.raw"]),
        ("bomb", 1, &["bomb.gz"]),
        ("twice", 8, &["good.vmdk", "elsewhere/good.vmdk"]),
        ("backed", 8, &["good.vmdk", "backed.qcow2"]),
        ("up", 8, &["../disk.raw"]),
        ("absolute", 8, &[&outside]),
        ("link", 8, &["link.raw"]),
    ] {
        describe(&fleet, name, capacity_mib, files)?;
    }
    let configuration = "memory: 64\nscsi0: a:b\n#qmdump#map:scsi0:drive-scsi0:a:raw:\n";
    let backup = vzdump::backup(configuration, &[("drive-scsi0", &fs::read(&outside)?)]);
    let last_extent = backup.windows(4).rposition(|bytes| bytes == b"VMAE").context("no extent")?;
    fs::write(folder.join("cut.vma"), &backup[..last_extent])?;
    shell(
        folder,
        &format!(
            "{STREAMED} good.vmdk; tar -cf good.ova good.ovf good.vmdk; head -c 1000000 good.ova >cut.ova
             sha256sum --tag good.vmdk | sed 's/= ./= 0/; s/.$/0/; s/= 0./= 00/' >good.mf; tar -cf forged.ova good.ovf good.mf good.vmdk; rm good.mf
             cp good.vmdk rotten.vmdk; printf rottenrotten | dd of=rotten.vmdk bs=1 seek=100000 conv=notrunc
             head -c 1048576 good.vmdk >short.vmdk; split -b 3M -d -a 9 disk.raw gap.raw.; rm gap.raw.000000001
             head -c 70M /dev/zero | gzip -1 >bomb.gz; qemu-img create -f qcow2 -F raw -b disk.raw backed.qcow2
             tar -cf backed.ova backed.ovf good.vmdk backed.qcow2; mv up.ovf absolute.ovf link.ovf inner; ln -s ../disk.raw inner/link.raw"
        ),
    )?;
    for (file, cause) in [
        ("cut.ova", "truncated"),
        ("forged.ova", "does not match the manifest"),
        ("rotten.ovf", "damaged"),
        ("short.ovf", "truncated"),
        ("gap.ovf", "truncated"),
        ("cut.vma", "truncated"),
        ("bomb.ovf", "expands"),
        ("twice.ovf", "two of the VM's disks"),
        ("backed.ova", "backing file"),
        ("inner/up.ovf", "--trust"),
        ("inner/absolute.ovf", "--trust"),
        ("inner/link.ovf", "--trust"),
        ("disk.raw", "too long"),
    ] {
        let (status, _, stderr) = import(&fleet, &[file])?;
        ensure!(status == 2 && stderr.contains(cause), "{file}: {status}: {stderr}");
        ensure!(fleet.json(&["volume", "list"])?["items"][0].is_null(), "{file} has left a volume");
    }
    ensure!(
        fleet
            .run(&["image", "import", "forged", &folder.join("forged.ova").display().to_string()])?
            .stderr
            .contains("manifest")
    );

    // A batch goes on after a failure.
    let (status, stdout, _) =
        import(&fleet, &["cut.ova", "inner/up.ovf", "good.ova", "--trust", "-o", "json"])?;
    let report: serde_json::Value = serde_json::from_str(&stdout)?;
    assert_eq!(
        (status, &report["failed"][0]["file"], &report["items"][1]["metadata"]["name"]),
        (2, &"cut.ova".into(), &"good".into())
    );
    Ok(())
}

/// The host has a part of the volume, which ends within a cluster. A byte of it is changed, to show that it is not sent again.
#[test]
fn an_interrupted_import_continues() -> anyhow::Result<()> {
    let (fleet, share) = start()?;
    describe(&fleet, "web", 8, &["web.vmdk"])?;
    shell(fleet.scratch(), &format!("{STREAMED} web.vmdk"))?;
    ensure!(import(&fleet, &["web.ovf", "--name", "first"])?.0 == 0);
    let mut whole = fs::read(folder_of(&fleet, &share, "first-sda")?.join("volume.qcow2"))?;
    let spec = &fleet.json(&["volume", "show", "first-sda"])?["spec"];
    let volume = serde_json::json!({"kind": "Volume", "metadata": {"name": "web-sda", "labels": {"importing": "web"}}, "spec": spec});
    fleet.run_with_input(&["apply", "-f", "-"], &volume.to_string())?.ok()?;
    let folder = folder_of(&fleet, &share, "web-sda")?;
    whole[MIB] ^= 1;
    fs::create_dir_all(&folder)?;
    fs::write(folder.join("upload"), &whole[..MIB + 1_234])?;

    let (status, _, stderr) = import(&fleet, &["web.ovf"])?;
    ensure!(status == 0, "{stderr}");
    ensure!(fs::read(folder.join("volume.qcow2"))? == whole);
    ensure!(fleet.json(&["volume", "show", "web-sda"])?["metadata"]["labels"]["importing"].is_null());
    Ok(())
}

mod external {
    use super::*;

    /// The public files in `../shared/cases/imports` give the values of its table.
    #[test]
    fn public_files_give_their_vms() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
        let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../shared/cases/imports");
        let table = fs::read_to_string(folder.join("expected.tsv"))
            .map_err(|e| anyhow::anyhow!("the public files in ../shared/cases/imports are missing: {e}"))?;
        let rows: Vec<_> =
            table.lines().filter(|row| row.contains('/')).filter_map(|row| row.split_once('\t')).collect();
        ensure!(rows.len() > 30);
        for (file, expected) in rows {
            let vm = fleet.json(&["vm", "import", &folder.join(file).display().to_string(), "--dry-run"])?;
            if expected.starts_with('-') {
                assert_eq!(vm["items"].as_array().map(Vec::len), Some(2), "{file}");
                continue;
            }
            let (spec, count) = (&vm["spec"], |list: &serde_json::Value| list.as_array().map_or(0, Vec::len));
            let firmware = if spec["uefi"].is_null() { "bios" } else { "uefi" };
            let found = format!(
                "{}\t{}\t{firmware}\t{}\t{}",
                spec["cpus"],
                spec["mem_mib"],
                count(&spec["disks"]),
                count(&spec["nics"])
            );
            assert_eq!(found, expected, "{file}");
        }
        Ok(())
    }
}
