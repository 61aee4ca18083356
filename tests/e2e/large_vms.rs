//! Tests VMs that are large, busy or hung, and hosts that are full.

use anyhow::ensure;
use dunlin_model::migration::MigrationPhase;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, eventually};

#[test]
fn real_qemu_a_drain_follows_the_settings_and_skips_an_empty_disk() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    fleet.line(
        "cluster set --migration-streams 2 --migration-when-stuck Give-Up --migration-downtime-ms 700",
    )?;
    fleet.line("vm create big --memory 2G --disk empty=4T --start --wait")?;
    fleet.line(&format!("host drain {} --wait", fleet.vm("big")?.status.host_name.expect("it runs")))?;
    let migration = fleet.migrations()?.remove(0);
    let limits = &migration.spec.limits;
    assert_eq!(
        (migration.status.phase, limits.streams, limits.downtime_ms, limits.timeout_s),
        (MigrationPhase::Done, 2, 700, None)
    );
    assert_eq!(migration.status.figures.map(|figures| figures.disk_bytes), Some(0));
    Ok(())
}

/// The VM has no operating system, which could react to its power button.
#[test]
fn real_qemu_a_reset_or_save_overtakes_a_shutdown() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.line("vm create hung --mem-mib 64 --disk empty=1 --start --wait")?;
    for verb in ["reset", "save"] {
        fleet.line("vm shutdown hung --timeout-s 9000")?;
        fleet.line("vm reboot hung --timeout-s 9000")?;
        fleet.line(&format!("vm {verb} hung --wait"))?;
    }
    assert_eq!(fleet.line("task list")?.matches("Cancelled").count(), 4);
    Ok(())
}

/// Of the host's 65,536 MiB, 3 % leave 63,570.
#[test]
fn a_host_keeps_memory_for_itself_and_for_each_vm() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let recommends = || anyhow::Ok(fleet.run(&["doctor"])?.stdout.contains("--vm-overhead-mib"));
    fleet.line("vm create a --driver test --mem-mib 63000 --start --wait")?;
    fleet.line("vm create b --driver test --mem-mib 443 --start")?;
    eventually("one MiB is missing", BOOT_LIMIT, || {
        let why = fleet.line("explain vm b").map_err(|e| e.to_string())?;
        if why.contains("507") && why.contains("506") { Ok(()) } else { Err(why) }
    })?;
    ensure!(!recommends()?);
    fleet.line("cluster set --host-reserve-percent 0 --vm-overhead-mib 0")?;
    fleet.line("vm start b --wait")?;
    ensure!(recommends()?);
    Ok(())
}

mod long {
    use super::*;

    /// A simulated host sends 1 GiB a second, so this takes 17 minutes.
    #[test]
    fn a_vm_of_a_terabyte_is_drained() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?;
        let mut agents = Vec::new();
        for host in ["host-1", "host-2"] {
            let agent = fleet.agent(host)?;
            let line = std::fs::read_to_string(format!("/proc/{}/cmdline", agent.pid))?;
            agent.kill()?;
            let words: Vec<_> = line
                .split_terminator('\0')
                .skip(1)
                .chain(["--sim-mem-mib", "2097152", "--migration-address", "127.0.0.1"])
                .collect();
            agents.push(dunlin_tests::Background::start(&mut fleet.command(&words)?)?);
        }
        fleet.line("vm create big --driver test --memory 1T --start")?;
        let host = fleet
            .wait_phase("big", dunlin_model::vm::VmPhase::Running, BOOT_LIMIT)?
            .status
            .host_name
            .expect("it runs");
        fleet.line(&format!("host drain {host}"))?;
        let migration =
            eventually("the end of the first migration", std::time::Duration::from_secs(30 * 60), || {
                let all = fleet.migrations().map_err(|e| e.to_string())?;
                all.into_iter().find(|one| one.status.phase.is_terminal()).ok_or_else(String::new)
            })?;
        ensure!(
            migration.status.phase == MigrationPhase::Done && fleet.vm("big")?.status.host_name != Some(host),
            "{migration:?}"
        );
        Ok(())
    }

    /// The migration appends change logs to files that end within a block. With the io_uring of QEMU 7.2 that froze the guest.
    #[test]
    fn real_qemu_a_guest_migrates_after_a_revert_and_a_backup() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
        fleet.import_guest()?;
        dunlin_tests::pool::share(&fleet, "nas", 2)?;
        let more = ["--disk", "empty=64,pool=nas"].repeat(4);
        fleet.create_ticking("db", "empty=64,pool=nas", &more)?;
        fleet.wait_output("db", "ready button=")?;
        fleet.in_guest(
            "db",
            "(while :; do dd if=/dev/urandom of=/dev/vdb bs=64k count=500 oflag=direct 2>/dev/null; done &)",
        )?;
        for line in [
            "snapshot create db one --memory",
            "snapshot revert one",
            "vm backup db --to nas",
            "vm migrate db",
        ] {
            fleet.line(&format!("{line} --wait"))?;
        }
        fleet.in_guest("db", "dd if=/dev/vdb of=/dev/null count=1 iflag=direct")
    }

    /// The guest dirties far more of its disk than the limit lets through. What it wrote before has to survive the change of the mirror.
    #[test]
    fn real_qemu_the_mirror_of_a_busy_disk_converges() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
        fleet.import_guest()?;
        fleet.create_ticking("db", "empty=1", &["--disk", "empty=128"])?;
        fleet.wait_output("db", "ready button=")?;
        let fill = "dd if=/dev/zero of=/dev/vdb bs=1M seek=1 count=96 oflag=direct 2>/dev/null";
        fleet.in_guest("db", &format!("echo kept >/dev/vdb; sync; {fill}; (while :; do {fill}; done &)"))?;
        fleet.line("vm migrate db --bandwidth-mib-s 4 --wait --wait-s 400")?;
        fleet.in_guest("db", "dd if=/dev/vdb count=1 iflag=direct | grep -q kept")
    }
}
