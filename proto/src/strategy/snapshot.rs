//! Snapshots, and the orders for them.

use dunlin_model::capabilities::DriverName;
use dunlin_model::desired::{BackupPlace, SnapshotOrder};
use dunlin_model::snapshot::{Snapshot, SnapshotPhase, SnapshotSize, SnapshotSpec, SnapshotStatus};
use dunlin_model::vm::MachineType;
use dunlin_model::{BackupId, HostId, SnapshotId, TaskId, VmId};
use proptest::collection::vec;
use proptest::option::of;
use proptest::prelude::*;
use proptest::sample::select;

use super::devices::disk;
use super::vm::vm_spec;
use super::{name, resource, time, uuid, words};

pub(crate) fn snapshot() -> BoxedStrategy<Snapshot> {
    let spec = (uuid(), name(), any::<[bool; 3]>(), words()).prop_map(
        |(vm, vm_name, [memory, quiesce, copy_before_write], description)| SnapshotSpec {
            vm: VmId(vm),
            vm_name,
            memory,
            quiesce: quiesce && !memory,
            copy_before_write: copy_before_write && !memory,
            description,
        },
    );
    let phases =
        vec![SnapshotPhase::Creating, SnapshotPhase::Ready, SnapshotPhase::Failed, SnapshotPhase::Deleting];
    let size =
        any::<[u64; 2]>().prop_map(|[disk_bytes, memory_bytes]| SnapshotSize { disk_bytes, memory_bytes });
    let place = (of(uuid()), of(name()), of(vm_spec()), of(uuid()), of(name()));
    let names = (of(name()), of(name()));
    let status = (select(phases), names, of(time()), size, place, words()).prop_map(
        |(phase, (name_in_vm, parent), taken, size, (host, host_name, vm_spec, task, backup), message)| {
            SnapshotStatus {
                phase,
                name_in_vm,
                parent,
                taken,
                size,
                host: host.map(HostId),
                host_name,
                vm_spec: vm_spec.map(Into::into),
                task: task.map(TaskId),
                backup,
                message,
                memory_disk: None,
                boot_entries: Default::default(),
            }
        },
    );
    resource(SnapshotId, spec, status).boxed()
}

pub(super) fn order() -> impl Strategy<Value = SnapshotOrder> {
    let backup = of((uuid(), name()).prop_map(|(uid, pool)| BackupPlace { uid: BackupId(uid), pool }));
    (uuid(), any::<[bool; 4]>(), vec(disk(MachineType::Q35), 0..3), backup).prop_map(
        |(uid, [memory, quiesce, quiesce_optional, copy_before_write], disks, backup)| SnapshotOrder {
            uid: SnapshotId(uid),
            driver: DriverName::Qemu,
            memory,
            quiesce,
            quiesce_optional,
            copy_before_write,
            disks,
            backup,
            memory_pool: None,
            boot_files: Vec::new(),
        },
    )
}
