//! Tests all commands for one VM, from creation to deletion.

use std::time::Duration;

use dunlin_model::vm::VmPhase;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, Ring, console, eventually};

/// Limit for one command with a real guest: far more than it takes on a busy machine.
const VERB_LIMIT: Duration = Duration::from_secs(60);

/// All commands work with a real guest, and nothing is left after its deletion.
#[test]
fn real_qemu_guest_lives_through_every_verb() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    let seed = fleet.dir().join("user-data");
    std::fs::write(&seed, "#!/bin/sh\necho geheim7\n")?;
    let seed = seed.display().to_string();
    let told = [
        "--nic",
        "network=default",
        "--vnc",
        "auto",
        "--vnc-password",
        "secret12",
        "--user-data",
        &seed,
        "--cd",
        "empty",
    ];
    fleet.create_guest("web", "image=disk,format=raw", "tick.seed", &told)?;
    let vm = fleet.wait_phase("web", VmPhase::Running, BOOT_LIMIT)?;
    let disk = fleet.disk_file(&vm)?;
    let first = fleet.ticks_beyond(&disk, None, BOOT_LIMIT)?;
    assert_eq!(first.boots, 1);
    assert!(vm.status.vnc.as_deref().is_some_and(|vnc| vnc.contains(":59")), "{:?}", vm.status.vnc);
    let shown = fleet.ok(&["vm", "show", "web", "-o", "yaml"])?;
    assert!(!shown.contains("secret12") && !shown.contains("geheim7"), "a secret is shown: {shown}");

    pause_holds_the_guest_still(&fleet, &disk)?;
    console(&fleet, "web", "ping dunlin", "pong dunlin", VERB_LIMIT)?;
    devices_follow_the_spec(&fleet)?;
    save_and_restore_keep_the_guest(&fleet, &disk)?;
    fleet.ok(&["vm", "set", "web", "--remove-disk", "vdb", "--remove-nic", "1", "--wait"])?;
    assert_eq!(fleet.vm("web")?.status.pending, Vec::<String>::new());
    let taken_out = disk.with_file_name("vdb.qcow2");
    assert!(taken_out.exists() && fleet.vm("web")?.status.kept_disks.len() == 1, "{taken_out:?} is kept");
    fleet.ok(&["vm", "discard-disk", "web", "vdb", "--wait"])?;
    assert!(!taken_out.exists() && fleet.vm("web")?.status.kept_disks.is_empty(), "{taken_out:?} is gone");

    // The guest reacts to the power button only after it has loaded its last drivers.
    ready(&fleet, 1)?;
    fleet.ok(&["vm", "reboot", "web", "--wait"])?;
    let rebooted = boots(&fleet, &disk, 2)?;
    fleet.ok(&["vm", "reset", "web", "--wait"])?;
    let reset = boots(&fleet, &disk, rebooted.boots + 1)?;
    assert_eq!(fleet.vm("web")?.status.pid, Some(u32::try_from(fleet.guests(&vm)[0].pid)?));

    ready(&fleet, reset.boots)?;
    fleet.ok(&["vm", "shutdown", "web", "--wait"])?;
    let stopped = fleet.wait_phase("web", VmPhase::Stopped, VERB_LIMIT)?;
    assert!(fleet.guests(&stopped).is_empty(), "a stopped guest has a process");
    let said = fleet.ok(&["vm", "logs", "web"])?;
    assert!(said.contains("boot 1 ") && said.contains("bye poweroff"), "the log of a stopped VM: {said}");
    // The guest has read this from its seed with a driver of its kernel.
    let id = format!("seed meta-data: instance-id: {}", vm.metadata.uid);
    for line in [&id, "seed meta-data: local-hostname: web", "seed user-data: echo geheim7"] {
        assert!(said.contains(line), "{line}: {said}");
    }
    fleet.ok(&["vm", "start", "web", "--wait"])?;
    boots(&fleet, &disk, reset.boots + 1)?;

    fleet.ok(&["vm", "destroy", "web", "--wait"])?;
    assert!(fleet.guests(&stopped).is_empty(), "a destroyed guest has a process");
    fleet.ok(&["vm", "delete", "web", "--wait"])?;
    assert!(!disk.exists(), "the disk of a deleted VM is left");
    assert_eq!(fleet.json(&["vm", "list"])?["items"], serde_json::json!([]));
    let missing = fleet.run(&["vm", "show", "web"])?;
    assert_eq!(missing.status, 3, "{}", missing.stderr);
    Ok(())
}

fn pause_holds_the_guest_still(fleet: &Fleet, disk: &std::path::Path) -> anyhow::Result<()> {
    fleet.ok(&["vm", "pause", "web", "--wait"])?;
    let paused = fleet.vm("web")?;
    assert_eq!(paused.status.phase, VmPhase::Paused);
    let before = Ring::read(disk)?;
    // Nothing may happen here, so the test has to wait: for as long as three ticks take.
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(Ring::read(disk)?, before, "a paused guest writes");
    fleet.ok(&["vm", "resume", "web", "--wait"])?;
    fleet.ticks_beyond(disk, Some(before.last_seq), VERB_LIMIT)?;
    Ok(())
}

/// A running guest gets a disk and a NIC. A change that is not possible is reported, and can be reverted.
fn devices_follow_the_spec(fleet: &Fleet) -> anyhow::Result<()> {
    fleet.ok(&["vm", "set", "web", "--add-disk", "empty=8", "--add-nic", "network=default", "--wait"])?;
    let vm = fleet.vm("web")?;
    let built = vm.status.built.clone().unwrap_or_default();
    assert_eq!((vm.status.pending.len(), built.disks.len(), built.nics.len()), (0, 2, 2), "{vm:?}");
    assert!(!built.layout.is_empty() && vm.spec.disks[1].name.as_str() == "vdb", "{vm:?}");
    // Drives and existing disks are changed in place, and the kernel of the guest sees it.
    let change = ["--disk-size", "vda=72", "--cd", "cd0=image:kernel", "--wait"];
    fleet.ok(&[&["vm", "set", "web"], &change[..]].concat())?;
    console(
        fleet,
        "web",
        "sh until grep '14745[6]' /sys/block/vda/size; do sleep 0.1; done",
        "147456",
        VERB_LIMIT,
    )?;
    let smaller = fleet.run(&["vm", "set", "web", "--disk-size", "vda=71"])?;
    assert!(smaller.status != 0 && smaller.stderr.contains("disks cannot shrink"), "{}", smaller.stderr);
    fleet.ok(&["vm", "set", "web", "--eject", "cd0", "--wait"])?;
    let more = fleet.run(&["vm", "set", "web", "--cpus", "2", "--wait"])?;
    assert!(more.status != 0 && more.stderr.contains("cpus: takes effect at the next"), "{}", more.stderr);
    assert!(fleet.ok(&["vm", "list"])?.contains("Running,PendingRestart"));
    fleet.ok(&["vm", "set", "web", "--cpus", "1", "--wait"])?;
    let absent = fleet.run(&["vm", "set", "web", "--remove-disk", "vdz"])?;
    assert!(absent.status != 0 && absent.stderr.contains("there is no disk vdz"), "{}", absent.stderr);
    Ok(())
}

fn save_and_restore_keep_the_guest(fleet: &Fleet, disk: &std::path::Path) -> anyhow::Result<()> {
    let before = Ring::read(disk)?;
    fleet.ok(&["vm", "save", "web", "--wait"])?;
    let saved = fleet.wait_phase("web", VmPhase::Saved, VERB_LIMIT)?;
    assert!(fleet.guests(&saved).is_empty(), "a saved guest has a process");
    let at_rest = Ring::read(disk)?;
    fleet.ok(&["vm", "restore", "web", "--wait"])?;
    let after = fleet.ticks_beyond(disk, Some(at_rest.last_seq), VERB_LIMIT)?;
    assert_eq!(after.boots, before.boots, "the guest was booted instead of restored");
    Ok(())
}

fn boots(fleet: &Fleet, disk: &std::path::Path, wanted: u64) -> anyhow::Result<Ring> {
    eventually("the guest boots again", BOOT_LIMIT, || {
        let ring = Ring::read(disk).map_err(|e| e.to_string())?;
        if ring.boots == wanted {
            Ok(ring)
        } else {
            Err(format!("boot {} of {wanted}: {:?}", ring.boots, fleet.vm("web").map(|vm| vm.status)))
        }
    })
}

/// Waits until the guest reports that it is ready, in the boot with this number.
fn ready(fleet: &Fleet, boot: u64) -> anyhow::Result<()> {
    let begins = format!("boot {boot} ");
    eventually("the guest is ready", BOOT_LIMIT, || {
        let log = fleet.ok(&["vm", "logs", "web"]).map_err(|e| e.to_string())?;
        let since = log.split_once(&begins).map_or("", |(_, since)| since);
        if since.contains("ready button=") { Ok(()) } else { Err(format!("not ready in boot {boot} yet")) }
    })
}

mod long {
    use super::*;

    /// While its host is down, the VM reports that and is not started elsewhere. When the host returns, it is managed again.
    #[test]
    fn a_vm_on_a_host_that_is_down_says_so() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?;
        fleet.ok(&["vm", "create", "web", "--driver", "test", "--mem-mib", "64", "--start"])?;
        let before = fleet.wait_phase("web", VmPhase::Running, VERB_LIMIT)?;
        let host = before.status.host_name.clone().map(|name| name.to_string()).unwrap_or_default();
        fleet.agent(&host)?.kill()?;
        let told = eventually("the VM says that its host is down", VERB_LIMIT, || {
            let status = fleet.vm("web").map_err(|e| e.to_string())?.status;
            if status.reason == "HostDown" { Ok(status) } else { Err(format!("{status:?}")) }
        })?;
        assert!(told.message.contains(&format!("host {host} is down since")), "{}", told.message);
        assert_eq!((told.host, told.incarnation), (before.status.host, before.status.incarnation));
        assert!(fleet.ok(&["vm", "list"])?.contains("HostDown"));
        let log = fleet.run(&["vm", "logs", "web"])?;
        assert!(log.status != 0 && log.stderr.contains(&host), "{}", log.stderr);
        let start = fleet.run(&["vm", "start", "web", "--wait", "--wait-s", "1"])?;
        assert_eq!(
            start.status, 12,
            "what was last seen counts as running: {}{}",
            start.stdout, start.stderr
        );
        // Simulates that everything was off for weeks: the certificates have expired, here and on the controllers.
        fleet.ok(&["host", "revoke", &host])?;
        let ended = [fleet.dir().join(&host).join("data/identity.pem"), fleet.scratch().join("local.pem")];
        for file in &ended {
            let pem = std::fs::read_to_string(file)?;
            let (_, rest) = pem.split_once('\n').unwrap_or_default();
            std::fs::write(file, format!("# issued 1 expires 2\n{rest}"))?;
        }
        fleet.up()?;
        for file in &ended {
            assert!(
                !std::fs::read_to_string(file)?.contains("expires 2\n"),
                "{} is as it was",
                file.display()
            );
        }
        eventually("the VM is as it was", VERB_LIMIT, || {
            let status = fleet.vm("web").map_err(|e| e.to_string())?.status;
            let same = status.phase == VmPhase::Running && status.incarnation == before.status.incarnation;
            if same && status.reason.is_empty() { Ok(()) } else { Err(format!("{status:?}")) }
        })?;
        // After stopping and starting without a pause, the command waits for the new process.
        fleet.ok(&["vm", "destroy", "web"])?;
        fleet.ok(&["vm", "start", "web", "--wait"])?;
        assert!(fleet.vm("web")?.status.incarnation > before.status.incarnation);
        Ok(())
    }
}
