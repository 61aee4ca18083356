//! The real OpenTofu with real guests.

use anyhow::Context as _;
use dunlin_model::vm::VmPhase;
use dunlin_tests::fleet::{BOOT_LIMIT, guest_dir};
use dunlin_tests::process::Process;
use dunlin_tests::tofu::Tofu;
use dunlin_tests::{Fleet, FleetOptions, eventually};

use super::{count, resource};
use crate::ha::site::locking_pool;

const VM: &str = "web-0";

#[test]
fn the_example_of_the_manual_changes_moves_and_goes() -> anyhow::Result<()> {
    let manual = include_str!("../../../../docs/terraform.md");
    let example = manual.split("```").find_map(|part| part.strip_prefix("hcl\n")).context("no example")?;
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    let (folder, tofu) = (locking_pool(&fleet, "nas", 2)?, Tofu::init(&fleet)?);
    std::fs::copy(guest_dir()?.join("boot.qcow2"), tofu.file("debian.qcow2"))?;
    let output = tofu.apply(example, [5, 0, 0])?;
    for vm in [VM, "web-1"] {
        fleet.wait_address(vm)?;
        assert!(output.contains(&format!("{:?}", fleet.ok(&["vm", "ip", "-4", vm])?.trim())), "{output}");
    }
    disks_change_in_place(&fleet, &tofu, example)?;

    fleet.line("vm migrate web-0 --wait")?;
    tofu.plans_nothing()?;
    fleet.line("host drain host-1 --wait")?;
    tofu.plans_nothing()?;
    fleet.line("host uncordon host-1")?;
    fail_over(&fleet)?;
    tofu.plans_nothing()?;
    tofu.ok("plan -refresh-only -detailed-exitcode")?;

    fleet.up()?;
    tofu.ok("destroy -auto-approve")?;
    for (noun, built_in) in [("vm", 0), ("image", 0), ("security-group", 0), ("network", 1)] {
        assert_eq!(count(&fleet, noun)?, built_in, "{noun}");
    }
    eventually("no disks are left", BOOT_LIMIT, || {
        let mut left = std::fs::read_dir(folder.join("volumes")).map_err(|e| e.to_string())?;
        left.next().map_or(Ok(()), |entry| Err(format!("{entry:?}")))
    })
}

/// Adds two disks, then removes the first and grows the second, which keeps its data.
fn disks_change_in_place(fleet: &Fleet, tofu: &Tofu, example: &str) -> anyhow::Result<()> {
    let disk = |name, mib| format!(r#"disk {{; name = "{name}"; pool = "nas"; empty_mib = {mib}; }};"#);
    let with = |disks: String| example.replace("nic {", &(disks + "nic {"));
    let device = |mib: u64| format!("/dev/$(grep -lx {} /sys/block/*/size | cut -d/ -f4)", mib << 11);
    let incarnation = fleet.vm(VM)?.status.incarnation;
    tofu.apply(&with(disk("scratch", 5) + &disk("data", 7)), [0, 2, 0])?;
    fleet.until_in_guest(VM, &format!("[ -b {} ]", device(7)))?;
    fleet.in_guest(VM, &format!("echo precious | dd conv=fsync of={}", device(7)))?;
    tofu.apply(&with(disk("data", 9)), [0, 2, 0])?;
    fleet.until_in_guest(VM, &format!("head -c 8 {} | grep -q precious", device(9)))?;
    assert_eq!(fleet.vm(VM)?.status.incarnation, incarnation);
    Ok(())
}

/// Cuts the power of host-2, and waits until both VMs run on host-1.
fn fail_over(fleet: &Fleet) -> anyhow::Result<()> {
    eventually("both VMs are protected", BOOT_LIMIT, || {
        let forecast = fleet.json(&["ha", "forecast"]).map_err(|e| e.to_string())?;
        (0..2)
            .all(|index| forecast["vms"][index]["bound_s"].is_u64())
            .then_some(())
            .ok_or(forecast.to_string())
    })?;
    fleet.agent("host-2")?.kill()?;
    fleet.lease_daemon("host-2")?.kill()?;
    fleet.processes(&["qemu-system", "host-2/data"]).iter().try_for_each(Process::kill)?;
    [VM, "web-1"].into_iter().try_for_each(|vm| {
        eventually("the failover", 2 * BOOT_LIMIT, || {
            let status = fleet.vm(vm).map_err(|e| e.to_string())?.status;
            let is_back = status.phase == VmPhase::Running
                && status.host_name.is_some_and(|host| host.as_str() == "host-1");
            is_back.then_some(()).ok_or(status.message)
        })
    })
}

#[test]
fn a_clone_grows_in_one_apply_and_uefi_and_snapshots_are_destroyed() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    fleet.create_ticking("gold", "image=disk", &[])?;
    fleet.line("vm destroy gold --wait")?;
    fleet.line("template create gold --vm gold")?;
    let tofu = Tofu::init(&fleet)?;
    let clone = |body| resource("vm", "clone", &format!(r#"template = "gold"; {body}"#));
    tofu.apply(&clone(r#"disk {; name = "vda"; size_mib = 2048; }"#), [1, 0, 0])?;
    fleet.wait_output("clone", "\ntick ")?;
    fleet.in_guest("clone", &format!("grep -qx {} /sys/block/vda/size", 2048 << 11))?;
    let disks = fleet.vm("clone")?.spec.disks.clone();

    fleet.line("template create gold --vm gold")?;
    let uefi = resource(
        "vm",
        "uefi",
        &format!(r#"mem_mib = 256; uefi {{}}; timeouts {{ shutdown = "0s" }}; {}"#, super::disk("vda", 8)),
    );
    tofu.apply(&(clone("") + &uefi), [1, 1, 0])?;
    assert_eq!(fleet.vm("clone")?.spec.disks, disks);
    fleet.line("snapshot create uefi before --wait")?;
    let uefi = fleet.vm("uefi")?;
    tofu.ok("destroy -auto-approve")?;
    assert!(
        count(&fleet, "vm")? == 1
            && fleet.guests(&uefi).is_empty()
            && !fleet.line("snapshot list")?.contains("before")
    );
    Ok(())
}
