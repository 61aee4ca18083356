//! Hosts and their capabilities.

use std::collections::BTreeMap;

use dunlin_model::capabilities::{
    Accel, AccelProbe, DriverCapabilities, DriverName, DriverPower, HostCapabilities, HostPool, HostProblem,
    Lun,
};
use dunlin_model::host::{GuestAddress, Host, HostPhase, HostSpec, HostStatus, Reserved, Stranger};
use dunlin_model::numa::{Core, HostTopology, HugePages, NumaNode, PageSize};
use dunlin_model::{HostId, Name, PoolId, VmId, VolumeId};
use proptest::collection::{btree_map, btree_set, vec};
use proptest::option::of;
use proptest::prelude::*;
use proptest::sample::select;

use super::vm::{resources, tolerated};
use super::{labels, name, resource, time, uuid, words};

fn drivers() -> Vec<DriverName> {
    vec![DriverName::Qemu, DriverName::Test, DriverName::Libvirt, DriverName::Lxc, DriverName::Uml]
}

fn driver() -> impl Strategy<Value = DriverCapabilities> {
    let probe = (
        select(vec![
            Accel::Kvm,
            Accel::Tcg,
            Accel::Simulated,
            Accel::Container,
            Accel::Uml,
            Accel::Hypervisor,
        ]),
        any::<bool>(),
        words(),
    )
        .prop_map(|(accel, usable, evidence)| AccelProbe { accel, usable, evidence });
    let powers = vec![
        DriverPower::Pause,
        DriverPower::Shutdown,
        DriverPower::Reset,
        DriverPower::Save,
        DriverPower::Migrate,
        DriverPower::MigrateStorage,
        DriverPower::Console,
        DriverPower::Vnc,
        DriverPower::Snapshot,
        DriverPower::HotPlug,
        DriverPower::MigrateTls,
        DriverPower::GuestAgent,
        DriverPower::Uefi,
        DriverPower::Tpm,
        DriverPower::PostCopy,
        DriverPower::Iscsi,
        DriverPower::Rbd,
        DriverPower::SecureBoot,
        DriverPower::VmwareDevices,
        DriverPower::Screenshot,
    ];
    let texts = || btree_set("[a-z0-9]{1,6}", 0..4);
    let (name, reasons) = (select(drivers()), (words(), words()));
    (name, words(), vec(probe, 0..3), texts(), texts(), btree_set(select(powers), 0..8), reasons).prop_map(
        |(name, version, accels, machines, cpu_models, powers, (away, unconfined))| DriverCapabilities {
            name,
            version,
            accels,
            machines,
            cpu_models,
            powers,
            away,
            unconfined,
            cpu_features: Default::default(),
            fallbacks: Vec::new(),
            cpu_tune_problem: String::new(),
            gaps: std::collections::BTreeSet::new(),
            emulators: Vec::new(),
        },
    )
}

fn pools() -> impl Strategy<Value = BTreeMap<Name, HostPool>> {
    let discarded = btree_set(uuid(), 0..2);
    let lun = (any::<u16>(), any::<u64>(), of(Just(4_096)))
        .prop_map(|(number, size_mib, sector_bytes)| Lun { number, size_mib, volume: None, sector_bytes });
    let seen = (uuid(), of(uuid()), any::<[u64; 3]>(), words(), discarded, vec(lun, 0..2)).prop_map(
        |(uid, prepared_by, [total_mib, free_mib, promised_mib], problem, discarded, luns)| HostPool {
            prepared_by: prepared_by.map(HostId),
            total_mib,
            free_mib,
            promised_mib,
            problem,
            discarded,
            luns,
            ..HostPool::new(PoolId(uid))
        },
    );
    btree_map(name(), seen, 0..3)
}

fn capabilities() -> impl Strategy<Value = HostCapabilities> {
    let texts = (words(), words(), words(), words(), words(), words());
    let sizes = any::<(u32, u64, u64)>();
    let images = btree_set("[0-9a-f]{64}", 0..3);
    let kinds = vec![
        HostProblem::DiskFull,
        HostProblem::DiskReadOnly,
        HostProblem::DiskUnreachable,
        HostProblem::JournalUnwritable,
        HostProblem::JournalDamaged,
    ];
    let texts = (texts, btree_set(select(kinds), 0..3));
    let files = (images, btree_map("[a-z0-9.-]{1,12}", any::<u64>(), 0..3), pools());
    (texts, btree_set("[a-z0-9]{1,6}", 0..4), sizes, labels(), files, vec(driver(), 0..3)).prop_map(
        |(texts, cpu_features, (cpus, mem_mib, disk_free_mib), networks, files, drivers)| {
            let (images, set_aside, pools) = files;
            let ((hostname, arch, kernel, cpu_model, address, trouble), problems) = texts;
            HostCapabilities {
                topology: HostTopology {
                    nodes: vec![NumaNode {
                        id: 1,
                        cores: vec![Core { cpus: vec![0, cpus] }],
                        mem_mib,
                        huge_pages: PageSize::ALL.map(|size| HugePages { size, count: cpus }).into(),
                    }],
                },
                hostname,
                machine_uuid: None,
                arch,
                kernel,
                cpu_model,
                cpu_features,
                cpus,
                mem_mib,
                disk_free_mib,
                address,
                networks,
                maintenance_program: String::new(),
                devices: Vec::new(),
                passthrough_problem: String::new(),
                libguestfs: false,
                sites: Default::default(),
                transferred_volumes: Default::default(),
                cpu_vendor: "GenuineIntel".to_owned(),
                distribution: "debian 13".to_owned(),
                outdated_guests: [uuid::Uuid::max()].into(),
                managed_networks: Default::default(),
                other_addresses: Default::default(),
                closed_ports_problem: String::new(),
                networking: Default::default(),
                images,
                drivers,
                trouble,
                problems,
                set_aside,
                pools,
            }
        },
    )
}

pub(crate) fn host() -> BoxedStrategy<Host> {
    let spec = (any::<bool>(), of(name()), of(name()), tolerated(), resources()).prop_map(
        |(cordoned, rack, zone, taints, resources)| HostSpec {
            cordoned,
            rack,
            zone,
            taints,
            resources,
            bmc: None,
        },
    );
    let reserved = any::<(u64, u64, u64)>().prop_map(|(cpus, mem_mib, vms)| Reserved {
        cpus,
        mem_mib,
        vms,
        dedicated_cpus: cpus / 2,
        huge_mib: mem_mib / 2,
    });
    let phase = select(vec![HostPhase::Joining, HostPhase::Up, HostPhase::Down]);
    let stranger = (uuid(), name(), btree_set(uuid(), 0..3), any::<bool>()).prop_map(
        |(vm, name, volumes, undescribed)| Stranger {
            vm: VmId(vm),
            project: Some(name.clone()),
            addresses: vec![GuestAddress { network: name.clone(), ip: [10, 0, 0, 2].into() }],
            lacks: vec![name.to_string()],
            name,
            volumes: volumes.into_iter().map(VolumeId).collect(),
            undescribed,
        },
    );
    let session = (any::<u64>(), any::<bool>(), vec(stranger, 0..3));
    let status = (phase, capabilities(), reserved, words(), session, time(), words()).prop_map(
        |(phase, capabilities, reserved, agent_version, session, since, message)| {
            let (session, unheard, strangers) = session;
            HostStatus {
                phase,
                capabilities: capabilities.into(),
                reserved,
                agent_version,
                session,
                since,
                message,
                unheard,
                strangers,
                ..HostStatus::default()
            }
        },
    );
    resource(HostId, spec, status).boxed()
}
