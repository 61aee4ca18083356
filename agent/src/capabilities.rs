//! The capabilities of this host as they are reported to the leader: CPU, memory, disk space, networks, images, drivers and storage pools.
//!
//! They are read from the kernel and from the drivers' own probes; nothing is assumed. Free disk space is rounded, so that a guest that
//! writes does not change the host's object all the time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_model::capabilities::{
    DriverName, HostCapabilities, IMAGES_TOLD_MAX, OUTDATED_GUESTS_MAX, SET_ASIDE_TOLD_MAX,
};
use dunlin_storage::disks::disk_room::taken_bytes;

use crate::converge::SET_ASIDE;
use crate::host::Host;
use crate::topology;

/// Free disk space is rounded down to this, MiB.
const DISK_STEP_MIB: u64 = 1024;

/// The present capabilities of the host, with those of its drivers as they were last probed.
pub(crate) fn look(host: &Host) -> HostCapabilities {
    let uname = rustix::system::uname();
    let text = |part: &std::ffi::CStr| part.to_string_lossy().into_owned();
    let cpu = cpu_of(&std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default());
    let mem_mib = mem_mib_of(&std::fs::read_to_string("/proc/meminfo").unwrap_or_default());
    let disk_free_mib =
        rustix::fs::statvfs(&host.config.data_dir).map_or(0, |disk| (disk.f_bavail * disk.f_frsize) >> 20);
    let networks: BTreeMap<_, _> =
        host.config.networks.iter().map(|(name, network)| (name.to_string(), network.to_string())).collect();
    let (cpus, mem_mib) =
        host.config.test.map_or((cpu.cpus, mem_mib), |played| (played.cpus, played.mem_mib));
    let managed = host.networks.managed.report().borrow().clone();
    let problems = host.problems.borrow().clone();
    let inventory = host.devices.inventory.borrow().clone();
    HostCapabilities {
        hostname: text(uname.nodename()),
        machine_uuid: machine_uuid(),
        arch: text(uname.machine()),
        kernel: text(uname.release()),
        cpu_model: cpu.model,
        cpu_vendor: cpu.vendor,
        cpu_features: cpu.features,
        cpus,
        mem_mib,
        topology: if host.config.test.is_some() && !host.config.qemu {
            topology::simulated(cpus, mem_mib)
        } else {
            topology::of_machine(mem_mib)
        },
        disk_free_mib: disk_free_mib - disk_free_mib % DISK_STEP_MIB,
        address: host.config.address.clone(),
        networks,
        managed_networks: host.networks.missing_bridges().chain(managed.networks).collect(),
        other_addresses: managed.other_addresses,
        networking: managed.networking,
        closed_ports_problem: managed.closed_ports_problem,
        images: images_of(host),
        drivers: host.probes.borrow().values().cloned().collect(),
        devices: inventory.devices,
        passthrough_problem: inventory.problem,
        trouble: crate::trouble::sentence(&problems),
        problems: problems.into_keys().collect(),
        pools: host.pools.seen.borrow().clone(),
        sites: host.pools.sites.borrow().clone(),
        transferred_volumes: host.pools.transferred.borrow().values().flat_map(BTreeMap::clone).collect(),
        distribution: dunlin_program::distribution().0.clone(),
        outdated_guests: outdated_guests(host),
        maintenance_program: crate::maintenance::program(host),
        libguestfs: dunlin_drivers::guestfs::is_installed(),
        set_aside: set_aside(&host.config.data_dir.join(SET_ASIDE)),
    }
}

/// The link to a program that was replaced ends in ` (deleted)`; see `proc_pid_exe(5)`.
fn outdated_guests(host: &Host) -> BTreeSet<uuid::Uuid> {
    let is_replaced = |pid| {
        std::fs::read_link(format!("/proc/{pid}/exe"))
            .is_ok_and(|file| file.to_string_lossy().ends_with(" (deleted)"))
    };
    let guests = host.vms.local_processes(|assignment| assignment.spec.driver == DriverName::Qemu);
    guests
        .iter()
        .filter(|guest| is_replaced(guest.pid))
        .map(|guest| guest.vm.0)
        .take(OUTDATED_GUESTS_MAX)
        .collect()
}

/// The UUID from the firmware's SMBIOS tables, which a BMC reports too. Only root can read it.
fn machine_uuid() -> Option<uuid::Uuid> {
    let text = std::fs::read_to_string("/sys/class/dmi/id/product_uuid").ok()?;
    text.trim().parse().ok().filter(|uuid| dunlin_model::bmc::is_unique(*uuid))
}

/// The disks that were set aside in `folder`, with the space that each takes, MiB. Most hosts have no such folder.
fn set_aside(folder: &Path) -> BTreeMap<String, u64> {
    let Ok(entries) = std::fs::read_dir(folder) else { return BTreeMap::new() };
    let one = |entry: std::fs::DirEntry| {
        let taken_bytes = taken_bytes(&entry.metadata().ok()?);
        Some((entry.file_name().to_string_lossy().into_owned(), taken_bytes.div_ceil(1 << 20)))
    };
    let all: BTreeMap<_, _> = entries.flatten().filter_map(one).collect();
    all.into_iter().take(SET_ASIDE_TOLD_MAX).collect()
}

/// SHA-256 hashes of the images that were used last. Empty if the folder cannot be read: placement only prefers hosts with an image.
fn images_of(host: &Host) -> BTreeSet<String> {
    let mut whole: Vec<_> = host.images.whole().unwrap_or_default();
    whole.sort_by_key(|image| std::cmp::Reverse(image.used));
    whole.into_iter().take(IMAGES_TOLD_MAX).map(|image| image.sha256).collect()
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Cpu {
    model: String,
    vendor: String,
    features: BTreeSet<String>,
    cpus: u32,
}

/// Reads `/proc/cpuinfo`: proc(5). Other architectures than x86 name the model differently or not at all.
fn cpu_of(text: &str) -> Cpu {
    let mut cpu = Cpu::default();
    for line in text.lines() {
        let Some((key, value)) = line.split_once(':') else { continue };
        match key.trim() {
            "processor" => cpu.cpus += 1,
            "vendor_id" => value.trim().clone_into(&mut cpu.vendor),
            "model name" if cpu.model.is_empty() => cpu.model = value.trim().to_owned(),
            "flags" | "Features" if cpu.features.is_empty() => {
                cpu.features = value.split_whitespace().map(str::to_owned).collect();
            }
            _ => {}
        }
    }
    if let Some(identity) = arm_identity(text) {
        // A guest under KVM sees it, and needs the same one wherever it migrates.
        cpu.features.insert(identity.clone());
        cpu.model = identity;
    }
    cpu
}

/// Maker, model and revision of an Arm CPU, which has no name.
fn arm_identity(cpuinfo: &str) -> Option<String> {
    let value =
        |key| Some(cpuinfo.lines().find_map(|line| line.strip_prefix(key))?.split_once(':')?.1.trim());
    let parts: Option<Vec<_>> =
        ["CPU implementer", "CPU part", "CPU variant", "CPU revision"].into_iter().map(value).collect();
    Some(format!("midr-{}", parts?.join("-")))
}

/// Reads `/proc/meminfo`: proc(5). Its kB are KiB.
fn mem_mib_of(text: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    line.and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok()).unwrap_or(0) >> 10
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel's tables are read as proc(5) describes them, and a truncated table gives zeros.
    #[test]
    fn kernel_tables() {
        let cpu = cpu_of(
            "processor\t: 0\nvendor_id\t: GenuineIntel\nmodel name\t: Fast CPU\nflags\t\t: fpu vmx\n\nprocessor\t: 1\nmodel name\t: Fast CPU\n",
        );
        assert_eq!((cpu.cpus, cpu.model.as_str()), (2, "Fast CPU"));
        assert!(cpu.features.contains("vmx") && cpu.vendor == "GenuineIntel");
        let arm = cpu_of(
            "Features\t: fp\nCPU implementer\t: 0x41\nCPU variant\t: 0x3\nCPU part\t: 0xd0c\nCPU revision\t: 1\n",
        );
        assert_eq!(Vec::from_iter(arm.features), ["fp", "midr-0x41-0xd0c-0x3-1"]);
        assert_eq!(mem_mib_of("MemTotal:       24576000 kB\nMemFree: 1 kB\n"), 24_000);
        assert_eq!((cpu_of("proc"), mem_mib_of("MemTotal: ?")), (Cpu::default(), 0));
    }
}
