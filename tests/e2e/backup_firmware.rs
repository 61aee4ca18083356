//! Tests that snapshots and backups of a VM contain its UEFI variables and TPM state.

use std::time::Duration;

use anyhow::ensure;
use dunlin_tests::fleet::guest_dir;
use dunlin_tests::{Fleet, FleetOptions, console, eventually};

use super::backup::{back_up, no_snapshot_is_left};
use super::pool;

/// Limit for a boot with emulated UEFI firmware. It takes 10 s, and much longer on a busy machine.
const UEFI_LIMIT: Duration = Duration::from_secs(120);

/// Start of a guest command that uses the UEFI variables in /tmp, and the TPM.
const BEGIN: &str = "sh insmod /modules.d/efivarfs.ko; mount -t efivarfs none /tmp; exec 3<>/dev/tpm0; a() { dd bs=99 count=1 <&3; }";

/// Imports kernel and initial RAM disk, because UEFI cannot start a plain ELF file. Returns the arguments of the kernel.
pub(crate) fn import_kernel(fleet: &Fleet) -> anyhow::Result<String> {
    let guest = guest_dir()?;
    for (name, file) in [("kernel", "vmlinuz"), ("initrd", "initrd.img")] {
        fleet.ok(&["image", "import", name, &guest.join(file).display().to_string()])?;
    }
    Ok(std::fs::read_to_string(guest.join("cmdline"))?)
}

/// Waits until a VM has booted this often. Before that, the firmware would read what is typed.
pub(crate) fn is_up(fleet: &Fleet, vm: &str, boots: usize) -> anyhow::Result<()> {
    eventually("it has booted", UEFI_LIMIT, || {
        let log = fleet.ok(&["vm", "logs", vm]).map_err(|e| e.to_string())?;
        if log.matches("ready button=").count() == boots { Ok(()) } else { Err(log) }
    })
}

/// Lets `web` write a UEFI variable, and define an index in its TPM (`TPM2_NV_DefineSpace`), both with this number.
pub(crate) fn mark(fleet: &Fleet, number: u32) -> anyhow::Result<()> {
    let variable = format!("/tmp/Dunlin{number}-11111111-2222-3333-4444-555555555555");
    let head = r"\200\002\0\0\0\055\0\0\001\052\100\0\0\001\0\0\0\011\100\0\0\011\0\0\0\0\0\0\0";
    let index = format!(r"\0\016\001\120\0\00{number}\0\013\0\004\0\004\0\0\0\010");
    let write = format!(r"printf '\007\0\0\0kept' >{variable}; printf '{head}{index}' >&3; a >/dev/null");
    // The console also echoes the command, so the expected answer must not be part of it.
    let line = format!("{BEGIN}; {write}; echo marked-$((1000+{number}))");
    console(fleet, "web", &line, &format!("marked-{}", 1000 + number), UEFI_LIMIT)
}

/// Checks that a VM has the first marks, and whether it has the second ones. For an existing index the TPM answers 0
/// (`TPM2_NV_ReadPublic`), otherwise 18b. `look` distinguishes this answer from earlier ones.
pub(crate) fn has_marks(fleet: &Fleet, vm: &str, look: u32, both: bool) -> anyhow::Result<()> {
    let ask = r"printf '\200\001\0\0\0\016\0\0\001\151\001\120\0\00'$1 >&3";
    let answer = r#"a 2>/dev/null | hexdump -ve '1/1 "%02x"' | cut -c 13-20"#;
    let line = format!(
        "{BEGIN}; q() {{ {ask}; {answer}; }}; echo $((1000+{look})) $(ls /tmp | grep -c Dunlin) $(q 1) $(q 2)"
    );
    let found = if both { "2 00000000 00000000" } else { "1 00000000 0000018b" };
    console(fleet, vm, &line, &format!("{} {found}", 1000 + look), UEFI_LIMIT)
}

mod long {
    use super::*;

    /// A guest sets a mark in a UEFI variable and in its TPM. Then it is saved in a snapshot and a backup, and sets two more marks. After a
    /// revert or a restore, also to another VM, it has only the first ones.
    #[test]
    fn real_qemu_firmware_comes_back() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        let cmdline = import_kernel(&fleet)?;
        let share = fleet.scratch().join("nas");
        std::fs::create_dir(&share)?;
        pool::create(&fleet, "nas", &share)?;
        pool::ready_on(&fleet, "nas", 1)?;
        let machine = ["vm", "create", "web", "--mem-mib", "256", "--uefi", "--tpm", "--start"];
        let boot = ["--kernel", "kernel", "--initrd", "initrd", "--cmdline", cmdline.trim()];
        fleet.ok(&[&machine[..], &boot[..], &["--disk", "empty=64,format=qcow2"][..]].concat())?;
        is_up(&fleet, "web", 1)?;
        mark(&fleet, 1)?;
        let backup = back_up(&fleet)?;
        no_snapshot_is_left(&fleet)?;
        fleet.ok(&["snapshot", "create", "web", "before", "--wait"])?;
        mark(&fleet, 2)?;
        has_marks(&fleet, "web", 1, true)?;

        fleet.ok(&["snapshot", "revert", "before", "--wait"])?;
        is_up(&fleet, "web", 2)?;
        has_marks(&fleet, "web", 2, false)?;
        fleet.ok(&["snapshot", "delete", "before", "--wait"])?;
        no_snapshot_is_left(&fleet)?;
        let saves = fleet.dir().join("host-1/data/saves");
        ensure!(std::fs::read_dir(&saves)?.next().is_none(), "something is left in {}", saves.display());

        mark(&fleet, 2)?;
        fleet.ok(&["vm", "destroy", "web", "--wait"])?;
        fleet.ok(&["vm", "restore", "web", "--backup", &backup, "--start", "--wait"])?;
        is_up(&fleet, "web", 3)?;
        has_marks(&fleet, "web", 3, false)?;
        fleet.ok(&["vm", "destroy", "web", "--wait"])?;
        fleet.ok(&["vm", "restore", "web", "--backup", &backup, "--as", "copy", "--start", "--wait"])?;
        is_up(&fleet, "copy", 1)?;
        has_marks(&fleet, "copy", 4, false)
    }
}
