//! Conversions of hosts and their capabilities.

use dunlin_model::Invalid;
use dunlin_model::host as model;

use super::{Wire, missing, read, refuse};
use crate::v1;

records!([default] HostSpec { cordoned, rack, zone, taints, resources, bmc });

records!([default] HostStatus {
    phase,
    capabilities,
    reserved,
    agent_version,
    session,
    since as since_ms,
    message,
    unheard,
    strangers,
    devices,
    lease,
    bmc,
    standby,
    conditions,
});

records!(Stranger { vm, name, volumes, undescribed, project, addresses, lacks });

records!(GuestAddress { network, ip });

choices!([default] HostPhase { Joining, Up, Down });

records!([default] Reserved { cpus, mem_mib, vms, dedicated_cpus, huge_mib });

impl v1::HostCapabilities {
    /// The same without values that this release does not know. The agent may be newer than the controller, and what the controller does
    /// not know it cannot use.
    #[must_use]
    pub fn known(mut self) -> Self {
        self.drivers.retain(|driver| v1::DriverName::try_from(driver.name).is_ok());
        self.problems.retain(|problem| v1::HostProblem::try_from(*problem).is_ok());
        for driver in &mut self.drivers {
            driver.powers.retain(|power| v1::DriverPower::try_from(*power).is_ok());
            driver.emulators.retain_mut(|emulator| {
                emulator.powers.retain(|power| v1::DriverPower::try_from(*power).is_ok());
                v1::Arch::try_from(emulator.arch).is_ok()
            });
            driver.accels.retain(|probe| v1::Accel::try_from(probe.accel).is_ok());
        }
        self
    }
}

mod capabilities {
    use dunlin_model::capabilities as model;

    use super::{Invalid, Wire, missing, read, refuse, v1};

    records!([default] HostCapabilities {
        sites,
        hostname,
        machine_uuid,
        arch,
        kernel,
        cpu_model,
        cpu_features,
        cpus,
        mem_mib,
        topology,
        disk_free_mib,
        address,
        networks,
        managed_networks,
        other_addresses,
        closed_ports_problem,
        networking,
        images,
        drivers,
        devices,
        passthrough_problem,
        trouble,
        problems,
        set_aside,
        pools,
        maintenance_program,
        libguestfs,
        transferred_volumes,
        distribution,
        outdated_guests,
        cpu_vendor,
    });

    records!(HostPool { uid, prepared_by, total_mib, free_mib, promised_mib, problem, discarded, lock, luns, warnings, has_barrier, is_server, backups_version, leftovers, damage_met as damage_met_ms });

    records!(Lun { number, size_mib, volume, sector_bytes });

    choices!([default] DriverName { Qemu, Test, Libvirt, Lxc, Uml });

    records!(DriverCapabilities {
        name,
        version,
        accels,
        machines,
        cpu_models,
        powers,
        away,
        unconfined,
        cpu_features,
        fallbacks,
        cpu_tune_problem,
        gaps,
        emulators,
    });

    records!(Emulator { arch, version, machines, cpu_models, powers, problem });

    choices!(Accel { Kvm, Tcg, Simulated, Container, Uml, Hypervisor });

    choices!(HostProblem { DiskFull, DiskReadOnly, DiskUnreachable, JournalUnwritable, JournalDamaged });

    records!(AccelProbe { accel, usable, evidence });

    choices!(DriverPower {
        Pause,
        Shutdown,
        Reset,
        Save,
        Migrate,
        MigrateStorage,
        Console,
        Vnc,
        HotPlug,
        MigrateTls,
        Snapshot,
        GuestAgent,
        Screenshot,
        GrowDisk,
        ChangeMedium,
        LimitDisk,
        Uefi,
        Tpm,
        PostCopy,
        Iscsi,
        Rbd,
        SecureBoot,
        VmwareDevices,
    });
}
