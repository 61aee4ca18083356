//! Tests that restarts get past what used to stop them, and that hosts which live are spared.

use super::bmc::{MACHINE, SimulatedBmc};
use super::site::{Site, VM};

#[test]
fn a_host_whose_guest_ends_without_its_agent_keeps_its_power() -> anyhow::Result<()> {
    let site = Site::start("short")?;
    let (fleet, host, other) = (&site.fleet, site.host()?, site.other_host()?);
    let cordoned = fleet.run(&["host", "cordon", other])?;
    assert!(cordoned.stderr.contains("warning: VM web is no longer protected"), "{cordoned:?}");
    site.await_event("VmUnprotected")?;
    let findings = fleet.run(&["doctor"])?.stdout;
    assert!(findings.contains("no other host could take it (Cordoned)"), "{findings}");
    assert_eq!(fleet.json(&["vm", "show", VM])?["status"]["conditions"][0]["kind"], "Unprotected");
    fleet.ok(&["host", "uncordon", other])?;
    site.await_event("VmProtected")?;

    let bmc = SimulatedBmc::start(&site, &host, 0)?;
    bmc.assign(fleet, &host, MACHINE)?;
    site.restarts_after("agent and guest end", |host| {
        fleet.agent(host)?.kill()?;
        site.guests().iter().try_for_each(dunlin_tests::process::Process::kill)
    })?;
    assert!(bmc.is_on() && fleet.lease_daemon(&host).is_ok(), "its power was cut");
    let refused = fleet.run(&["host", "confirm-off", &host])?;
    assert!(refused.stderr.contains("its heartbeat"), "{refused:?}");
    Ok(())
}

mod long {
    use std::os::unix::fs::symlink;

    use dunlin_model::vm::VmPhase;
    use dunlin_tests::eventually;
    use dunlin_tests::fleet::BOOT_LIMIT;

    use super::super::site::{RESTART_LIMIT, locking_pool, start_fleet};
    use super::*;

    #[test]
    fn a_forced_confirmation_waits_until_the_old_guest_is_frozen() -> anyhow::Result<()> {
        let site = Site::start("short")?;
        let (fleet, host) = (&site.fleet, site.host()?);
        fleet.agent(&host)?.kill()?;
        eventually("its heartbeat is shown", BOOT_LIMIT, || {
            let lease =
                fleet.json(&["host", "show", &host]).map_err(|e| e.to_string())?["status"]["lease"].take();
            (lease["has_heartbeat"] == true).then_some(()).ok_or(lease.to_string())
        })?;
        assert_ne!(fleet.run(&["host", "confirm-off", &host])?.status, 0);
        fleet.ok(&["host", "confirm-off", &host, "--force"])?;
        site.await_event("VmFenced")?;
        let old = fleet.processes(&["qemu-system", &format!("{host}/data")]);
        let status = std::fs::read_to_string(format!("/proc/{}/status", old[0].pid))?;
        assert!(status.contains("(stopped)"), "{status}");
        site.rejoin()
    }

    #[test]
    fn nothing_is_promised_behind_a_vm_that_stays_down_or_without_a_free_display_port() -> anyhow::Result<()>
    {
        let site = Site::start("short")?;
        let (fleet, host, other) = (&site.fleet, site.host()?, site.other_host()?);
        fleet.line(&format!("vm create plain --driver test --host {host} --start"))?;
        fleet.wait_phase("plain", VmPhase::Running, BOOT_LIMIT)?;
        let ordered = fleet.run(&["vm", "set", VM, "--ha-after", "plain"])?;
        assert!(ordered.stderr.contains("it starts after VM plain"), "{ordered:?}");
        fleet.create_ticking("shown", "image=disk,pool=nas", &["--ha", "--vnc", "5911"])?;
        let its_host = fleet.vm("shown")?.status.host_name.map(|name| name.to_string());
        let rival_host = if its_host.as_ref() == Some(&host) { other } else { &host };
        fleet.line(&format!("vm create rival --driver test --host {rival_host} --vnc 5911 --start"))?;
        eventually("the port is named", BOOT_LIMIT, || {
            let forecast = fleet.line("ha forecast shown").map_err(|e| e.to_string())?;
            forecast.contains("its display port is taken").then_some(()).ok_or(forecast)
        })
    }

    #[test]
    fn a_snapshot_with_memory_does_not_keep_a_vm_down() -> anyhow::Result<()> {
        let fleet = start_fleet(1, 2, "short")?;
        let folder = locking_pool(&fleet, "nas", 2)?;
        let vm = fleet.create_ticking(VM, "image=disk,pool=nas", &["--ha"])?;
        let disk = folder.join(format!("volumes/{}/vda.qcow2", vm.metadata.uid));
        let site = Site { fleet, folder, disk };
        site.fleet.line("snapshot create web before --memory --wait")?;
        site.forecast_s()?;
        let host = site.host()?;
        site.cut_power(&host)?;
        site.await_other_host(&host)?;
        assert_eq!(site.events("SnapshotMemoryLost")?, 0, "the memory is in the pool");
        Ok(())
    }

    #[test]
    fn missing_media_do_not_keep_a_vm_down() -> anyhow::Result<()> {
        let fleet = start_fleet(1, 2, "short")?;
        let (folder, medium) = (locking_pool(&fleet, "nas", 2)?, fleet.scratch().join("medium.img"));
        std::fs::File::create(&medium)?.set_len(1440 << 10)?;
        let path = medium.display().to_string();
        let flags = ["--ha", "--machine", "q35", "--cd", &path, "--cd", "initrd", "--floppy", &path];
        let vm = fleet.create_ticking(VM, "image=disk,format=raw,pool=nas", &flags)?;
        let disk = folder.join(format!("volumes/{}/vda.raw", vm.metadata.uid));
        let site = Site { fleet, folder, disk }.booted()?;
        std::fs::remove_file(&medium)?;
        site.restarts_after("power lost, and its media are gone", |host| site.cut_power(host))?;
        eventually("only the missing media are reported", RESTART_LIMIT, || {
            let vm = site.fleet.vm(VM).map_err(|e| e.to_string())?;
            let built = vm.status.built.as_ref().ok_or("nothing differs from the spec")?;
            let is_reported =
                built.pending(&vm.spec) == ["cdroms[cd0]", "floppy"] && built.note.contains("medium.img");
            is_reported.then_some(()).ok_or(format!("{built:?}"))
        })?;
        site.rejoin()?;
        site.runs_on_for(1, || Ok(()))?;
        site.fleet.line("vm migrate web --wait").map(drop)
    }

    #[test]
    fn a_restart_is_repeated_until_it_succeeds() -> anyhow::Result<()> {
        let site = Site::start("short")?;
        let aside = site.disk.with_extension("aside");
        site.restarts_after("power lost, and the disk cannot be opened at first", |host| {
            site.cut_power(host)?;
            std::fs::rename(&site.disk, &aside)?;
            symlink(&site.disk, &site.disk)?;
            eventually("two starts have failed", RESTART_LIMIT, || {
                let status = site.fleet.vm(VM).map_err(|e| e.to_string())?.status;
                let failed = status.open_outage().and_then(|outage| outage.failed_starts);
                (failed >= Some(2) && status.reason == "StartRefused")
                    .then_some(())
                    .ok_or(format!("{status:?}"))
            })?;
            Ok(std::fs::rename(&aside, &site.disk)?)
        })
    }
}
