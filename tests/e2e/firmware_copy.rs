//! Tests that UEFI variables and TPM state follow a VM whose disks are in a storage pool: to any host while it is stopped, and even if its
//! host or its cluster is lost.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dunlin_tests::{Fleet, FleetOptions, eventually};

use super::backup_firmware::{has_marks, import_kernel, is_up, mark};
use super::pool;
use super::recover::{lose, written};

/// Limit for a host to copy the state of a guest and report it. This takes some seconds on a busy machine.
const COPY_LIMIT: Duration = Duration::from_secs(60);

/// Limit for a host with a killed agent to count as down, or for a host that is back to delete outdated files.
const HOST_LIMIT: Duration = Duration::from_secs(60);

/// Two hosts with the pool `share`.
fn fleet_with_pool() -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    let share = fleet.scratch().join("share");
    std::fs::create_dir(&share)?;
    pool::create(&fleet, "share", &share)?;
    pool::ready_on(&fleet, "share", 2)?;
    Ok(fleet)
}

/// Stops `web`, and waits until it can start on any host. Returns the host that it was on.
fn set_free(fleet: &Fleet) -> anyhow::Result<String> {
    let host = fleet.vm("web")?.status.host_name.context("no host")?.to_string();
    fleet.ok(&["vm", "destroy", "web", "--wait"])?;
    eventually("it is on no host", COPY_LIMIT, || {
        let status = fleet.vm("web").map_err(|e| e.to_string())?.status;
        if status.volumes_on.is_none() { Ok(()) } else { Err(format!("{status:?}")) }
    })?;
    Ok(host)
}

/// Creates `web` with a disk in the pool `share`, and waits until its guest has booted.
fn create(fleet: &Fleet) -> anyhow::Result<()> {
    let cmdline = import_kernel(fleet)?;
    let machine = ["vm", "create", "web", "--mem-mib", "256", "--uefi", "--tpm", "--start"];
    let boot = ["--kernel", "kernel", "--initrd", "initrd", "--cmdline", cmdline.trim()];
    fleet.ok(&[&machine[..], &boot[..], &["--disk", "pool=share,size=64"][..]].concat())?;
    is_up(fleet, "web", 1)
}

/// A guest sets a mark in a UEFI variable and in its TPM, and its cluster is lost. In a new cluster it has both, and sets two more. Then
/// its host is lost, and it has all marks on another host.
#[test]
fn real_qemu_firmware_outlives_its_host() -> anyhow::Result<()> {
    let share = tempfile::tempdir()?;
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    pool::create(&fleet, "share", share.path())?;
    pool::ready_on(&fleet, "share", 1)?;
    create(&fleet)?;
    mark(&fleet, 1)?;
    stop(&fleet, share.path())?;
    let vm = fleet.vm("web")?;
    written(&share.path().join(format!("volumes/{}/vm.json", vm.metadata.uid)))?;
    lose(fleet, &vm)?;

    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    import_kernel(&fleet)?;
    fleet.ok(&["pool", "create", "old", "--path", &share.path().display().to_string(), "--adopt"])?;
    pool::ready_on(&fleet, "old", 2)?;
    let told = fleet.ok(&["pool", "recover", "old", "--wait"])?;
    ensure!(told.contains("1 of 1 objects came back") && !told.contains("TPM"), "{told}");
    fleet.ok(&["vm", "start", "web", "--wait"])?;
    is_up(&fleet, "web", 1)?;
    has_marks(&fleet, "web", 1, false)?;
    mark(&fleet, 2)?;
    let host = stop(&fleet, share.path())?;

    fleet.agent(&host)?.kill()?;
    fleet.ok(&["host", "remove", &host, "--force"])?;
    let events = fleet.ok(&["event", "list"])?;
    ensure!(!events.contains("has lost"), "{events}");
    fleet.ok(&["vm", "start", "web", "--wait"])?;
    is_up(&fleet, "web", 1)?;
    has_marks(&fleet, "web", 2, true)
}

/// Stops `web`, and waits until the pool has all of its files. Returns its host.
fn stop(fleet: &Fleet, share: &Path) -> anyhow::Result<String> {
    let vm = fleet.vm("web")?;
    let (uid, host) = (vm.metadata.uid, vm.status.host_name.context("no host")?.to_string());
    fleet.ok(&["vm", "destroy", "web", "--wait"])?;
    let qemu = fleet.dir().join(&host).join("data/qemu");
    let kept = [format!("nvram/{uid}.fd"), format!("tpm/{uid}/tpm2-00.permall")].map(|file| qemu.join(file));
    let copy = share.join(format!("volumes/{uid}/vm.firmware"));
    eventually("the pool has what the guest has left", COPY_LIMIT, || {
        let copy = std::fs::read_to_string(&copy).map_err(|e| e.to_string())?;
        for file in &kept {
            let kept = std::fs::read(file).map_err(|e| e.to_string())?;
            if !copy.contains(&STANDARD.encode(kept)) {
                return Err(format!("the copy is older than {}", file.display()));
            }
        }
        Ok(())
    })?;
    Ok(host)
}

mod long {
    use super::*;

    /// Creates `web` with this first disk, and restores a backup over it. Returns the state that the disk has kept, and the name of the
    /// restored disk. A reset is noted in the state, which tells it from that of the backup.
    fn replace_first_disk(fleet: &Fleet, disk: &str) -> anyhow::Result<(Option<u64>, String)> {
        fleet.line(&format!("vm create web --mem-mib 128 --uefi --tpm --disk {disk} --start --wait"))?;
        let backup = crate::backup::back_up_to(fleet, "share")?;
        fleet.line("vm destroy web --wait")?;
        fleet.line("vm reset-firmware web --tpm")?;
        let kept = tpm_reset_after_run(fleet)?;
        fleet.line(&format!("vm restore web --backup {backup}"))?;
        ensure!(kept.is_some() && tpm_reset_after_run(fleet)?.is_none());
        Ok((kept, fleet.vm("web")?.spec.disks[0].name.to_string()))
    }

    /// Starts and stops `web`, and reads the time of the last reset from the copy in the pool `share`.
    fn tpm_reset_after_run(fleet: &Fleet) -> anyhow::Result<Option<u64>> {
        fleet.line("vm start web --wait")?;
        let uid = fleet.vm("web")?.metadata.uid;
        stop(fleet, &fleet.scratch().join("share"))?;
        let copy = std::fs::read_to_string(fleet.scratch().join(format!("share/volumes/{uid}/vm.firmware")))?;
        let state: serde_json::Value = serde_json::from_str(copy.lines().nth(1).context("no state")?)?;
        Ok(state["tpm_reset_ms"].as_u64())
    }

    /// While no VM has it, the volume moves to another pool, to a host and back.
    #[test]
    fn real_qemu_a_replaced_volume_keeps_its_firmware_state() -> anyhow::Result<()> {
        let fleet = fleet_with_pool()?;
        fleet.line("volume create root --pool share --size 8M")?;
        let (kept, restored) = replace_first_disk(&fleet, "volume=root")?;
        let other = tempfile::tempdir()?;
        pool::create(&fleet, "other", other.path())?;
        pool::ready_on(&fleet, "other", 2)?;
        for place in ["other", "local --host host-1", "share"] {
            fleet.line(&format!("volume move root --pool {place} --wait"))?;
        }
        fleet.line(&format!("vm set web --remove-disk {restored}"))?;
        fleet.line("vm set web --add-disk volume=root")?;
        assert_eq!(tpm_reset_after_run(&fleet)?, kept);
        Ok(())
    }

    /// The disk moves from the pool to a host, and then with the VM to another host.
    #[test]
    fn real_qemu_kept_firmware_state_moves_with_its_disk() -> anyhow::Result<()> {
        let fleet = fleet_with_pool()?;
        let (kept, restored) = replace_first_disk(&fleet, "pool=share,size=8")?;
        fleet.line("vm set web --add-disk name=vda,pool=share,size=8")?;
        fleet.line("vm migrate web --disk vda --pool local --wait")?;
        fleet.line("vm migrate web --wait")?;
        fleet.line(&format!("vm set web --remove-disk {restored} --add-disk pool=share,size=8"))?;
        assert_eq!(tpm_reset_after_run(&fleet)?, kept);
        Ok(())
    }

    /// A VM can start on another host while its own is down, but only if its latest state was copied. There it is reverted to a snapshot
    /// from the first host. Back on the first host it has the newest state, and not the old one that was there.
    #[test]
    fn real_qemu_firmware_is_on_no_host() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
        let share = fleet.scratch().join("share");
        std::fs::create_dir(&share)?;
        pool::create(&fleet, "share", &share)?;
        pool::ready_on(&fleet, "share", 2)?;
        create(&fleet)?;
        mark(&fleet, 1)?;
        fleet.ok(&["snapshot", "create", "web", "before", "--wait"])?;
        let first = set_free(&fleet)?;
        fleet.agent(&first)?.kill()?;
        eventually("its host is down", HOST_LIMIT, || {
            let host = fleet.json(&["host", "show", &first]).map_err(|e| e.to_string())?;
            if host["status"]["phase"] == "Down" { Ok(()) } else { Err(host["status"]["phase"].to_string()) }
        })?;

        let copy = share.join(format!("volumes/{}/vm.firmware", fleet.vm("web")?.metadata.uid));
        let aside = copy.with_extension("aside");
        std::fs::rename(&copy, &aside)?;
        fleet.ok(&["vm", "start", "web"])?;
        eventually("it waits for the copy", HOST_LIMIT, || {
            let status = fleet.vm("web").map_err(|e| e.to_string())?.status;
            let waits = status.message.contains("is not in any of its storage pools");
            if waits { Ok(()) } else { Err(format!("{status:?}")) }
        })?;
        std::fs::rename(&aside, &copy)?;
        is_up(&fleet, "web", 1)?;
        has_marks(&fleet, "web", 1, false)?;
        mark(&fleet, 2)?;
        fleet.ok(&["snapshot", "revert", "before", "--wait"])?;
        is_up(&fleet, "web", 2)?;
        has_marks(&fleet, "web", 2, false)?;
        mark(&fleet, 2)?;
        let second = set_free(&fleet)?;
        ensure!(second != first, "it ran on a host that was down");

        fleet.up()?;
        let old = fleet.dir().join(&first).join("data/qemu/nvram");
        eventually("the first host has let go of it", HOST_LIMIT, || {
            let mut left = std::fs::read_dir(&old).map_err(|e| e.to_string())?;
            left.next().map_or(Ok(()), |left| Err(format!("{left:?} is still there")))
        })?;
        fleet.ok(&["host", "cordon", &second])?;
        fleet.ok(&["vm", "start", "web", "--wait"])?;
        is_up(&fleet, "web", 1)?;
        has_marks(&fleet, "web", 3, true)
    }

    /// A backup has the state of a new VM. Its first disk keeps a later one through two restores, a reset and a change of host.
    #[test]
    fn real_qemu_a_replaced_disk_keeps_its_firmware_state() -> anyhow::Result<()> {
        let fleet = fleet_with_pool()?;
        let share = fleet.scratch().join("share");
        fleet.line("vm create web --mem-mib 128 --uefi --tpm --disk pool=share,size=8 --start --wait")?;
        let backup = crate::backup::back_up_to(&fleet, "share")?;
        let folder = share.join(format!("volumes/{}", fleet.vm("web")?.metadata.uid));
        // A reset is noted in the state, which tells one state from another whatever the firmware writes.
        let run_after = |change: &str| {
            fleet.line(change)?;
            fleet.line("vm start web --wait")?;
            let host = set_free(&fleet)?;
            let copy = std::fs::read_to_string(folder.join("vm.firmware"))?;
            let state: serde_json::Value = serde_json::from_str(copy.lines().nth(1).context("no state")?)?;
            anyhow::Ok((state["tpm_reset_ms"].as_u64(), host))
        };
        set_free(&fleet)?;
        let (original, host) = run_after("vm reset-firmware web --tpm")?;
        let restore = format!("vm restore web --backup {backup}");
        assert_eq!((original.is_some(), run_after(&restore)?.0), (true, None));
        fleet.ok(&["host", "cordon", &host])?;
        run_after(&restore)?;
        let (restored, _) = run_after("vm reset-firmware web --tpm")?;
        let second = fleet.vm("web")?.spec.disks[0].name.clone();

        let state_after_swap = |out: &str, back: &str| {
            fleet.line(&format!("vm set web --remove-disk {out}"))?;
            anyhow::Ok(run_after(&format!("vm set web --add-disk name={back},pool=share,size=8"))?.0)
        };
        assert_eq!(state_after_swap(second.as_str(), "vda")?, original);
        assert_eq!(state_after_swap("vda", second.as_str())?, restored);
        let kept = folder.join("vda.disk-firmware");
        ensure!(kept.exists());
        fleet.line("vm discard-disk web vda --wait")?;
        ensure!(!kept.exists(), "a new disk of that name would get the state");
        Ok(())
    }
}
