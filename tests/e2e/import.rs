//! Tests `vm import` and `vm export`. Each format boots a real guest here; [`files`] has the variants and faults of the files.

mod files;
mod sources;
mod uefi;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use dunlin_model::vm::DiskBus;
use dunlin_tests::fleet::guest_dir;
use dunlin_tests::{Fleet, FleetOptions, console, pool, vzdump};

const MIB: usize = 1 << 20;
/// Limit for an answer of a guest that has booted.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);

/// Runs a line of the shell in a folder.
fn shell(folder: &Path, line: &str) -> anyhow::Result<()> {
    let output = Command::new("sh").args(["-ec", line]).current_dir(folder).output()?;
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{line}: {stdout}{stderr}");
    Ok(())
}

/// A disk that begins with a mark of eight letters.
fn marked_disk(mark: &str) -> Vec<u8> {
    [mark.as_bytes(), &vec![0; 2 * MIB - mark.len()]].concat()
}

/// Checks from inside that a guest has a disk with this mark, and this MAC address.
fn has_data_and_mac(fleet: &Fleet, vm: &str, boot: u32, mark: &str, mac: &str) -> anyhow::Result<()> {
    fleet.ticks_in_boot(vm, boot)?;
    let marks = "for disk in /dev/[sv]d?; do head -c 8 $disk; done | grep -ao 'mark....'";
    let line = format!(
        "sh until [ -e /sys/class/net/eth0 ] && {marks}; do sleep 1; done; echo has $({marks}) $(cat /sys/class/net/eth0/address)"
    );
    console(fleet, vm, &line, &format!("has {mark} {mac}"), ANSWER_LIMIT)
}

/// A guest with two disks and UEFI is exported while it runs, deleted, and imported again. Its boot loader is where Debian has it.
#[test]
fn real_qemu_guest_goes_through_an_ova() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    pool::share(&fleet, "share", 1)?;
    let disk = uefi::disk_with_loader_at(fleet.scratch(), "debian", "grubx64.efi")?;
    fleet.line(&format!("image import boot {}", disk.display()))?;
    let devices =
        "--disk image=boot,format=qcow2 --disk empty=8,format=qcow2 --nic user,mac=52:54:00:0a:0b:0c";
    fleet.line(&format!("vm create web --memory 256 --uefi {devices} --notes <&>shop --start"))?;
    fleet.ticks_in_boot("web", 1)?;
    console(
        &fleet,
        "web",
        "sh printf markova1 >/dev/vdb; sync; echo written-$((6*7))",
        "written-42",
        ANSWER_LIMIT,
    )?;

    let (before, ova) = (fleet.vm("web")?, fleet.scratch().join("web.ova"));
    fleet.line(&format!("vm export web {}", ova.display()))?;
    shell(
        fleet.scratch(),
        "test \"$(tar -tf web.ova | xargs)\" = 'web.ovf web.mf web-disk1.vmdk web-disk2.vmdk'",
    )?;
    fleet.line("vm delete web --wait")?;
    fleet.line(&format!("vm import {} --start --wait", ova.display()))?;

    has_data_and_mac(&fleet, "web", 2, "markova1", "52:54:00:0a:0b:0c")?;
    let spec = fleet.vm("web")?.spec;
    assert_eq!(
        (spec.uuid, spec.description.as_str(), spec.uefi.is_some()),
        (Some(before.metadata.uid.0), "<&>shop", true)
    );
    Ok(())
}

/// A VM of ESXi with flat disks on pvscsi, one of Proxmox VE on virtio-scsi, and a compressed backup, in one batch.
#[test]
fn real_qemu_guests_come_from_vmware_and_proxmox() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    let (folder, general) = (fleet.scratch(), guest_dir()?.join("general/boot.raw"));
    fs::write(folder.join("data.raw"), marked_disk("markvmx1"))?;
    let to_vmdk = "qemu-img convert -O vmdk -o";
    shell(
        folder,
        &format!(
            "{to_vmdk} subformat=monolithicFlat {} esx.vmdk; {to_vmdk} subformat=monolithicSparse data.raw esx_1.vmdk",
            general.display()
        ),
    )?;
    let vmx = "config.version = \"8\"\nmemSize = \"192\"\ndisplayName = \"esx\"\nscsi0.present = \"TRUE\"\nscsi0.virtualDev = \"pvscsi\"\n\
        scsi0:0.present = \"TRUE\"\nscsi0:0.fileName = \"esx.vmdk\"\nscsi0:1.present = \"TRUE\"\n\
        scsi0:1.fileName = \"/vmfs/volumes/other/esx/esx_1.vmdk\"\nethernet0.present = \"TRUE\"\nethernet0.virtualDev = \"vmxnet3\"\n\
        ethernet0.addressType = \"vpx\"\nethernet0.generatedAddress = \"00:50:56:9b:5f:0d\"\nethernet0.networkName = \"VM Network\"\n";
    fs::write(folder.join("esx.vmx"), vmx)?;

    fs::write(folder.join("vm-100-disk-0"), marked_disk("markpve1"))?;
    shell(
        folder,
        &format!("mkdir 100; qemu-img convert -O qcow2 {} 100/vm-100-disk-1.qcow2", general.display()),
    )?;
    let configuration = "boot: order=scsi1\nmemory: 192\nname: pve\nnet0: virtio=BC:24:11:17:E0:61,bridge=vmbr0\nscsihw: virtio-scsi-single\n\
        scsi0: local-lvm:vm-100-disk-0,size=2M\nscsi1: nas:100/vm-100-disk-1.qcow2,size=64M\n";
    fs::write(folder.join("100.conf"), configuration)?;

    let configuration = "memory: 128\nname: dump\nnet0: virtio=BC:24:11:17:E0:62,bridge=vmbr0\nvirtio0: a:vm-101-disk-0\nvirtio1: a:vm-101-disk-1\n\
        #qmdump#map:virtio0:drive-virtio0:a:raw:\n#qmdump#map:virtio1:drive-virtio1:a:raw:\n";
    let (boot, data) = (fs::read(guest_dir()?.join("boot.raw"))?, marked_disk("markvma1"));
    fs::write(
        folder.join("vzdump.vma"),
        vzdump::backup(configuration, &[("drive-virtio1", &data), ("drive-virtio0", &boot)]),
    )?;
    shell(folder, "zstd -q -1 --rm vzdump.vma")?;

    let files = ["esx.vmx", "100.conf", "vzdump.vma.zst"].map(|file| folder.join(file).display().to_string());
    fleet.line(&format!("vm import {} --map vmbr0=default --start", files.join(" ")))?;
    has_data_and_mac(&fleet, "esx", 1, "markvmx1", "00:50:56:9b:5f:0d")?;
    has_data_and_mac(&fleet, "pve", 1, "markpve1", "bc:24:11:17:e0:61")?;
    has_data_and_mac(&fleet, "dump", 1, "markvma1", "bc:24:11:17:e0:62")?;
    assert_eq!(
        (fleet.vm("esx")?.spec.disks[0].bus, fleet.vm("pve")?.spec.disks[0].bus),
        (DiskBus::Pvscsi, DiskBus::Scsi)
    );
    Ok(())
}
