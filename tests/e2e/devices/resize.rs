//! Tests vCPUs and memory that come and go, and the defaults that follow from the number of vCPUs.

use anyhow::{Context, ensure};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, eventually};

/// Boots the VM `web` with 128 MiB and a guest agent, on the first of two hosts.
fn boot(options: &str) -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    fleet.import_guest_with("initrd-agent.img")?;
    fleet.line("network create lan --subnet 10.90.0.0/24")?;
    let options: Vec<_> = options.split(' ').chain(["--guest-agent"]).collect();
    // Makes the memory that the guest agent brings online removable.
    fleet.create_guest("web", "empty=8", "movable_node", &options)?;
    eventually("the guest agent", BOOT_LIMIT, || fleet.line("vm guest ping web").map_err(|e| e.to_string()))?;
    Ok(fleet)
}

/// Runs commands, and waits until the guest uses so many vCPUs and blocks of 128 MiB.
fn has_after(fleet: &Fleet, lines: &str, cpus: u32, blocks: u32) -> anyhow::Result<()> {
    lines.split("; ").try_for_each(|line| fleet.line(&format!("{line} --wait")).map(drop))?;
    dunlin_tests::console::ask(fleet, "web", "", "tick ", BOOT_LIMIT)?;
    let counts = "$(grep -c ^processor /proc/cpuinfo)-$(cat /sys/devices/system/memory/memory*/state | grep -c online)";
    fleet.until_in_guest("web", &format!("[ {counts} = {cpus}-{blocks} ]")).context(lines.to_owned())
}

fn waits_for_restart(fleet: &Fleet, flags: &str, reason: &str) -> anyhow::Result<()> {
    fleet.line(&format!("vm set web {flags}"))?;
    eventually(reason, BOOT_LIMIT, || {
        let status = fleet.vm("web").map_err(|e| e.to_string())?.status;
        let has_reason = status.built.as_ref().is_some_and(|built| built.note.contains(reason));
        (has_reason && status.waits_for_restart()).then_some(()).ok_or(format!("{:?}", status.built))
    })
}

#[test]
fn real_qemu_a_guest_grows_migrates_and_shrinks() -> anyhow::Result<()> {
    let fleet = boot("--max-cpus 4 --max-memory 1G --accel tcg")?;
    has_after(&fleet, "vm set web --cpus 2 --memory 384; vm set web --memory 512", 2, 4)?;
    // The first DIMM leaves a gap in the addresses.
    has_after(&fleet, "vm set web --memory 256; vm migrate web", 2, 2)?;
    waits_for_restart(&fleet, "--cpus 1", "an emulated vCPU cannot be removed")?;
    has_after(&fleet, "vm save web; vm start web", 2, 2)?;
    assert_eq!(fleet.vm("web")?.status.pending, ["cpus"]);
    has_after(&fleet, "vm set web --cpus 2 --memory 128", 2, 1)
}

/// A paused guest releases nothing, and a new serial number waits for a restart.
#[test]
fn pending_changes_free_no_quota_and_hold_up_no_others() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    fleet.line("project create lab --mem-mib 512")?;
    fleet.line("vm create web --project lab --driver test --memory 512 --max-memory 1G --disk empty=8 --start --wait")?;
    fleet.line("vm pause web --wait")?;
    fleet.line("vm set web --memory 128 --disk-serial vda=NEW --disk-size vda=16")?;
    let create = || {
        fleet.line("vm create other --project lab --driver test --memory 384").map_err(|e| format!("{e:#}"))
    };
    ensure!(create().is_err_and(|error| error.contains("quota_exceeded")));
    fleet.line("vm resume web --wait")?;
    eventually("the quota", BOOT_LIMIT, create)?;
    assert_eq!(fleet.json(&["vm", "show", "web"])?["status"]["built"]["disks"][0]["source"]["empty_mib"], 16);
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn real_qemu_what_was_added_outlasts_the_guests_life() -> anyhow::Result<()> {
        for machine in ["q35", "pc"] {
            let fleet = boot(&format!("--machine {machine} --max-cpus 4 --sockets 4 --max-memory 1G"))?;
            has_after(&fleet, "vm set web --cpus 2 --memory 256", 2, 2)?;
            fleet.line("snapshot create web grown --memory --wait")?;
            has_after(&fleet, "vm set web --memory 512", 2, 4)?;
            has_after(&fleet, "vm reset web", 2, 4)?;
            waits_for_restart(&fleet, "--memory 600", "multiples of 128")?;
            has_after(&fleet, "vm set web --memory 640", 2, 5)?;
            has_after(&fleet, "vm destroy web; snapshot revert grown; vm start web", 2, 2)?;
            fleet.in_guest("web", "echo 0 >/sys/firmware/acpi/hotplug/memory/enabled")?;
            waits_for_restart(&fleet, "--memory 128", "the guest")?;
            has_after(&fleet, "vm destroy web; vm start web", 2, 1)?;
        }
        Ok(())
    }

    /// QEMU 9.0 and later would crash.
    #[test]
    fn real_qemu_an_emulated_guest_survives_the_migration_of_a_large_dimm() -> anyhow::Result<()> {
        let fleet = boot("--max-memory 1G --accel tcg")?;
        has_after(&fleet, "vm set web --memory 384", 1, 3)?;
        let output = fleet.run(&["vm", "migrate", "web", "--wait"])?;
        ensure!(output.status == 0 || output.stderr.contains("start it again first"), "{}", output.stderr);
        ensure!(fleet.vm("web")?.status.restarts == 0 && !fleet.line("vm logs web")?.contains("boot 2 "));
        has_after(&fleet, "vm shutdown web; vm start web; vm migrate web", 1, 3)
    }

    #[test]
    fn real_qemu_a_guest_keeps_its_queues_and_its_cpu() -> anyhow::Result<()> {
        let fleet = boot("--cpus 2 --nic network=lan,in-mib-s=50 --cpu-shares 50")?;
        fleet.wait_address("web")?;
        fleet.line("vm set web --add-nic network=lan --cpu-limit 1.5 --wait")?;
        let features =
            || anyhow::Ok(fleet.vm("web")?.status.built.context("no record")?.cpu_features.clone());
        let before = features()?;
        fleet.line("vm migrate web --wait")?;
        fleet.until_in_guest(
            "web",
            "[ $(ls -d /sys/class/net/eth*/queues/rx-1 | wc -l) = 2 ] && ping -c 1 -W 1 10.90.0.1",
        )?;
        ensure!(features()? == before && before.contains(" sse4.2 ") && !before.contains("avx"), "{before}");

        let driver = fleet.json(&["host", "show", "host-1"])?["status"]["capabilities"]["drivers"][0].take();
        let (qemu, fallbacks) = (fleet.guests(&fleet.vm("web")?).remove(0), driver["fallbacks"].to_string());
        assert_eq!(
            qemu.mentions(r#""aio":"#),
            !fallbacks.contains("native AIO") && !fallbacks.contains("direct I/O")
        );
        assert_eq!(
            fleet.run(&["doctor"])?.stdout.contains("without its CPU shares"),
            driver["cpu_tune_problem"].is_string()
        );
        // A fast machine gets here before the first samples.
        let hosts = eventually("a host is sampled", BOOT_LIMIT, || {
            let hosts = fleet.json(&["top", "hosts"]).map_err(|e| e.to_string())?;
            if hosts["items"][0].is_null() { Err(hosts.to_string()) } else { Ok(hosts) }
        })?;
        let vms = fleet.json(&["top"])?;
        for item in vms["items"].as_array().into_iter().flatten().chain([&hosts["items"][0]]) {
            assert_eq!(
                item["counters"]["stalls"]["cpu_ms"].as_u64() > Some(0),
                std::fs::read("/proc/pressure/cpu").is_ok(),
                "{item}"
            );
        }
        Ok(())
    }
}
