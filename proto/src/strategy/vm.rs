//! VMs: specs and statuses.

use std::collections::BTreeMap;

use dunlin_model::capabilities::DriverName;
use dunlin_model::numa::{PinnedNode, Pinning};
use dunlin_model::vm::{
    AccelChoice, Adoption, Arch, Clock, CloudInit, CpuList, DiskCache, DiskFormat, FileRef, GuestAgent, Halt,
    HaltCause, Halted, KeptDisk, KeptPoolDisk, Mac, MachineType, Placement, Power, RestartPolicy, Rule,
    SameMac, SavedState, Scope, SimFault, SimPhase, SimSpec, StartOrder, Topology, Uefi, Vm, VmPhase, VmSpec,
    VmStatus, Wants,
};
use dunlin_model::{HostId, Labels, MigrationId, Secret, TaskId, VmId};
use proptest::collection::{btree_map, btree_set, vec};
use proptest::option::of;
use proptest::prelude::*;
use proptest::sample::select;

use super::built::built;
use super::decision::decision;
use super::desired::images;
use super::devices::{boot, cdroms, disk, file, fit, nic, vnc};
use super::{incarnation, labels, name, path, resource, seen, time, uuid, words};

pub(super) fn power() -> impl Strategy<Value = Power> {
    select(vec![Power::Stopped, Power::Running, Power::Paused])
}

pub(super) fn resources() -> impl Strategy<Value = BTreeMap<String, u64>> {
    btree_map("(device|licence)/[a-z]{1,5}", 1_u64..=1_000_000, 0..3)
}

pub(super) fn tolerated() -> impl Strategy<Value = Labels> {
    btree_map("[a-z./]{1,8}", words(), 0..3)
}

fn rule() -> impl Strategy<Value = Rule> {
    let scopes = vec![Scope::Host, Scope::Rack, Scope::Zone];
    let with = btree_map("[a-z./]{1,8}", words(), 1..2);
    (select(vec![Wants::Together, Wants::Apart]), with, select(scopes), of(1u32..=100))
        .prop_map(|(wants, with, over, weight)| Rule { wants, with, over, weight })
}

fn cloud_init() -> impl Strategy<Value = CloudInit> {
    let key = "[ -~]{0,10}".prop_map(|comment| {
        format!("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGEhbrnwhnd37TkeSZ5NoE1P/5QNzaEaMJhb+Rox0vBg {comment}")
            .parse()
            .unwrap()
    });
    (of("#[ -~]{1,40}".prop_map(Secret::new)), "[ -~]{0,40}", "[a-z]{0,8}", vec(key, 0..3)).prop_map(
        |(user_data, network_config, user, ssh_keys)| CloudInit { user_data, network_config, user, ssh_keys },
    )
}

/// A spec, and values for settings that [`machine_spec`] leaves out.
type Tuned = (VmSpec, u32, CpuList, Option<Secret>, BTreeMap<String, Secret>, Option<FileRef>);

pub(super) fn vm_spec() -> BoxedStrategy<VmSpec> {
    let some = "[0-9]{1,3},[1-7][0-9]{3}".prop_map(|text| text.parse::<CpuList>().expect("a list of CPUs"));
    let cpus = prop_oneof![Just(CpuList::default()), some];
    let config = of("[{][ -~]{0,20}[}]".prop_map(Secret::new));
    let files = btree_map("opt/[a-z.]{1,9}", "[ -~]{1,20}".prop_map(Secret::new), 0..3);
    let tuned = |(mut spec, io_threads, cpus, config, files, floppy): Tuned| {
        if spec.driver == DriverName::Libvirt {
            spec.disks.iter_mut().for_each(|disk| (disk.cache, disk.auth) = (DiskCache::default(), None));
            return spec;
        }
        (spec.cpu_affinity, spec.ignition, spec.fw_cfg) = (cpus, config, files);
        if spec.machine != MachineType::Microvm {
            (spec.io_threads, spec.floppy) = (io_threads, floppy);
            (spec.cpu_tune.shares, spec.cpu_tune.limit_milli) = (io_threads * 7, u64::from(io_threads) * 100);
            if spec.allows_hotplug() {
                (spec.hotplug.max_cpus, spec.hotplug.max_mem_mib) = (io_threads, u64::from(io_threads) << 10);
            }
            spec.uefi_reset = spec.uefi.as_ref().map(|_| dunlin_model::Timestamp(io_threads.into()));
            spec.enrol_keys = spec.has_secure_boot();
            spec.tpm_reset = spec.tpm.then_some(dunlin_model::Timestamp(7));
            spec.boot_once = spec
                .cdroms
                .first()
                .filter(|_| spec.boot == dunlin_model::vm::Boot::Disk)
                .map(|drive| drive.name.clone());
            spec = if spec.clock == Clock::Local { spec.for_windows() } else { spec };
        }
        spec
    };
    (machine_spec(), 0u32..=16, cpus, config, files, of(file()))
        .prop_map(tuned)
        .prop_flat_map(with_notes_and_lifetime)
        .boxed()
}

fn with_notes_and_lifetime(spec: VmSpec) -> impl Strategy<Value = VmSpec> {
    let notes = ("[ -~]{0,9}", "[ -~\n]{0,9}", btree_map("urn:[a-z]", "[ -~]{1,9}", 0..2));
    let order = of((any::<u32>(), 0..600_u32).prop_map(|(order, delay_s)| StartOrder { order, delay_s }));
    (notes, of(1..u128::MAX), 0..4, order).prop_map(move |(notes, uuid, lifetime, start_order)| {
        let (title, description, xml_metadata) = notes;
        let uuid = uuid.map(uuid::Uuid::from_u128).filter(|_| spec.driver != DriverName::Libvirt);
        let mut spec = VmSpec {
            title,
            description,
            xml_metadata,
            uuid,
            transient: lifetime == 1,
            autostart: lifetime == 2,
            protected: lifetime > 1,
            start_order,
            ..spec.clone()
        };
        if lifetime == 3 && spec.driver == DriverName::Qemu {
            spec.set_next(VmSpec { on_reboot: dunlin_model::vm::RebootAction::Destroy, ..spec.clone() });
        }
        spec
    })
}

fn uefi(vars: String, secure_boot: bool) -> Uefi {
    let key = (format!("PK-{}", uuid::Uuid::nil()), "07".repeat(21));
    Uefi { vars, secure_boot, initial_variables: secure_boot.then_some(key).into_iter().collect() }
}

/// A spec without the settings that [`vm_spec`] adds.
fn machine_spec() -> BoxedStrategy<VmSpec> {
    let machine = select(vec![MachineType::Q35, MachineType::Pc, MachineType::Microvm]);
    machine
        .prop_flat_map(|machine| {
            let size = (power(), 1u32..=288, 16u64..=4 << 20);
            let how = (
                // Other drivers do not support all that is generated here.
                select(vec![DriverName::Qemu, DriverName::Test, DriverName::Libvirt]),
                select(vec![AccelChoice::Any, AccelChoice::Kvm, AccelChoice::Tcg]),
                select(vec![None, Some(Arch::X86_64), Some(Arch::I686)]),
                "[a-z0-9+,=-]{0,12}",
                select(vec![RestartPolicy::Never, RestartPolicy::OnCrash]),
            );
            let parts = (
                boot(machine),
                vec(disk(machine), 0..4),
                vec(nic(machine), 0..3),
                of(vnc()),
                of(cloud_init()),
                of(any::<bool>().prop_map(|exec| GuestAgent { exec })),
                cdroms(machine),
                (of(path()), any::<[bool; 4]>()),
            );
            (size, how, parts, placement(), of(sim()), name()).prop_map(
                move |(size, how, parts, placement, sim, project)| {
                    let (power, cpus, mem_mib) = size;
                    let (driver, accel, arch, cpu_model, restart) = how;
                    let (boot, mut disks, nics, vnc, cloud_init, guest_agent, mut cdroms, firmware) = parts;
                    // The driver libvirt does not support all of these.
                    let cloud_init = cloud_init.filter(|_| driver != DriverName::Libvirt);
                    let guest_agent = guest_agent.filter(|_| driver != DriverName::Libvirt);
                    let has_uefi = driver != DriverName::Libvirt && machine != MachineType::Microvm;
                    let secure_boot = machine == MachineType::Q35 && firmware.1[0];
                    let uefi = firmware.0.filter(|_| has_uefi).map(|vars| uefi(vars, secure_boot));
                    let [tpm, is_local, rng, is_threaded] =
                        firmware.1.map(|is_asked| is_asked && driver != DriverName::Libvirt);
                    let tpm = tpm && machine != MachineType::Microvm;
                    let clock = if is_local { Clock::Local } else { Clock::Utc };
                    let threads = if is_threaded && cpus.is_multiple_of(2) { 2 } else { 1 };
                    let topology = Topology { sockets: 1, threads };
                    fit(machine, &mut disks, &mut cdroms);
                    VmSpec {
                        project,
                        power,
                        cpus,
                        driver,
                        accel,
                        arch,
                        machine,
                        cpu_model,
                        boot,
                        disks,
                        cdroms,
                        nics,
                        vnc,
                        restart,
                        placement,
                        cloud_init,
                        guest_agent,
                        uefi,
                        tpm,
                        clock,
                        rng,
                        topology,
                        sim,
                        ..VmSpec::new(mem_mib)
                    }
                },
            )
        })
        .boxed()
}

fn vm_status() -> BoxedStrategy<VmStatus> {
    let ids = (of(uuid()), of(name()), of(uuid()), of(uuid()), of(uuid()), of(uuid()));
    let counts = (incarnation(), [(); 2].map(|()| of(incarnation())), any::<u32>());
    let seen = (
        words(),
        words(),
        of(any::<u32>()),
        of(words()),
        of(saved_state()),
        of(decision()),
        of(built()),
        vec(words(), 0..3),
        of(seen::facts()),
    );
    let adoption = of(select(vec![Adoption::Asked, Adoption::Done, Adoption::Leaving]));
    let adoptions = (adoption, of(name()), words(), disk_status(), of(halted()), vec(same_mac(), 0..3));
    (phase(), ids, counts, seen, time(), adoptions)
        .prop_map(|(phase, ids, counts, seen, since, adoptions)| {
            let (adoption, snapshot, cpu_model, disks, halted, same_macs) = adoptions;
            let (host, host_name, volumes_on, migration, task, last_host) = ids;
            let (incarnation, [continues, firmware_incarnation], restarts) = counts;
            let (reason, message, pid, vnc, saved, chosen, built, pending, guest) = seen;
            VmStatus {
                emulated: pending.len() == 1,
                needs_restart: pending.iter().skip(1).cloned().collect(),
                phase,
                host: host.map(HostId),
                host_name,
                volumes_on: volumes_on.map(HostId),
                incarnation,
                continues,
                reason,
                message,
                pid,
                vnc,
                saved,
                migration: migration.map(MigrationId),
                task: task.map(TaskId),
                chosen: chosen.map(Into::into),
                restarts,
                since,
                pinning: host
                    .zip(pid)
                    .map(|(host, cpu)| Pinning {
                        host: HostId(host),
                        nodes: vec![PinnedNode { node: 1, cpus: vec![cpu] }],
                    })
                    .into_iter()
                    .collect(),
                rolled_back: pid.map(|_| since),
                unprotected: pid.map(|_| "no room".to_owned()),
                last_host: last_host.map(HostId),
                built: built.map(Into::into),
                pending,
                adoption,
                snapshot,
                guest: guest.map(Into::into),
                cpu_model,
                halted,
                same_macs,
                firmware_incarnation,
                ..disks
            }
        })
        .boxed()
}

/// A status with only the fields about disks.
fn disk_status() -> BoxedStrategy<VmStatus> {
    let kept = (btree_map(name(), kept_disk(), 0..3), btree_map(name(), kept_pool_disk(), 0..3));
    let sets = [(); 5].map(|()| btree_set(name(), 0..2));
    (kept, btree_map(name(), any::<u64>(), 0..3), vec(words(), 0..3), images(), sets)
        .prop_map(|((kept_disks, kept_in_pools), disk_sizes_mib, restore_notes, disk_copies, sets)| {
            let [left_in, restoring, restored_disks, unsure_disks, firmware_in] = sets;
            VmStatus {
                kept_disks,
                kept_in_pools,
                disk_sizes_mib,
                restore_notes,
                left_in,
                disk_copies,
                restoring,
                restored_disks,
                unsure_disks,
                firmware_in,
                ..VmStatus::default()
            }
        })
        .boxed()
}

fn saved_state() -> impl Strategy<Value = SavedState> {
    (uuid(), path(), any::<u64>()).prop_map(|(host, path, size_bytes)| SavedState {
        host: HostId(host),
        path,
        size_bytes,
    })
}

fn kept_pool_disk() -> impl Strategy<Value = KeptPoolDisk> {
    let format = select(vec![DiskFormat::Qcow2, DiskFormat::Raw, DiskFormat::Vmdk]);
    (any::<u64>(), name(), format, any::<bool>()).prop_map(|(size_mib, pool, format, linked)| KeptPoolDisk {
        size_mib,
        pool,
        format,
        linked,
    })
}

fn kept_disk() -> impl Strategy<Value = KeptDisk> {
    (any::<u64>(), uuid()).prop_map(|(size_mib, host)| KeptDisk { size_mib, host: HostId(host) })
}

fn phase() -> impl Strategy<Value = VmPhase> {
    use VmPhase::{Deleting, Failed, Paused, Pending, Running, Saved, Starting, Stopped};
    select(vec![Stopped, Pending, Starting, Running, Paused, Saved, Failed, Deleting])
}

fn halted() -> impl Strategy<Value = Halted> {
    (halt(), time(), any::<bool>()).prop_map(|(Halt { cause, message }, since, wake)| Halted {
        cause,
        message,
        since,
        wake,
    })
}

pub(super) fn halt() -> impl Strategy<Value = Halt> {
    use HaltCause::{Crashed, InternalError, IoError, LocksLost, NoSpace, Suspended};
    (select(vec![NoSpace, IoError, InternalError, Crashed, Suspended, LocksLost]), words())
        .prop_map(|(cause, message)| Halt { cause, message })
}

fn same_mac() -> impl Strategy<Value = SameMac> {
    (any::<[u8; 5]>(), name(), of(name())).prop_map(|([a, b, c, d, e], network, vm)| SameMac {
        mac: Mac([2, a, b, c, d, e]),
        network,
        vm,
    })
}

pub(crate) fn vm() -> BoxedStrategy<Vm> {
    resource(VmId, vm_spec(), vm_status()).boxed()
}

fn placement() -> impl Strategy<Value = Placement> {
    let prefers = btree_map("[a-z]{1,4}=[a-z]{0,4}", 1u32..=100, 0..3);
    (of(name()), labels(), labels(), vec(rule(), 0..3), tolerated(), prefers, resources(), any::<[bool; 2]>())
        .prop_map(|(host, host_labels, apart_from, rules, tolerates, prefers, resources, flags)| {
            let [no_balancing, shut_down_for_maintenance] = flags;
            Placement {
                host,
                host_labels,
                apart_from,
                rules,
                tolerates,
                prefers,
                resources,
                no_balancing,
                shut_down_for_maintenance,
                project_only: no_balancing != shut_down_for_maintenance,
            }
        })
}

fn sim() -> impl Strategy<Value = SimSpec> {
    let phase = (1u64..=86_400, any::<u32>(), any::<u64>())
        .prop_map(|(for_s, cpu_percent, dirty_mib_s)| SimPhase { for_s, cpu_percent, dirty_mib_s });
    let fault = (words(), any::<u64>()).prop_map(|(verb, call)| SimFault { verb, call });
    let script = (vec(phase, 0..3), vec(any::<u64>(), 0..3), vec(fault, 0..3));
    (any::<(u64, u64, u32, u32, u64)>(), script).prop_map(
        |((boot_ms, dirty_mib_s, cpu_percent, fault_ppm, seed), (trace, boots_ms, faults))| SimSpec {
            boot_ms,
            dirty_mib_s,
            cpu_percent,
            fault_ppm,
            seed,
            trace,
            boots_ms,
            faults,
        },
    )
}
