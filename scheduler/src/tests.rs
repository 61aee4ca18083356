//! Tests of placement with small clusters: the expected decision is a single line.

mod architectures;
mod pinning;
mod refusals;

use dunlin_model::capabilities::{
    Accel, AccelProbe, DriverCapabilities, DriverName, DriverPower, HostCapabilities, HostPool,
};
use dunlin_model::cluster::{ClusterSpec, PlacementPolicy};
use dunlin_model::host::{Host, HostPhase, HostSpec, HostStatus, Reserved};
use dunlin_model::meta::Metadata;
use dunlin_model::vm::{
    AccelChoice, Built, Disk, DiskFormat, DiskSource, Rule, SavedState, Scope, Vm, VmPhase, VmSpec, VmStatus,
    Wants,
};
use dunlin_model::{Generation, HostId, Labels, PoolId, Revision, Timestamp, VmId};
use proptest::prelude::*;

use crate::admit::admit;
use crate::budget::Budgets;
use crate::evacuate::{Certainty, depart};
use crate::{HostIdx, Policy, Snapshot, place};

type Tweak = fn(&mut Host);

fn uid(number: u128) -> HostId {
    HostId(format!("{number:032x}").parse::<VmId>().unwrap().0)
}

/// Hosts h1, h2 and so on, with 4 CPUs and 1024 MiB, each changed by its function.
fn hosts(tweaks: &[Tweak]) -> Vec<Host> {
    let build = |(number, tweak): (u128, &Tweak)| {
        let probe = |accel, usable| AccelProbe { accel, usable, evidence: "probed".to_owned() };
        let driver = DriverCapabilities {
            name: DriverName::Qemu,
            accels: vec![probe(Accel::Kvm, false), probe(Accel::Tcg, true)],
            machines: ["q35", "pc"].map(str::to_owned).into(),
            cpu_models: ["qemu64"].map(str::to_owned).into(),
            powers: [DriverPower::Migrate].into(),
            ..DriverCapabilities::default()
        };
        let capabilities = HostCapabilities {
            cpus: 4,
            mem_mib: 1_024,
            drivers: vec![driver],
            ..HostCapabilities::default()
        };
        let metadata = Metadata {
            name: format!("h{number}").parse().unwrap(),
            uid: uid(number),
            labels: Labels::new(),
            generation: Generation(1),
            revision: Revision(1),
            created: Timestamp(0),
        };
        let status =
            HostStatus { phase: HostPhase::Up, capabilities: capabilities.into(), ..HostStatus::default() };
        let mut host = Host { metadata, spec: HostSpec::default(), status };
        tweak(&mut host);
        host
    };
    (1..).zip(tweaks).map(build).collect()
}

fn vm(number: u128, labels: &[(&str, &str)], spec: VmSpec) -> Vm {
    let metadata = Metadata {
        name: format!("v{number}").parse().unwrap(),
        uid: VmId(uid(1_000 + number).0),
        labels: labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        generation: Generation(1),
        revision: Revision(1),
        created: Timestamp(0),
    };
    Vm { metadata, spec: spec.into(), status: VmStatus::default() }
}

fn policy(placement: PlacementPolicy) -> Policy {
    (&ClusterSpec { placement, host_reserve_mib: 0, ..ClusterSpec::default() }).into()
}

struct Case {
    hosts: Vec<Host>,
    placement: PlacementPolicy,
    vm: Vm,
    from: Option<HostId>,
    /// VMs that are already placed.
    guests: Vec<(HostId, Vm)>,
}

impl Case {
    fn new(tweaks: &[Tweak], spec: impl FnOnce(&mut VmSpec)) -> Self {
        let mut vm = vm(1, &[], VmSpec::new(512));
        spec(&mut vm.spec);
        let placement = PlacementPolicy::Spread;
        Self { hosts: hosts(tweaks), placement, vm, from: None, guests: Vec::new() }
    }

    fn decide(&self) -> String {
        let guests = self.guests.iter().map(|(host, vm)| (*host, vm));
        let mut snapshot = Snapshot::new(policy(self.placement), self.hosts.iter(), guests);
        let request = match self.from {
            Some(from) => snapshot.migrate(&self.vm, from, None),
            None => snapshot.start(&self.vm),
        };
        let decision = place(&snapshot, &request);
        let told = |scored: &Option<crate::Scored>| {
            scored.as_ref().map_or("-".to_owned(), |scored| format!("{} {}", scored.name, scored.score))
        };
        let explain = decision.explain();
        format!(
            "{} | {} | {} | {explain}",
            told(&decision.winner),
            told(&decision.runner_up),
            decision.reason()
        )
    }
}

fn check(case: &Case, expected: &str) {
    assert_eq!(case.decide(), expected);
}

fn used(host: &mut Host, mem_mib: u64, cpus: u64) {
    host.status.reserved = Reserved { cpus, mem_mib, vms: 1, ..Reserved::default() };
}

const ANY: Tweak = |_| {};
const DOWN: Tweak = |host| host.status.phase = HostPhase::Down;
const CORDONED: Tweak = |host| host.spec.cordoned = true;
const HALF: Tweak = |host| used(host, 256, 4);
const FULL: Tweak = |host| used(host, 724, 4);
const FULLER: Tweak = |host| used(host, 924, 4);

/// With the policy `spread` the emptiest host is chosen, with `pack` the fullest that fits, and of equal hosts the first by name.
#[test]
fn the_best_host_wins() {
    check(&Case::new(&[HALF, ANY], |_| {}), "h2 12180 | h1 9680 | NoHosts | ");
    let mut pack = Case::new(&[HALF, ANY], |_| {});
    pack.placement = PlacementPolicy::Pack;
    check(&pack, "h1 21064 | h2 20564 | NoHosts | ");
    check(&Case::new(&[ANY, ANY, ANY], |_| {}), "h1 12180 | h2 12180 | NoHosts | ");
}

/// Hosts that are excluded for the same reason are reported together, the largest group first, with the required and the free amount.
#[test]
fn a_vm_that_fits_nowhere_hears_why_per_group() {
    check(
        &Case::new(&[FULL, CORDONED, FULLER, DOWN], |_| {}),
        "- | - | Memory | 2 hosts: not enough memory (need 512 MiB, most free 300 MiB); 1 host: not up; 1 host: cordoned",
    );
    check(
        &Case::new(&[ANY], |spec| spec.cpus = 5),
        "- | - | Cpus | 1 host: not enough vCPUs (need 5, most free 4)",
    );
    check(&Case::new(&[], |_| {}), "- | - | NoHosts | the cluster has no hosts");
}

/// A VM with CPU affinity is placed on a host that has all of these CPUs.
#[test]
fn hosts_have_the_cpus_of_an_affinity() {
    let mut case = Case::new(&[ANY, |host| host.status.capabilities.cpus = 16], |spec| {
        spec.cpu_affinity = "0-1,8".parse().unwrap();
    });
    let decided = case.decide();
    let why = "| CpuAffinity | 1 host: no CPU 8, which the VM's CPU affinity requires";
    assert!(decided.starts_with("h2 ") && decided.ends_with(why), "{decided}");
    case.vm.spec.cpu_affinity = "0-3".parse().unwrap();
    let decided = case.decide();
    assert!(decided.ends_with("| NoHosts | "), "both have these: {decided}");
}

/// The rack and zone of a host are those in its spec. Labels with these names do not change them.
#[test]
fn a_host_stands_where_its_spec_says() {
    let called: Tweak = |host| drop(host.metadata.labels.insert("zone".to_owned(), "a".to_owned()));
    let mut case = Case::new(&[called, ANY], |spec| {
        let with = [("app".to_owned(), "db".to_owned())].into();
        spec.placement.rules = vec![Rule { wants: Wants::Apart, with, over: Scope::Zone, weight: None }];
        spec.placement.host_labels = [("zone".to_owned(), "a".to_owned())].into();
    });
    check(&case, "h1 12180 | - | HostLabels | 1 host: no label zone=a");
    case.guests = vec![(uid(2), vm(2, &[("app", "db")], VmSpec::new(64)))];
    check(&case, "- | - | HostLabels | 1 host: no label zone=a; 1 host: a VM labelled app=db is there");
}

/// A VM whose disks are only on its host cannot start elsewhere if the host fails, and no room is reserved for that.
#[test]
fn disks_tie_a_vm_to_its_host() {
    let fleet = hosts(&[ANY, ANY]);
    let mut guest = vm(1, &[], VmSpec::new(512));
    guest.status.volumes_on = Some(uid(1));
    let other = vm(2, &[], VmSpec::new(512));
    let guests = [(uid(1), &guest), (uid(1), &other)];
    let snapshot = Snapshot::new(policy(PlacementPolicy::Spread), fleet.iter(), guests.into_iter());
    let admission = admit(&snapshot, 1);
    let names = |vms: &[VmId]| {
        vms.iter().map(|vm| snapshot.vm(snapshot.find_vm(*vm).unwrap()).name.to_string()).collect::<Vec<_>>()
    };
    let starts: Vec<VmId> = admission.plans[0].starts.iter().map(|(vm, _)| *vm).collect();
    let tied: Vec<VmId> = admission.tied.iter().map(|vm| vm.vm).collect();
    assert_eq!((names(&starts), names(&tied)), (vec!["v2".to_owned()], vec!["v1".to_owned()]));
}

/// A VM that has to be together with others starts beside one of them. The rule does not bind the others to it, and does not apply if a
/// user chooses the host.
#[test]
fn together_holds_at_the_start() {
    let with = |spec: &mut VmSpec| {
        let with = [("app".to_owned(), "db".to_owned())].into();
        spec.placement.rules = vec![Rule { wants: Wants::Together, with, over: Scope::Host, weight: None }];
    };
    let db = |number| vm(number, &[("app", "db")], VmSpec::new(64));
    let mut case = Case::new(&[ANY, ANY, ANY], with);
    case.guests = vec![(uid(2), db(2)), (uid(3), db(3))];
    check(&case, "h2 112180 | h3 112180 | AffinityElsewhere | 1 host: VMs labelled app=db are elsewhere");

    let mut web = vm(4, &[("app", "db")], VmSpec::new(64));
    with(&mut web.spec);
    case.vm = db(1);
    case.guests = vec![(uid(1), web.clone())];
    check(&case, "h1 114370 | h2 114370 | NoHosts | ");

    for vm in [&mut web, &mut case.vm] {
        vm.status.phase = VmPhase::Running;
    }
    let fleet = hosts(&[ANY, ANY]);
    let guests = [(uid(1), &web), (uid(1), &case.vm)];
    let mut snapshot = Snapshot::new(policy(PlacementPolicy::Spread), fleet.iter(), guests.into_iter());
    let mut told = |to: Option<&str>| {
        let request = snapshot.migrate(&web, uid(1), to.map(|to| to.parse().unwrap()).as_ref());
        place(&snapshot, &request).host()
    };
    assert_eq!((told(None), told(Some("h2"))), (None, Some(uid(2))));
    let plan = depart(&snapshot, &[HostIdx::of(0)], &Budgets::default());
    assert_eq!((plan.certainty, plan.waves.iter().map(|wave| wave.moves.len()).sum()), (Certainty::Fits, 2));
}

/// If a VM needs a part that no hypervisor on the host supports, the reason is a missing machine type.
#[test]
fn a_part_of_the_machine_is_asked_for() {
    let case = Case::new(&[ANY], |spec| spec.tpm = true);
    check(&case, "- | - | MachineType | 1 host: no machine type with a TPM (install the swtpm package)");
}

/// A disk on iSCSI needs a driver in the host's QEMU, and the reason names its package. Every QEMU supports NBD.
#[test]
fn disks_on_the_network_need_their_protocol() {
    let able: Tweak = |host| {
        host.status.capabilities.drivers[0].powers.insert(DriverPower::Iscsi);
    };
    let case = |url: &str| {
        let source = DiskSource::Url(url.parse().unwrap());
        Case::new(&[ANY, able], |spec| spec.disks = vec![Disk::new("vda".parse().unwrap(), source)])
    };
    let why = |storage: &str| format!("no storage {storage} (QEMU needs the package qemu-block-extra there)");
    let lun = case("iscsi://nas/iqn.2026-01.org.example:tank/1").decide();
    assert!(lun.starts_with("h2 ") && lun.ends_with(&format!("1 host: {}", why("on iSCSI"))), "{lun}");
    let image = case("rbd:vms/data").decide();
    assert_eq!(image, format!("- | - | StorageMissing | 2 hosts: {}", why("in Ceph")));
    assert!(case("nbd://nas/data").decide().starts_with("h1 "));
}

/// A VM that needs a machine is not placed on a libvirt daemon that runs containers.
#[test]
fn machines_are_not_put_among_containers() {
    let containers: Tweak = |host| {
        let probe = AccelProbe { accel: Accel::Container, usable: true, evidence: String::new() };
        let name = DriverName::Libvirt;
        let driver = DriverCapabilities { name, accels: vec![probe], ..DriverCapabilities::default() };
        host.status.capabilities =
            HostCapabilities { drivers: vec![driver], ..host.status.capabilities.clone().into_inner() }
                .into();
    };
    let told = |format, accel| {
        let root = Disk::new("root".parse().unwrap(), DiskSource::EmptyMib(16));
        let spec = |spec: &mut VmSpec| {
            (spec.driver, spec.accel, spec.disks) =
                (DriverName::Libvirt, accel, vec![Disk { format, ..root }]);
        };
        Case::new(&[containers], spec).decide()
    };
    let fits = told(DiskFormat::Raw, AccelChoice::Any);
    assert!(fits.starts_with("h1 "), "{fits}");
    for other in [told(DiskFormat::Qcow2, AccelChoice::Any), told(DiskFormat::Raw, AccelChoice::Tcg)] {
        assert!(other.starts_with("- | - | AccelUnusable"), "{other}");
    }
}

/// A guest that may have seen the features of its host's CPU migrates only to hosts with these features. One with an emulated or named CPU
/// can go anywhere.
#[test]
fn a_guest_keeps_the_cpu_it_has_seen() {
    let real = |features: &[&str]| {
        let features = features.iter().map(|name| (*name).to_owned()).collect();
        (AccelProbe { accel: Accel::Kvm, usable: true, evidence: String::new() }, features)
    };
    let told = |model: &str, accel: AccelChoice| {
        let mut fleet = hosts(&[ANY, ANY, ANY]);
        for (host, names) in
            fleet.iter_mut().zip([&["sse2", "avx2"][..], &["sse2"], &["sse2", "avx2", "amx"]])
        {
            let capabilities = &mut host.status.capabilities;
            (capabilities.drivers[0].accels[0], capabilities.cpu_features) = real(names);
        }
        let mut guest = vm(1, &[], VmSpec::new(512));
        (guest.spec.cpu_model, guest.spec.accel) = (model.to_owned(), accel);
        guest.status.phase = VmPhase::Running;
        let guests = std::iter::once((uid(1), &guest));
        let mut snapshot = Snapshot::new(policy(PlacementPolicy::Spread), fleet.iter(), guests);
        let request = snapshot.migrate(&guest, uid(1), None);
        place(&snapshot, &request).explain()
    };
    let source = "1 host: the VM is already running there";
    // The cluster has set this model for all VMs.
    let mut given = vm(1, &[], VmSpec::new(512));
    "qemu64".clone_into(&mut given.status.cpu_model);
    assert_eq!(given.told().cpu_model, "qemu64");
    assert_eq!(told("", AccelChoice::Any), format!("{source}; 1 host: no CPU feature avx2"));
    assert_eq!(told("", AccelChoice::Tcg), source);
    assert_eq!(told("qemu64", AccelChoice::Any), source);
}

#[test]
fn a_guest_under_kvm_stays_with_its_cpu_vendor() {
    let refusals = |accel| {
        let mut fleet = hosts(&[ANY, ANY, ANY]);
        for (host, vendor) in fleet.iter_mut().zip(["GenuineIntel", "AuthenticAMD", "GenuineIntel"]) {
            let capabilities = &mut host.status.capabilities;
            capabilities.drivers[0].accels[0].usable = true;
            vendor.clone_into(&mut capabilities.cpu_vendor);
        }
        let mut guest = vm(1, &[], VmSpec { cpu_model: "qemu64".to_owned(), accel, ..VmSpec::new(512) });
        guest.status.phase = VmPhase::Running;
        let mut snapshot =
            Snapshot::new(policy(PlacementPolicy::Spread), fleet.iter(), std::iter::once((uid(1), &guest)));
        let request = snapshot.migrate(&guest, uid(1), None);
        place(&snapshot, &request).explain()
    };
    let on_kvm = refusals(AccelChoice::Any);
    assert!(on_kvm.contains("1 host: no CPU feature vendor GenuineIntel"), "{on_kvm}");
    assert!(!refusals(AccelChoice::Tcg).contains("vendor"));
}

/// Flags of the kernel do not count. A guest can return from a newer host, because its own features do.
#[test]
fn a_destination_is_held_against_the_recorded_cpu() {
    let refusals = |model: &str, recorded: &str| {
        let mut fleet = hosts(&[ANY, ANY]);
        for (host, names) in fleet.iter_mut().zip(["sse2 avx2 ibpb", "sse2 avx2"]) {
            let driver = &mut host.status.capabilities.drivers[0];
            driver.accels[0].usable = true;
            driver.cpu_models.clear();
            driver.cpu_features = names.split(' ').map(str::to_owned).collect();
        }
        fleet[0].status.capabilities.cpu_features = ["invpcid_single".to_owned()].into();
        let mut guest = vm(1, &[], VmSpec { cpu_model: model.to_owned(), ..VmSpec::new(512) });
        guest.status.phase = VmPhase::Running;
        guest.status.built =
            Some(Built { cpu_features: recorded.to_owned(), ..Built::of(&guest.spec) }.into());
        let mut snapshot =
            Snapshot::new(policy(PlacementPolicy::Spread), fleet.iter(), std::iter::once((uid(1), &guest)));
        let request = snapshot.migrate(&guest, uid(1), None);
        place(&snapshot, &request).explain()
    };
    assert_eq!(refusals("", "avx2 sse2"), "1 host: the VM is already running there");
    for (model, recorded) in [("", "ibpb sse2"), ("", ""), ("x86-64-v3,+ibpb", "")] {
        let refusals = refusals(model, recorded);
        assert!(refusals.contains("no CPU feature qemu ibpb"), "{refusals}");
    }
}

/// A host whose own disk is full gets no VM that could go elsewhere, whatever storage the VM uses. Other problems of its agent do not
/// matter.
#[test]
fn a_full_host_takes_nobody() {
    let full: Tweak = |host| {
        host.status.capabilities.trouble = "the disk of /d is full: nothing new is started there".to_owned();
    };
    let damaged: Tweak = |host| host.status.capabilities.trouble = "a record is damaged".to_owned();
    let told = Case::new(&[full, ANY], |_| {}).decide();
    let why = "1 host: no storage of its own: its disk is full or read-only";
    assert!(told.starts_with("h2 ") && told.ends_with(why), "{told}");
    assert!(Case::new(&[damaged], |_| {}).decide().starts_with("h1 "));
    let mut tied = Case::new(&[full], |_| {});
    tied.vm.status.saved = Some(SavedState { host: uid(1), path: "/saved".into(), size_bytes: 1 });
    assert!(tied.decide().starts_with("h1 "), "its memory is there");
}

/// A VM that needs new disks waits while their pool is full, but one with existing disks starts. A host without the pool is excluded only
/// for that.
#[test]
fn a_full_pool_takes_no_new_disk() {
    fn share(host: &mut Host, problem: &str) {
        let seen = HostPool {
            promised_mib: 0,
            uid: PoolId(uid(9).0),
            prepared_by: Some(host.metadata.uid),
            total_mib: 64_000,
            free_mib: 0,
            problem: problem.to_owned(),
            discarded: Default::default(),
            lock: None,
            luns: Vec::new(),
            damage_met: None,
            backups_version: String::new(),
            leftovers: None,
            warnings: Vec::new(),
            has_barrier: false,
            is_server: false,
        };
        host.status.capabilities.pools.insert("share".parse().unwrap(), seen);
    }
    let tweaks: [Tweak; 2] = [|host| share(host, ""), |host| share(host, "no such directory")];
    let disk = Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(8));
    let pool = Some("share".parse().unwrap());
    let mut case = Case::new(&tweaks, |spec| spec.disks = vec![Disk { pool, ..disk }]);
    let told = case.decide();
    for why in
        ["not enough space in storage pool share (need 1 MiB, most free 0 MiB)", "no storage pool share"]
    {
        assert!(told.contains(&format!("1 host: {why}")), "{told}");
    }
    let mut back = case.vm.clone();
    back.status.restored_disks = ["vda".parse().unwrap()].into();
    case.vm.status.last_host = Some(uid(1));
    assert!(case.decide().starts_with("h1 "), "{}", case.decide());
    case.vm = back;
    assert!(case.decide().starts_with("h1 "), "it came back with its disks: {}", case.decide());
}

/// The baseline is the best model that all hosts with KVM support. The hosts that lack the next better one are named.
#[test]
fn a_baseline_is_what_every_host_can_do() {
    let check = |models: &[&[&str]], model: Option<&str>, better: Option<(&str, &[&str])>| {
        let mut fleet = hosts(&vec![ANY; models.len() + 1]);
        // The first host has no KVM, and does not count.
        for (host, models) in fleet[1..].iter_mut().zip(models) {
            let driver = &mut host.status.capabilities.drivers[0];
            driver.accels[0].usable = true;
            driver.cpu_models = models.iter().map(|model| (*model).to_owned()).collect();
            driver.cpu_features = driver.cpu_models.clone();
        }
        let found = crate::baseline(fleet.iter());
        assert_eq!(found.model.as_deref(), model);
        let told =
            found.better.map(|(model, hosts)| (model, hosts.iter().map(ToString::to_string).collect()));
        let expected =
            better.map(|(model, hosts)| (model, hosts.iter().map(|host| (*host).to_owned()).collect()));
        assert_eq!(told, expected as Option<(&str, Vec<String>)>);
    };
    check(&[], None, None);
    check(&[&["Nehalem", "Haswell-noTSX"], &["Nehalem"]], Some("Nehalem"), Some(("Westmere", &["h2", "h3"])));
    check(&[&["Westmere", "Nehalem"], &["Nehalem"]], Some("Nehalem"), Some(("Westmere", &["h3"])));
    let (rome, genoa) =
        (["x86-64-v3", "ibpb", "amd-ssbd"], ["x86-64-v3", "x86-64-v4", "ibpb", "amd-ssbd", "pcid"]);
    check(&[&rome, &genoa], Some("x86-64-v3,+ibpb,+amd-ssbd"), Some(("x86-64-v4", &["h2"])));
    let alike = ["x86-64-v3", "pdpe1gb", "pclmulqdq", "ibpb"];
    check(&[&alike, &alike[..3]], Some("x86-64-v3,+pclmulqdq,+pdpe1gb"), Some(("x86-64-v4", &["h2", "h3"])));
    let longest = format!("x86-64-v2-aes,+{}", dunlin_model::vm::cpu_features::MITIGATIONS.join(",+"));
    VmSpec { cpu_model: longest, ..VmSpec::new(64) }.validate().unwrap();
}

proptest! {
    /// However many VMs are placed in one round, no host promises more than it has, and no VM is refused while a host has room.
    #[test]
    fn a_round_never_oversells(sizes in proptest::collection::vec((16_u64..600, 1_u32..5), 1..60), pack: bool) {
        let fleet = hosts(&[ANY, HALF, FULL, ANY]);
        let placement = if pack { PlacementPolicy::Pack } else { PlacementPolicy::Spread };
        let vms: Vec<Vm> = (1..).zip(&sizes).map(|(number, (mem, cpus))| {
            let mut vm = vm(number, &[], VmSpec::new(*mem));
            vm.spec.cpus = *cpus;
            vm
        }).collect();
        let mut snapshot = Snapshot::new(policy(placement), fleet.iter(), std::iter::empty());
        for vm in &vms {
            let request = snapshot.start(vm);
            let need = snapshot.profile(request.profile).amounts;
            match place(&snapshot, &request).location() {
                Some(location) => snapshot.accept(&request, location),
                None => prop_assert!(!snapshot.hosts().any(|(host, _)| need.fits(&snapshot.room(host).free))),
            }
        }
        for (host, row) in snapshot.hosts() {
            prop_assert!(snapshot.room(host).used.fits(&row.total));
        }
    }
}
