//! Tests what a guest gets at its next start: another bus or NIC model, a boot from CD, secure boot and new firmware state.

use anyhow::ensure;
use dunlin_tests::fleet::{BOOT_LIMIT, guest_dir};
use dunlin_tests::{Fleet, FleetOptions, eventually};

use super::{boot, cluster, sees_disks};
use crate::backup_firmware::is_up;

const CD_SECTOR_BYTES: usize = 2_048;

/// A boot sector that writes `text` to the serial port and halts.
fn boot_sector(text: &str) -> Vec<u8> {
    let writes = format!("\n{text}\n").into_bytes().into_iter().flat_map(|byte| [0xb0, byte, 0xee]);
    let mut sector: Vec<u8> =
        [0xba, 0xf8, 0x03].into_iter().chain(writes).chain([0xfa, 0xf4, 0xeb, 0xfc]).collect();
    sector.resize(510, 0);
    sector.extend([0x55, 0xaa]);
    sector
}

/// As much of El Torito as a BIOS reads: the boot record in sector 17, its catalog in 19, and that boot sector in 20.
fn boot_cd(text: &str) -> Vec<u8> {
    let mut disc = vec![0; 32 * CD_SECTOR_BYTES];
    let mut put = |sector: usize, offset: usize, bytes: &[u8]| {
        disc[sector * CD_SECTOR_BYTES + offset..][..bytes.len()].copy_from_slice(bytes);
    };
    put(17, 0, b"\0CD001\x01EL TORITO SPECIFICATION");
    put(17, 0x47, &[19]);
    put(19, 0, &[1]);
    put(19, 0x1e, &[0x55, 0xaa, 0x88, 0, 0, 0, 0, 0, 1, 0, 20]);
    put(20, 0, &boot_sector(text));
    disc
}

fn import(fleet: &Fleet, name: &str, content: &[u8]) -> anyhow::Result<()> {
    let file = fleet.scratch().join(name);
    std::fs::write(&file, content)?;
    fleet.ok(&["image", "import", name, &file.display().to_string()]).map(drop)
}

/// Runs a command, and waits until the console of `vm` shows `text` once more.
fn leads_to(fleet: &Fleet, line: &str, vm: &str, text: &str) -> anyhow::Result<()> {
    let count = || anyhow::Ok(fleet.run(&["vm", "logs", vm])?.stdout.matches(text).count());
    let before = count()?;
    fleet.line(line)?;
    eventually(text, BOOT_LIMIT, || match count() {
        Ok(now) if now > before => Ok(()),
        other => Err(format!("{other:?}, as before `{line}`")),
    })
}

#[test]
fn real_qemu_a_vm_boots_from_its_cd_once() -> anyhow::Result<()> {
    let fleet = cluster(1)?;
    import(&fleet, "system", &[boot_sector("FROM-DISK"), vec![0; (1 << 20) - 512]].concat())?;
    import(&fleet, "rescue", &boot_cd("FROM-CD"))?;
    leads_to(
        &fleet,
        "vm create web --mem-mib 32 --disk image=system --cd empty --start --wait",
        "web",
        "FROM-DISK",
    )?;
    fleet.line("vm set web --cd cd0=image:rescue --boot-once cd0")?;
    fleet.line("vm destroy web --wait")?;
    leads_to(&fleet, "vm start web --wait", "web", "FROM-CD")?;
    leads_to(&fleet, "vm reset web --wait", "web", "FROM-DISK")?;
    let spec = fleet.vm("web")?.spec;
    assert_eq!((&spec.boot_once, &spec.next), (&None, &None));
    Ok(())
}

#[test]
fn real_qemu_a_guest_keeps_its_data_and_address_on_other_devices() -> anyhow::Result<()> {
    let fleet = cluster(1)?;
    import(&fleet, "disc", &boot_cd(""))?;
    boot(&fleet, &[("virtio", 1)], "--machine pc --nic user,model=e1000 --cd image:disc")?;
    let mac = fleet.vm("web")?.spec.nics[0].mac;

    fleet.in_guest("web", "echo kept | dd of=/dev/vda conv=fsync")?;
    fleet.line("vm set web --disk-bus vda=scsi --set-nic 0,model=virtio --remove-cd cd0")?;
    let waiting = fleet.vm("web")?.status.needs_restart;
    ensure!(
        ["disks[vda]", "cdroms[cd0]"].iter().all(|field| waiting.iter().any(|one| one == field)),
        "{waiting:?}"
    );
    fleet.in_guest("web", "head -c 4 /dev/vda | grep -q kept")?;

    fleet.line("vm reboot web --wait")?;
    is_up(&fleet, "web", 2)?;
    sees_disks(&fleet, &[("virtio_scsi", 1)])?;
    fleet.in_guest(
        "web",
        "head -c 4 /dev/sda | grep -q kept && ls /sys/bus/virtio/drivers/virtio_net/virtio*",
    )?;
    let spec = fleet.vm("web")?.spec;
    assert_eq!((spec.nics[0].mac, spec.cdroms.len()), (mac, 0));
    Ok(())
}

mod long {
    use super::*;

    /// Microsoft has not signed the kernel on the disk.
    #[test]
    fn real_qemu_uefi_variables_follow_the_spec() -> anyhow::Result<()> {
        let fleet = cluster(1)?;
        fleet.ok(&[
            "image",
            "import",
            "boot",
            &guest_dir()?.join("general/boot.raw").display().to_string(),
        ])?;
        let restart = |change: &str, text: &str| {
            fleet.line(change)?;
            fleet.line("vm destroy web --wait")?;
            leads_to(&fleet, "vm start web --wait", "web", text)
        };
        let create = "vm create web --mem-mib 256 --disk image=boot,bus=sata --uefi --tpm --start --wait";
        leads_to(&fleet, create, "web", "starting Boot0001")?;
        restart("vm set web --next --secure-boot", "Access Denied")?;
        restart("vm enrol-keys web", "Access Denied")?;
        restart("vm set web --next --no-secure-boot", "starting Boot0001")?;

        let set_aside =
            || fleet.on_host("host-1", &format!("find {} -name '*.old' | wc -l", fleet.dir().display()));
        let before: usize = set_aside()?.trim().parse()?;
        restart("vm reset-firmware web --uefi --tpm", "starting Boot0001")?;
        ensure!(set_aside()?.trim().parse::<usize>()? > before, "nothing was set aside");
        Ok(())
    }

    /// A drive is locked while it is open.
    #[test]
    fn real_qemu_what_a_guest_has_refused_can_be_requested_again() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        fleet.import_guest()?;
        import(&fleet, "disc", &boot_cd(""))?;
        fleet.create_ticking("web", "image=disk", &["--machine", "pc", "--cd", "image:disc"])?;
        fleet.wait_output("web", "ready button=")?;
        fleet.in_guest("web", "insmod /modules.d/cdrom.ko; insmod /modules.d/sr_mod.ko")?;
        fleet.until_in_guest("web", "[ -e /dev/sr0 ]")?;
        fleet.in_guest("web", "exec 3</dev/sr0; sleep 999 >/dev/null 2>&1 & echo $! >/holder")?;
        ensure!(fleet.run(&["vm", "eject", "web", "--wait"])?.status != 0, "a locked drive has opened");
        fleet.in_guest("web", "kill $(cat /holder)")?;
        fleet.line("vm eject web --wait").map(drop)
    }
}
