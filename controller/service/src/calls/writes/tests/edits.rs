//! The specs that steps write. All projects draw from the same few names, so that they meet, and some name nothing.

use dunlin_model::vm::{Boot, Disk, DiskBus, DiskSource, FileRef, Nic, NicModel, NicNetwork, Power, VmSpec};
use dunlin_model::{Level, Name, Timestamp};
use serde_json::json;

use super::dice::Dice;
use super::site::{name, parse};

/// `red` is a project, a pool and a VM.
pub(super) const VMS: [&str; 3] = ["web", "db", "red"];
pub(super) const POOLS: [&str; 7] = ["p1", "p1", "p1", "p2", "red", "red", "p3"];
pub(super) const VOLUMES: [&str; 2] = ["data", "logs"];
pub(super) const NETWORKS: [&str; 4] = ["lan", "lan", "lan", "dmz"];
pub(super) const GROUPS: [&str; 3] = ["web", "web", "ssh"];
pub(super) const IMAGES: [&str; 3] = ["base", "iso", "own"];

pub(super) fn any(dice: &mut Dice, names: &[&str]) -> Name {
    name(dice.pick(names))
}

pub(super) fn new_spec(dice: &mut Dice, level: Level) -> VmSpec {
    let mut spec =
        VmSpec { power: dice.pick(&[Power::Running, Power::Running, Power::Stopped]), ..VmSpec::new(64) };
    spec.disks.push(Disk {
        pool: (!dice.one_in(4)).then(|| name("p1")),
        ..Disk::new(name("vda"), DiskSource::EmptyMib(8))
    });
    add_nic(dice, &mut spec);
    (0..dice.below(3)).for_each(|_| edit(dice, &mut spec, level));
    spec
}

type Edit = fn(&mut Dice, &mut VmSpec);

/// Makes one change.
pub(super) fn edit(dice: &mut Dice, spec: &mut VmSpec, level: Level) {
    let edits: [(usize, Edit); 9] = [
        (4, add_disk),
        (3, change_disk),
        (2, add_nic),
        (4, change_nic),
        (2, change_drive),
        (3, change_machine),
        (2, change_policy),
        (1, |dice, spec| {
            spec.devices = parse(if dice.one_in(3) { json!([]) } else { json!([{"class": "gpu"}]) });
        }),
        (usize::from(level >= Level::BOOT_REQUESTS), request_boot),
    ];
    dice.weighted(&edits)(dice, spec);
}

fn add_disk(dice: &mut Dice, spec: &mut VmSpec) {
    let free = ["vda", "vdb", "vdc", "vdd"]
        .map(name)
        .into_iter()
        .find(|free| spec.disks.iter().all(|disk| disk.name != *free));
    let pool = (!dice.one_in(4)).then(|| any(dice, &POOLS));
    let (source, pool) = match dice.below(3) {
        0 => (DiskSource::EmptyMib(4), pool),
        1 => (DiskSource::Image(any(dice, &IMAGES)), pool),
        _ => (DiskSource::Volume(any(dice, &VOLUMES)), None),
    };
    spec.disks.extend(free.map(|name| Disk { pool, ..Disk::new(name, source) }));
}

fn change_disk(dice: &mut Dice, spec: &mut VmSpec) {
    let at = dice.below(spec.disks.len());
    let Some(disk) = spec.disks.get_mut(at) else { return };
    match dice.below(4) {
        0 => *disk = disk.sized(Some(disk.asked_mib().unwrap_or(8) + 4)),
        1 => disk.bus = dice.pick(&[DiskBus::Virtio, DiskBus::Scsi, DiskBus::Sata]),
        _ => drop(spec.disks.remove(at)),
    }
}

fn add_nic(dice: &mut Dice, spec: &mut VmSpec) {
    let mut nic = Nic {
        mac: Some(crate::mint::mac()),
        network: NicNetwork::Network(any(dice, &NETWORKS)),
        ..Nic::default()
    };
    if dice.one_in(2) {
        change_port(dice, &mut nic);
    }
    spec.nics.truncate(2);
    spec.nics.push(nic);
}

fn change_nic(dice: &mut Dice, spec: &mut VmSpec) {
    let at = dice.below(spec.nics.len());
    let Some(nic) = spec.nics.get_mut(at) else { return };
    match dice.below(8) {
        0 | 1 => drop(spec.nics.remove(at)),
        2 => nic.model = dice.pick(&[NicModel::Virtio, NicModel::E1000]),
        3 => {
            nic.clear_addresses();
            nic.network = NicNetwork::Network(any(dice, &NETWORKS));
        }
        _ => change_port(dice, nic),
    }
}

fn change_port(dice: &mut Dice, nic: &mut Nic) {
    match dice.below(7) {
        0 | 1 => nic.groups = [any(dice, &GROUPS)].into(),
        2 => nic.ip = Some([10, 90, 0, dice.pick(&[2, 3, 200])].into()),
        3 => nic.publish = parse(json!([dice.pick(&["8080:80", "2222:22"])])),
        4 | 5 => nic.floating = parse(json!(dice.pick(&["auto", "auto", "auto", "192.0.2.51"]))),
        _ => *nic = Nic { mac: nic.mac, network: nic.network.clone(), ..Nic::default() },
    }
}

fn change_drive(dice: &mut Dice, spec: &mut VmSpec) {
    let medium = (!dice.one_in(4)).then(|| FileRef::Image(any(dice, &["iso", "iso", "own", "base"])));
    spec.cdroms = if dice.one_in(4) { Vec::new() } else { parse(json!([{"name": "cd0", "medium": medium}])) };
}

fn change_machine(dice: &mut Dice, spec: &mut VmSpec) {
    match dice.below(6) {
        0 => spec.mem_mib += 32,
        1 => spec.cpus = dice.pick(&[1, 2, 3]),
        2 => spec.rng ^= true,
        3 => spec.uefi = spec.uefi.is_none().then(|| parse(json!({}))),
        4 => {
            spec.boot = Boot::Kernel {
                kernel: FileRef::Image(any(dice, &["iso", "own"])),
                initrd: None,
                cmdline: String::new(),
            }
        }
        _ => spec.boot = Boot::Disk,
    }
}

fn change_policy(dice: &mut Dice, spec: &mut VmSpec) {
    match dice.below(6) {
        0 => spec.ha = parse(json!({})),
        1 => spec.ha = parse(json!({"after": [dice.pick(&VMS)]})),
        2 => spec.ha = parse(json!({"lease_pool": dice.pick(&POOLS)})),
        3 => spec.ha = None,
        4 => spec.placement.host = dice.one_in(2).then(|| any(dice, &["h1", "h3"])),
        _ => spec.title = dice.pick(&["one", "two"]).to_owned(),
    }
}

fn request_boot(dice: &mut Dice, spec: &mut VmSpec) {
    match dice.pick(&[0, 1, 2]) {
        0 => spec.boot_once = Some(name("cd0")),
        1 => spec.enrol_keys = true,
        _ => spec.uefi_reset = Some(Timestamp(spec.uefi_reset.unwrap_or_default().0 + 1)),
    }
}
