//! Flags for the settings of a VM, used when it is created and later.

pub(crate) mod devices;
pub(crate) mod disks;
mod ha;
pub(crate) mod hardware;
mod lifecycle;
pub(crate) mod new_vm;
mod passthrough;
pub(crate) mod port;
pub(crate) mod without;

use clap::Args;
use dunlin_model::capabilities::DriverName;
use dunlin_model::numa::PageSize;
use dunlin_model::vm::cpu_tune::{LIMIT_MILLI, parse_milli};
use dunlin_model::vm::{
    AccelChoice, Arch, Boot, Clock, CpuList, FileRef, GuestAgent, GuestOs, MachineType, RestartPolicy,
    SimSpec, VmSpec, Vnc, VncPort,
};
use dunlin_model::{Invalid, Name, Secret};

use self::ha::HaFlags;
use self::lifecycle::LifecycleFlags;
use crate::args::{key_value, once, whole};
use crate::verbs::image;
use crate::verbs::shared::flags::{named, set, word};
use crate::verbs::shared::rule_flag::{preference, resource, rule};
use crate::verbs::shared::size;

#[derive(Debug, Default, Args)]
pub struct VmFlags {
    /// Memory, in MiB or with a unit, e.g. 2G [default for a new VM: 512]
    #[arg(long, visible_alias = "memory", allow_negative_numbers = true, value_parser = memory_mib)]
    mem_mib: Option<u64>,
    /// Number of vCPUs [default for a new VM: 1]
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("1 to 288"))]
    cpus: Option<u32>,
    /// Maximum number of vCPUs for hot-plug; 0 disables hot-plug
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("0 to 288"))]
    max_cpus: Option<u32>,
    /// Maximum memory for hot-plug, in MiB or with a unit, e.g. 16G; 0 disables hot-plug
    #[arg(long, visible_alias = "max-memory", allow_negative_numbers = true, value_parser = memory_mib)]
    max_mem_mib: Option<u64>,
    /// CPU weight relative to other VMs on a busy host, up to 10000; 0 means 100 per vCPU
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("0 to 10000"))]
    cpu_shares: Option<u32>,
    /// Limit on total vCPU time, in CPUs, e.g. 1.5; 0 for no limit
    #[arg(long, value_name = "CPUS", allow_negative_numbers = true, value_parser = cpus_milli)]
    cpu_limit: Option<u64>,
    /// Number of sockets that the vCPUs are divided into [default for a new VM: 1]
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("1 to 288"))]
    sockets: Option<u32>,
    /// Number of threads per core [default for a new VM: 1]
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("1 to 288"))]
    threads: Option<u32>,
    /// Number of I/O threads for virtio and scsi disks; 0 derives it from the number of disks and vCPUs [default for a new VM: 0]
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("0 to 16"))]
    io_threads: Option<u32>,
    /// Host CPUs that the VM may use, such as 0-3,8; '' for all [default for a new VM: all]
    #[arg(long, value_name = "CPUS")]
    cpu_affinity: Option<CpuList>,
    /// Give each vCPU a host CPU of its own, on cores that no other VM uses
    #[arg(long)]
    dedicated_cpus: bool,
    /// Back the memory with huge pages that the host has reserved: 2M or 1G
    #[arg(long, alias = "hugepages", value_name = "SIZE")]
    huge_pages: Option<PageSize>,
    /// Number of guest NUMA nodes, each placed within one host node; 0 for none
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("0 to 16"))]
    numa_nodes: Option<u32>,
    /// Hypervisor driver: qemu, lxc, uml, libvirt or test
    #[arg(long)]
    driver: Option<String>,
    /// Project that the VM belongs to
    #[arg(long)]
    pub(super) project: Option<dunlin_model::Name>,
    /// CPU accelerator: any, kvm or tcg
    #[arg(long)]
    accel: Option<String>,
    /// Machine type: q35, pc or microvm on x86; other architectures have only one
    #[arg(long)]
    machine: Option<String>,
    /// CPU architecture: x86_64, i686, aarch64, riscv64 or ppc64le [default for a new VM: that of its image, or of the hosts]
    #[arg(long)]
    arch: Option<String>,
    /// CPU model: x86-64-v2, x86-64-v2-aes, x86-64-v3, x86-64-v4, or a QEMU model name
    #[arg(long)]
    cpu_model: Option<String>,
    /// Kernel to boot: name of an image, or absolute path on the host
    #[arg(long)]
    kernel: Option<String>,
    /// Initial RAM disk: name of an image, or absolute path on the host
    #[arg(long, requires = "kernel")]
    initrd: Option<String>,
    /// Kernel command line
    #[arg(long, requires = "kernel")]
    cmdline: Option<String>,
    /// Read-only floppy drive containing an image or a file on the host: image:NAME or /PATH
    #[arg(long, value_name = "DISK")]
    floppy: Option<String>,
    /// Device that the firmware tries to boot first: disk or cdrom
    #[arg(long, conflicts_with = "kernel")]
    boot: Option<String>,
    /// Add a channel for a guest agent; =exec also allows running programs in the guest through it
    #[arg(long, value_name = "USE", num_args = 0..=1, require_equals = true, default_missing_value = "ask")]
    guest_agent: Option<String>,
    /// Use UEFI firmware; its variables are stored on the VM's host, or in this file, which must be accessible from every host
    #[arg(long, value_name = "VARIABLES", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    uefi: Option<String>,
    /// Use UEFI firmware with secure boot and Microsoft's keys
    #[arg(long)]
    secure_boot: bool,
    /// Guest operating system: windows, linux or other. windows sets Hyper-V features, local time and a generation ID
    #[arg(long)]
    os: Option<String>,
    /// Add a VM generation ID, which changes when the VM is reverted, restored or cloned
    #[arg(long)]
    generation_id: bool,
    /// Add a TPM 2.0 device
    #[arg(long)]
    tpm: bool,
    /// Hardware clock setting at VM start: utc or local [default for a new VM: utc]
    #[arg(long)]
    clock: Option<String>,
    /// Add a random number generator device
    #[arg(long)]
    rng: bool,
    /// Add a VNC display on this port, or auto for the first free one from 5900
    #[arg(long, value_name = "PORT")]
    vnc: Option<String>,
    /// Address on the host that the VNC display listens on [default for a new display: 127.0.0.1]
    #[arg(long, requires = "vnc")]
    vnc_listen: Option<String>,
    /// VNC password, 1 to 8 bytes [env: DUNLIN_VNC_PASSWORD]
    #[arg(long, requires = "vnc")]
    vnc_password: Option<String>,
    /// Same as --vnc-password, but hidden from other users of this machine; ignored without a display
    #[arg(long, hide = true, env = "DUNLIN_VNC_PASSWORD", hide_env_values = true)]
    vnc_password_told: Option<String>,
    /// Restart policy for when the VM's process dies: never or on_crash
    #[arg(long)]
    restart: Option<String>,
    #[command(flatten)]
    ha: HaFlags,
    #[command(flatten)]
    lifecycle: LifecycleFlags,
    /// Run only on this host
    #[arg(long)]
    host: Option<Name>,
    /// Run only on hosts with this label
    #[arg(long = "host-label", value_name = "KEY=VALUE", value_parser = key_value)]
    host_labels: Vec<(String, String)>,
    /// Never run on the same host as another VM with this label
    #[arg(long = "apart-from", value_name = "KEY=VALUE", value_parser = key_value)]
    apart_from: Vec<(String, String)>,
    /// Affinity to other VMs: apart or together, then with=KEY=VALUE, over=host|rack|zone, weight=1 to 100 (without a weight
    /// the rule is mandatory)
    #[arg(long = "rule", value_name = "WISH[,KEY=VALUE]")]
    rules: Vec<String>,
    /// Never migrate the VM to balance the load; a drain still does
    #[arg(long)]
    no_balancing: bool,
    /// If the VM cannot be migrated for host maintenance, shut it down and restart it afterwards
    #[arg(long)]
    shut_down_for_maintenance: bool,
    /// Whether its placement rules match only VMs in its own project: on or off. Always on for rules that a member sets
    #[arg(long, value_name = "on|off", value_parser = crate::args::on_off)]
    rules_in_project: Option<bool>,
    /// Allow hosts with this taint
    #[arg(long = "tolerate", value_name = "KEY=VALUE", value_parser = key_value)]
    tolerates: Vec<(String, String)>,
    /// Prefer hosts with this label, with a weight of 1 to 100
    #[arg(long = "prefer", value_name = "KEY=VALUE:WEIGHT", value_parser = preference)]
    prefers: Vec<(String, u32)>,
    /// Number of devices or licences that the VM needs from its host: device/NAME or licence/NAME; 0 for none
    #[arg(long = "resource", value_name = "KIND/NAME=COUNT", value_parser = resource)]
    resources: Vec<(String, u64)>,
    /// Label to set on the VM
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = key_value)]
    pub labels: Vec<(String, String)>,
    /// Test driver: time from start to running, ms
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u64>("0 and up"))]
    sim_boot_ms: Option<u64>,
    /// Test driver: memory dirty rate, MiB/s
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u64>("0 and up"))]
    sim_dirty_mib_s: Option<u64>,
    /// Test driver: CPU demand, percent of one vCPU
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("0 and up"))]
    sim_cpu_percent: Option<u32>,
}

fn memory_mib(text: &str) -> Result<u64, String> {
    size::mib(text).map_or_else(|| whole("16 to 4194304")(text), Ok)
}

fn cpus_milli(text: &str) -> Result<u64, &'static str> {
    parse_milli(text)
        .filter(|milli| *milli == 0 || LIMIT_MILLI.contains(milli))
        .ok_or("allowed: 0.01 to 288 CPUs, or 0 for no limit")
}

impl VmFlags {
    fn apply_size(&self, spec: &mut VmSpec) -> Result<(), Invalid> {
        set(&mut spec.mem_mib, self.mem_mib);
        set(&mut spec.cpus, self.cpus);
        set(&mut spec.hotplug.max_cpus, self.max_cpus);
        set(&mut spec.hotplug.max_mem_mib, self.max_mem_mib);
        set(&mut spec.cpu_tune.shares, self.cpu_shares);
        set(&mut spec.cpu_tune.limit_milli, self.cpu_limit);
        spec.dedicated_cpus |= self.dedicated_cpus;
        spec.huge_pages = self.huge_pages.or(spec.huge_pages);
        set(&mut spec.numa_nodes, self.numa_nodes);
        let maxima = [
            ("--max-cpus", self.max_cpus.map(u64::from), spec.cpus.into()),
            ("--max-memory", self.max_mem_mib, spec.mem_mib),
        ];
        match maxima.into_iter().find(|(_, most, has)| most.is_some_and(|most| (1..*has).contains(&most))) {
            Some((flag, _, has)) => {
                Err(Invalid::new(flag, "is less than the VM has", format!("at least {has}, or 0")))
            }
            None => Ok(()),
        }
    }

    /// Applies the flags to `spec`, which may come from a file or an existing VM. Reads nothing else, and can be repeated.
    pub fn apply(&self, spec: &mut VmSpec) -> Result<(), Invalid> {
        self.apply_size(spec)?;
        set(&mut spec.topology.sockets, self.sockets);
        set(&mut spec.topology.threads, self.threads);
        set(&mut spec.io_threads, self.io_threads);
        set(&mut spec.cpu_affinity, self.cpu_affinity.clone());
        set(&mut spec.project, self.project.clone());
        set(
            &mut spec.driver,
            word::<DriverName>("--driver", self.driver.as_deref(), "qemu, lxc, uml, libvirt or test")?,
        );
        set(&mut spec.accel, word::<AccelChoice>("--accel", self.accel.as_deref(), "any, kvm or tcg")?);
        set(&mut spec.cpu_model, self.cpu_model.clone());
        set(
            &mut spec.restart,
            word::<RestartPolicy>("--restart", self.restart.as_deref(), "never or on_crash")?,
        );
        self.apply_boot(spec)?;
        set(&mut spec.guest_agent, self.guest_agent.as_deref().map(guest_agent).transpose()?.map(Some));
        self.apply_platform(spec)?;
        self.apply_board(spec)?;
        spec.rng |= self.rng;
        if let Some(port) = &self.vnc {
            spec.vnc = Some(Vnc {
                listen: self.vnc_listen.clone().unwrap_or_default(),
                port: vnc_port(port)?,
                password: self.vnc_password.as_ref().or(self.vnc_password_told.as_ref()).map(Secret::new),
            });
        }
        self.ha.apply(spec)?;
        self.lifecycle.apply(spec);
        self.apply_placement(spec)?;
        self.apply_sim(spec);
        Ok(())
    }

    /// Applies `--arch` and `--machine`. The firmware that comes with them depends on what the VM boots.
    fn apply_board(&self, spec: &mut VmSpec) -> Result<(), Invalid> {
        let machine =
            word::<MachineType>("--machine", self.machine.as_deref(), "q35, pc, microvm, virt or pseries")?;
        let arch = self.arch.as_deref().map(str::parse::<Arch>).transpose();
        let arch = arch.map_err(|e| Invalid { field: "--arch".to_owned(), ..e })?;
        set(&mut spec.machine, machine);
        let Some(arch) = arch.or_else(|| (spec.arch.is_none() && machine.is_some()).then(|| spec.arch()))
        else {
            return Ok(());
        };
        spec.set_arch(arch);
        machine
            .filter(|machine| *machine != spec.machine)
            .map_or(Ok(()), |machine| Err(machine.refusal("--machine", arch)))
    }

    /// The operating system that `--os` names.
    pub(super) fn os(&self) -> Result<Option<GuestOs>, Invalid> {
        match self.os.as_deref() {
            Some(os) if os.eq_ignore_ascii_case("linux") => Ok(Some(GuestOs::Other)),
            os => word("--os", os, "windows, linux or other"),
        }
    }

    /// Applies `--os`, and then the flags for firmware and clock, which override it.
    fn apply_platform(&self, spec: &mut VmSpec) -> Result<(), Invalid> {
        match self.os()? {
            Some(GuestOs::Windows) => *spec = spec.clone().for_windows(),
            os => set(&mut spec.os, os),
        }
        if let Some(vars) = &self.uefi {
            spec.uefi.get_or_insert_default().vars.clone_from(vars);
        }
        if self.secure_boot {
            spec.uefi.get_or_insert_default().secure_boot = true;
        }
        spec.tpm |= self.tpm;
        spec.generation_id |= self.generation_id;
        set(&mut spec.clock, word::<Clock>("--clock", self.clock.as_deref(), "utc or local")?);
        Ok(())
    }

    /// Applies the flags for its placement.
    fn apply_placement(&self, spec: &mut VmSpec) -> Result<(), Invalid> {
        if self.host.is_some() {
            spec.placement.host.clone_from(&self.host);
        }
        spec.placement.host_labels.extend(once("--host-label", &self.host_labels)?);
        spec.placement.apart_from.extend(once("--apart-from", &self.apart_from)?);
        for text in &self.rules {
            let rule = rule(text)?;
            // A repeated rule is not added again.
            if !spec.placement.rules.contains(&rule) {
                spec.placement.rules.push(rule);
            }
        }
        spec.placement.no_balancing |= self.no_balancing;
        set(&mut spec.placement.project_only, self.rules_in_project);
        spec.placement.shut_down_for_maintenance |= self.shut_down_for_maintenance;
        spec.placement.tolerates.extend(once("--tolerate", &self.tolerates)?);
        spec.placement.prefers.extend(once("--prefer", &self.prefers)?);
        let resources = once("--resource", &self.resources)?;
        spec.placement.resources.retain(|name, _| resources.get(name) != Some(&0));
        spec.placement.resources.extend(resources.into_iter().filter(|(_, count)| *count > 0));
        Ok(())
    }

    /// Applies the flags for a guest of the test driver.
    fn apply_sim(&self, spec: &mut VmSpec) {
        if self.sim_cpu_percent.is_some() {
            set(&mut spec.sim.get_or_insert_with(SimSpec::default).cpu_percent, self.sim_cpu_percent);
        }
        if self.sim_boot_ms.is_some() || self.sim_dirty_mib_s.is_some() {
            let sim = spec.sim.get_or_insert_with(SimSpec::default);
            set(&mut sim.boot_ms, self.sim_boot_ms);
            set(&mut sim.dirty_mib_s, self.sim_dirty_mib_s);
        }
    }

    /// Keeps the initial RAM disk and the command line when a VM gets another kernel, unless new ones are given.
    pub(super) fn keep_boot(&self, had: &Boot, has: &mut Boot) {
        let (
            Boot::Kernel { initrd: old_initrd, cmdline: old_cmdline, .. },
            Boot::Kernel { initrd, cmdline, .. },
        ) = (had, has)
        else {
            return;
        };
        if self.initrd.is_none() {
            initrd.clone_from(old_initrd);
        }
        if self.cmdline.is_none() {
            cmdline.clone_from(old_cmdline);
        }
    }

    /// Applies the flags for booting.
    fn apply_boot(&self, spec: &mut VmSpec) -> Result<(), Invalid> {
        if let Some(kernel) = &self.kernel {
            spec.boot = Boot::Kernel {
                kernel: file_ref("--kernel", kernel)?,
                initrd: self.initrd.as_deref().map(|text| file_ref("--initrd", text)).transpose()?,
                cmdline: self.cmdline.clone().unwrap_or_default(),
            };
        }
        set(&mut spec.boot, word::<Boot>("--boot", self.boot.as_deref(), "disk or cdrom")?);
        if self.boot.is_some() {
            spec.set_boot_order(&[]);
        }
        if let Some(disk) = &self.floppy {
            spec.floppy = Some(file_ref("--floppy", disk.strip_prefix("image:").unwrap_or(disk))?);
        }
        Ok(())
    }
}

/// Reads what the guest agent may be used for.
fn guest_agent(text: &str) -> Result<GuestAgent, Invalid> {
    match text {
        "ask" | "exec" => Ok(GuestAgent { exec: text == "exec" }),
        _ => Err(Invalid::new(
            "--guest-agent",
            format!("{text:?} is not a valid value"),
            "nothing, ask or exec",
        )),
    }
}

pub(super) fn file_ref(flag: &str, text: &str) -> Result<FileRef, Invalid> {
    if text.starts_with('/') {
        return Ok(FileRef::Path(text.to_owned()));
    }
    if image::is_url(text) {
        let allowed = "the name of an image; `dunlin image import NAME URL` creates one from a URL";
        return Err(Invalid::new(flag, format!("{text} is a URL"), allowed));
    }
    named(flag, text).map(FileRef::Image).map_err(|e| Invalid {
        allowed: format!("an absolute path on the host, or an image's name: {}", e.allowed),
        ..e
    })
}

fn vnc_port(text: &str) -> Result<VncPort, Invalid> {
    if text == "auto" {
        return Ok(VncPort::Auto);
    }
    let wrong = |_| Invalid::new("--vnc", format!("{text:?} is not a port"), "auto, or 5900 to 65535");
    text.parse().map(VncPort::Fixed).map_err(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A label can be given only once, and a port is a number.
    #[test]
    fn flags_are_read_as_they_are_meant() {
        let pair = |value: &str| ("a".to_owned(), value.to_owned());
        assert!(once("--label", &[pair("1"), pair("2")]).unwrap_err().to_string().contains("given twice"));
        assert_eq!(vnc_port("5901").unwrap(), VncPort::Fixed(5901));
    }
}
