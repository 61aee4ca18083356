//! Whether somebody waits for what a host is told next: a guest that is stopped by its migration or soon will be, a VM that
//! is to start, or whoever moves a disk. Everything else may wait a moment, so that several changes are sent together.

use dunlin_model::HostId;
use dunlin_model::desired::DesiredSet;
use dunlin_model::migration::MigrationPhase;
use dunlin_model::task::Act;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_state::State;

/// Does somebody wait for what this host is told next? `told` is the desired set that it has.
#[must_use]
pub fn is_awaited(state: &State, host: HostId, told: Option<&DesiredSet>) -> bool {
    let mut migrations = state.host_migrations(host);
    migrations.any(|migration| migration.status.phase != MigrationPhase::Planned)
        || state.host_tasks(host).any(|task| matches!(task.spec.act, Act::MoveDisk { .. }))
        || state.host_vms(host).any(|vm| is_to_start(vm, told))
}

/// Has the host not been told of this start yet?
fn is_to_start(vm: &Vm, told: Option<&DesiredSet>) -> bool {
    // Assignments are sorted by uid, and a host may have thousands.
    let find = |told: &DesiredSet| {
        let at = told.assignments.binary_search_by_key(&vm.metadata.uid, |one| one.vm).ok()?;
        told.assignments.get(at).map(|one| one.incarnation)
    };
    vm.status.phase == VmPhase::Starting && told.and_then(find) != Some(vm.status.incarnation)
}

#[cfg(test)]
mod tests {
    use dunlin_model::migration::{MigrationCause, MigrationLimits, MigrationSpec};
    use dunlin_model::task::TaskSpec;
    use dunlin_model::vm::{Power, VmSpec};
    use dunlin_model::{Kind, Labels, MigrationId, TaskId, Timestamp};
    use dunlin_state::{Command, MigrationEvent, Write};
    use uuid::Uuid;

    use super::*;
    use crate::balance_tests::{Fleet, host, vm};
    use crate::desired_set;
    use crate::disk_move_tests::fleet;

    /// Does somebody wait for what the first two hosts are told? They were told nothing yet.
    fn awaited(fleet: &Fleet) -> [bool; 2] {
        [0, 1].map(|number| is_awaited(&fleet.state, host(number), None))
    }

    /// A start is sent at once, and once. While a migration or the move of a disk lasts, everything is sent at once.
    #[test]
    fn who_waits_is_told_at_once() {
        let mut fleet = fleet();
        assert_eq!(awaited(&fleet), [false, false]);
        let (uid, labels) = (vm(20), Labels::new());
        let spec = VmSpec { power: Power::Running, ..VmSpec::new(64) };
        let name = "v20".parse().unwrap();
        fleet.write(Write::CreateVm { uid, own_uid: false, name, labels, spec });
        assert_eq!(awaited(&fleet), [false, false], "it has no host yet");
        let starts = fleet.state.vm(uid).unwrap();
        let (generation, incarnation) = (starts.metadata.generation, starts.status.incarnation);
        fleet.ok(&Command::BindVm { vm: uid, generation, incarnation, host: host(1), why: None });
        assert_eq!(awaited(&fleet), [false, true]);
        let told = desired_set(&fleet.state, &fleet.observed, host(1), Timestamp(fleet.now));
        assert!(told.is_some() && !is_awaited(&fleet.state, host(1), told.as_ref()), "{told:?}");

        let (migration, limits) = (MigrationId(Uuid::from_u128(5)), MigrationLimits::default());
        let (cause, vm_name) = (MigrationCause::User, "v0".parse().unwrap());
        let spec = MigrationSpec { vm: vm(0), vm_name, to: None, cause, limits, grounds: None };
        fleet.write(Write::CreateMigration { uid: migration, name: "m".parse().unwrap(), spec });
        assert_eq!(awaited(&fleet), [false, true]);
        let moved = fleet.state.vm(vm(0)).unwrap();
        let event = MigrationEvent::Reserve {
            host: host(2),
            vm_generation: moved.metadata.generation,
            vm_incarnation: moved.status.incarnation,
            why: None,
            disk_bytes: Default::default(),
        };
        fleet.ok(&Command::Migrate { migration, event });
        assert!(awaited(&fleet)[0] && is_awaited(&fleet.state, host(2), None));
    }

    #[test]
    fn whoever_moves_a_disk_is_told_at_once() {
        let mut fleet = fleet();
        let (disk, pool) = ("vda".parse().unwrap(), Some("new".parse().unwrap()));
        let act = Act::MoveDisk { disk, pool, host: None, bandwidth_mib_s: 0 };
        let spec = TaskSpec { act, kind: Kind::Vm, uid: vm(10).0, name: "v10".parse().unwrap() };
        let (uid, name) = (TaskId(Uuid::from_u128(91)), "away".parse().unwrap());
        fleet.write(Write::CreateTask { uid, name, spec });
        assert_eq!(awaited(&fleet), [true, false]);
    }
}
