//! Tests the devices that guests from other hypervisors need: SCSI, many disks, vmxnet3, CPU levels, a generation id and secure boot.

mod addresses;
mod next_start;
mod resize;
mod settings;

use anyhow::ensure;
use dunlin_tests::fleet::{BOOT_LIMIT, guest_dir};
use dunlin_tests::{Fleet, FleetOptions, console};

/// A cluster with the images of the guest that has drivers for all devices.
fn cluster(hosts: u8) -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts, drivers: "qemu" })?;
    for (name, file) in [("kernel", "vmlinuz"), ("initrd", "initrd.img")] {
        fleet.ok(&[
            "image",
            "import",
            name,
            &guest_dir()?.join("general").join(file).display().to_string(),
        ])?;
    }
    Ok(fleet)
}

/// Boots the VM `web` with so many empty disks on each bus, and further options.
fn boot(fleet: &Fleet, disks: &[(&str, usize)], options: &str) -> anyhow::Result<()> {
    let disks = disks.iter().map(|(bus, count)| format!("--disk empty=1,bus={bus} ").repeat(*count));
    let more = format!("{}{options}", disks.collect::<String>());
    let cmdline = std::fs::read_to_string(guest_dir()?.join("cmdline"))?;
    // The guest keeps its ticks off the disks, which the tests write. The other options let it map the generation id.
    let cmdline = format!("{} tick.disk=none iomem=relaxed nopat", cmdline.trim());
    let create = format!("vm create web --mem-mib 256 --kernel kernel --initrd initrd --start {more}");
    fleet.ok(&create.split_whitespace().chain(["--cmdline", &cmdline]).collect::<Vec<_>>())?;
    fleet.wait_output("web", "ready button=")
}

/// Waits until the guest has so many disks behind each of its drivers.
fn sees_disks(fleet: &Fleet, drivers: &[(&str, usize)]) -> anyhow::Result<()> {
    drivers.iter().try_for_each(|(driver, count)| {
        let count_them = format!("find /sys/bus/*/drivers/{driver}/*[0-9]/ -path '*/block/*' -prune | wc -l");
        fleet.until_in_guest("web", &format!("[ $({count_them}) = {count} ]"))
    })
}

/// The generation id, from the place in the guest's memory where the firmware has put it.
fn generation_id(fleet: &Fleet) -> anyhow::Result<String> {
    let address = "$(od -An -td8 /sys/firmware/qemu_fw_cfg/by_name/etc/vmgenid_addr/raw)";
    let read = format!(
        "sh insmod /modules.d/qemu_fw_cfg.ko; a={address}; echo id-$((1+1)) $(devmem $a 64) $(devmem $((a+8)) 64)"
    );
    let line = console::ask(fleet, "web", &read, "id-2 ", BOOT_LIMIT)?;
    let id: String = line.rsplit("id-2 ").take(1).collect();
    let is_half =
        |word: &&str| u64::from_str_radix(word.trim_start_matches("0x"), 16).is_ok_and(|half| half != 0);
    ensure!(id.split_whitespace().filter(is_half).count() == 2, "{line}");
    Ok(id)
}

/// A guest sees its disks on each SCSI controller, more than 16 in all, and its card, CPU and generation id.
#[test]
fn real_qemu_a_guest_has_the_devices_of_other_hypervisors() -> anyhow::Result<()> {
    let fleet = cluster(1)?;
    let options = "--nic user,model=vmxnet3 --cpu-model X86-64-v2 --generation-id";
    boot(&fleet, &[("scsi", 7), ("pvscsi", 2), ("mptsas", 9)], options)?;
    sees_disks(&fleet, &[("virtio_scsi", 7), ("vmw_pvscsi", 2), ("mptsas", 9)])?;
    fleet.until_in_guest("web", "[ -e /sys/module/vmxnet3 ] && ip address | grep -q 10.0.2.15")?;
    fleet.in_guest("web", "grep -qw sse4_2 /proc/cpuinfo && ! grep -qw aes /proc/cpuinfo")?;
    generation_id(&fleet).map(drop)
}

mod long {
    use dunlin_tests::eventually;

    use super::*;

    /// Writes its name to each disk of the guest.
    const WRITE: &str =
        "for d in /dev/sd*; do echo $d | dd of=$d conv=sync,fsync 2>/dev/null || exit 1; done";
    /// Reads the names back, past the guest's cache.
    const READ: &str =
        "for d in /dev/sd*; do dd if=$d count=1 iflag=direct 2>/dev/null | grep -q $d || exit 1; done";

    fn follows_spec(fleet: &Fleet) -> anyhow::Result<()> {
        eventually("the VM follows its spec", BOOT_LIMIT, || {
            let status = fleet.vm("web").map_err(|e| e.to_string())?.status;
            if status.pending.is_empty() { Ok(()) } else { Err(format!("{:?}", status.built)) }
        })
    }

    /// Disks come and go on a running guest, and it migrates with the gaps that they leave. Data, network and generation id stay.
    #[test]
    fn real_qemu_scsi_disks_are_plugged_and_migrate() -> anyhow::Result<()> {
        let fleet = cluster(2)?;
        let options = "--nic user,model=vmxnet3 --cpu-model x86-64-v3 --os windows --uefi";
        boot(&fleet, &[("scsi", 2), ("pvscsi", 2), ("mptsas", 1)], options)?;
        let id = generation_id(&fleet)?;
        fleet.line("vm set web --add-disk empty=1,bus=scsi --add-disk empty=1,bus=pvscsi")?;
        sees_disks(&fleet, &[("virtio_scsi", 3), ("vmw_pvscsi", 3)])?;
        fleet.line("vm set web --remove-disk sda --remove-disk sdc")?;
        sees_disks(&fleet, &[("virtio_scsi", 2), ("vmw_pvscsi", 2), ("mptsas", 1)])?;
        follows_spec(&fleet)?;
        fleet.in_guest("web", WRITE)?;
        let before = fleet.vm("web")?.status.host;
        fleet.line("vm migrate web --wait")?;
        ensure!(fleet.vm("web")?.status.host != before);
        fleet.in_guest("web", READ)?;
        fleet.until_in_guest("web", "ping -c 1 -W 1 10.0.2.2")?;
        ensure!(generation_id(&fleet)? == id);
        Ok(())
    }

    /// As many disks as a spec may have, on each bus that needs further controllers or ports for them.
    #[test]
    fn real_qemu_a_guest_has_many_disks() -> anyhow::Result<()> {
        let fleet = cluster(1)?;
        for (machine, bus, driver, count) in [
            ("q35", "sata", "ahci", 21),
            ("q35", "scsi", "virtio_scsi", 64),
            ("q35", "virtio", "virtio_blk", 59),
            ("pc", "pvscsi", "vmw_pvscsi", 64),
            ("pc", "virtio", "virtio_blk", 24),
        ] {
            boot(
                &fleet,
                &[(bus, count)],
                &format!("--machine {machine} --vnc auto --rng --watchdog --guest-agent"),
            )?;
            sees_disks(&fleet, &[(driver, count)])?;
            fleet.line("vm destroy web --wait")?;
            fleet.line("vm delete web --wait")?;
        }
        Ok(())
    }

    /// The id outlasts saved memory and a cold boot. After a revert the guest has another one.
    #[test]
    fn real_qemu_a_revert_changes_the_generation_id() -> anyhow::Result<()> {
        let fleet = cluster(1)?;
        boot(&fleet, &[("scsi", 1)], "--generation-id")?;
        let first = generation_id(&fleet)?;
        fleet.line("vm save web --wait")?;
        fleet.line("vm start web --wait")?;
        ensure!(generation_id(&fleet)? == first);
        fleet.line("vm destroy web --wait")?;
        fleet.line("vm start web --wait")?;
        super::super::backup_firmware::is_up(&fleet, "web", 2)?;
        ensure!(generation_id(&fleet)? == first);
        fleet.line("snapshot create web before --memory --wait")?;
        fleet.line("snapshot revert before --wait")?;
        ensure!(generation_id(&fleet)? != first);
        Ok(())
    }

    /// Starts a VM from the disk with the kernel, and waits until its console shows `text`.
    fn shows(fleet: &Fleet, vm: &str, (bus, options): (&str, &str), text: &str) -> anyhow::Result<()> {
        fleet.line(&format!("vm create {vm} --mem-mib 256 --disk image=boot,bus={bus} --start {options}"))?;
        fleet.wait_output(vm, text)?;
        fleet.line(&format!("vm destroy {vm} --wait")).map(drop)
    }

    fn with_boot_disk() -> anyhow::Result<Fleet> {
        let fleet = cluster(1)?;
        fleet.ok(&[
            "image",
            "import",
            "boot",
            &guest_dir()?.join("general/boot.raw").display().to_string(),
        ])?;
        Ok(fleet)
    }

    #[test]
    fn real_qemu_firmware_boots_from_scsi() -> anyhow::Result<()> {
        let fleet = with_boot_disk()?;
        for bus in ["scsi", "pvscsi", "mptsas"] {
            shows(&fleet, &format!("bios-{bus}"), (bus, ""), "\ntick ")?;
        }
        shows(&fleet, "uefi", ("scsi", "--uefi"), "starting Boot0001 \"UEFI QEMU QEMU HARDDISK")
    }

    /// Microsoft has not signed the kernel.
    #[test]
    fn real_qemu_secure_boot_refuses_an_unsigned_kernel() -> anyhow::Result<()> {
        let fleet = with_boot_disk()?;
        shows(&fleet, "secure", ("sata", "--secure-boot"), "Access Denied")
    }
}
