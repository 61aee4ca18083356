//! The names that systemd gives to devices, and vCPUs and memory that are added.

use dunlin_tests::{Fleet, FleetOptions, eventually, sealed};

use super::{BOOT_LIMIT, image};

/// The name of the first NIC with its address, and the paths of the root disk and the one with a serial number.
const NAMES: &str = "ip -o -4 address show scope global | awk 'NR == 1 { print $2, $4 }' | grep ^enp
    for disk in by-label/root by-id/virtio-DATA; do udevadm info -q property /dev/disk/$disk | grep ^ID_PATH=; done";
/// Writes more than the guest has started with, on its second vCPU.
const USE_BOTH: &str = "[ $(awk '/MemTotal/ { print $2 }' /proc/meminfo) -gt 1400000 ]
    taskset -c 1 dd if=/dev/zero of=/dev/null bs=700M count=1";

/// Runs commands, and then a script in the guest as soon as that succeeds.
fn output_after(fleet: &Fleet, lines: &str, script: &str) -> anyhow::Result<String> {
    lines.split_terminator("; ").try_for_each(|line| fleet.line(&format!("{line} --wait")).map(drop))?;
    eventually(lines, BOOT_LIMIT, || {
        fleet.ok(&["vm", "guest", "exec", "web", "--", "sh", "-ec", script]).map_err(|e| e.to_string())
    })
}

#[test]
fn names_stay_and_added_vcpus_and_memory_are_used() -> anyhow::Result<()> {
    sealed::run(|_| {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
        fleet.ok(&["image", "import", "debian", &image()?.display().to_string()])?;
        let create = "vm create web --memory 512 --max-memory 4G --max-cpus 2 --disk image=debian --disk empty=8 --disk empty=9,serial=DATA \
            --nic network=default --user ops --guest-agent=exec --start";
        let names = output_after(&fleet, create, NAMES)?;
        output_after(&fleet, "vm set web --cpus 2 --memory 1536", USE_BOTH)?;
        let many = "--add-disk empty=1 ".repeat(6);
        for lines in [
            "vm set web --add-disk empty=10 --add-nic user; vm set web --remove-disk vdb; vm migrate web",
            &format!("vm shutdown web; vm set web {many} --add-disk empty=2,bus=scsi --rng; vm start web"),
            "vm set web --remove-nic 1; vm migrate web",
        ] {
            assert_eq!(output_after(&fleet, lines, NAMES)?, names, "{lines}");
            output_after(&fleet, "", USE_BOTH)?;
        }
        Ok(())
    })
}
