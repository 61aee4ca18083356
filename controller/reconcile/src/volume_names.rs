//! Names of volumes in what a host is told, and in what it reports. Hosts know volumes by their uids.

use std::collections::BTreeMap;

use dunlin_model::desired::{ActOrder, Assignment, VolumeOrder};
use dunlin_model::observed::ObservedVm;
use dunlin_model::vm::{Built, Disk};
use dunlin_model::{Name, Shared};
use dunlin_state::State;
use dunlin_state::names::volume_names::{for_host, for_people, host_name};

fn has_volumes(disks: &[Disk]) -> bool {
    disks.iter().any(|disk| disk.volume().is_some())
}

/// Replaces the names of volumes by their uids in everything that a host is told. `volumes` has the volumes that it is told
/// of, by their names in the cluster.
pub(super) fn use_host_names(
    state: &State,
    (assignments, acts): (&mut [Assignment], &mut [ActOrder]),
    volumes: BTreeMap<Name, VolumeOrder>,
) -> BTreeMap<Name, VolumeOrder> {
    for one in assignments {
        // A spec without volumes stays shared.
        if has_volumes(&one.spec.disks) {
            for_host(state, &mut one.spec.disks);
        }
        if let Some(built) = one.built.as_mut().filter(|built| has_volumes(&built.disks)) {
            for_host(state, &mut built.disks);
        }
        if let Some(earlier) = one.earlier_boot_disk.as_mut().filter(|earlier| !earlier.is_own)
            && let Some(uid) = host_name(state, &earlier.name)
        {
            earlier.name = uid;
        }
    }
    for act in acts {
        if let Some(snapshot) = &mut act.snapshot {
            for_host(state, &mut snapshot.disks);
        }
        if let Some(moving) = &mut act.disk_move {
            for_host(state, std::slice::from_mut(&mut moving.disk));
        }
    }
    let by_uid = |order: VolumeOrder| Some((order.uid.to_string().parse::<Name>().ok()?, order));
    volumes.into_values().filter_map(by_uid).collect()
}

/// How the process of a VM is built, as its host reports it, with the names of volumes in the cluster.
pub(super) fn built(state: &State, seen: &ObservedVm) -> Option<Shared<Built>> {
    let mut built = seen.built.clone()?;
    if has_volumes(&built.disks) {
        for_people(state, &mut built.disks);
    }
    Some(built)
}

#[cfg(test)]
mod tests {
    use dunlin_model::vm::{DiskSource, VmSpec};
    use dunlin_model::{Object, Timestamp, VolumeId};
    use dunlin_state::Write;
    use dunlin_state::command::ObjectWrite;
    use uuid::Uuid;

    use super::*;
    use crate::balance_tests::{Fleet, host, runs, vm};
    use crate::desired_set;
    use crate::disk_move_tests::{VOLUME, fleet, name};

    /// When a volume is renamed, the host of its VM is told the same disks as before, and what it reports is the renamed volume.
    #[test]
    fn a_host_hears_of_no_other_disk() {
        let mut fleet = fleet();
        let disk = Disk::new(name("vda"), DiskSource::Volume(name("data")));
        fleet.begin(11, 0, VmSpec { disks: vec![disk], ..VmSpec::new(256) });
        let told = |fleet: &Fleet| {
            let set = desired_set(&fleet.state, &fleet.observed, host(0), Timestamp(fleet.now)).unwrap();
            let one = set.assignments.into_iter().find(|one| one.vm == vm(11)).unwrap();
            (one.spec, set.volumes)
        };
        let (before, volumes) = told(&fleet);
        let uid = name(&VOLUME.to_string());
        assert_eq!(before.disks[0].volume(), Some(&uid));
        assert_eq!(volumes[&uid].name, Some(name("data")));

        let mut volume = fleet.state.volume(VolumeId(VOLUME)).unwrap().clone();
        volume.metadata.name = name("archive");
        let object = Box::new(Object::from(volume));
        fleet.write(Write::Object(ObjectWrite::Update { uid: VOLUME, object }));
        let (after, volumes) = told(&fleet);
        assert_eq!(after, before);
        assert_eq!(volumes[&uid].name, Some(name("archive")));

        let seen = ObservedVm { built: Some(Built::of(&after).into()), ..runs(11, 1) };
        let built = built(&fleet.state, &seen).unwrap();
        assert_eq!(built.disks, fleet.state.vm(vm(11)).unwrap().spec.disks);
    }

    /// A host is told the name of a volume in its pool. That is written beside the file, so that the volume is recognised
    /// after the loss of the cluster.
    #[test]
    fn a_host_hears_the_name_in_the_pool() {
        let mut fleet = fleet();
        let (mut volume, uid) = (fleet.state.volume(VolumeId(VOLUME)).unwrap().clone(), Uuid::from_u128(71));
        volume.metadata.uid = VolumeId(Uuid::nil());
        volume.spec.pool = name("new");
        let object = Box::new(Object::from(volume));
        fleet.write(Write::Object(ObjectWrite::Create { uid, object }));
        let disk = Disk::new(name("vda"), DiskSource::Volume(name("new.data")));
        fleet.begin(11, 0, VmSpec { disks: vec![disk], ..VmSpec::new(256) });
        let set = desired_set(&fleet.state, &fleet.observed, host(0), Timestamp(fleet.now)).unwrap();
        assert_eq!(set.volumes[&name(&uid.to_string())].name, Some(name("data")));
    }
}
