//! Tasks and their acts.

use dunlin_model::recovery::{FoundObject, Recovery};
use dunlin_model::selftest::{SelftestCheck, SelftestOutcome, SelftestReport, SelftestStep};
use dunlin_model::task::{Act, DiskMove, DrainProgress, Task, TaskPhase, TaskSpec, TaskStatus};
use dunlin_model::{BackupId, Kind, TaskId};
use proptest::collection::{btree_set, vec};
use proptest::option::of;
use proptest::prelude::*;
use proptest::sample::select;

use super::{name, resource, time, uuid, words};

pub(super) fn act() -> impl Strategy<Value = Act> {
    prop_oneof![
        any::<u64>().prop_map(|timeout_s| Act::Shutdown { timeout_s }),
        any::<u64>().prop_map(|timeout_s| Act::Reboot { timeout_s }),
        select(vec![
            Act::Reset,
            Act::Save,
            Act::Drain,
            Act::Reclaim,
            Act::AdoptPool,
            Act::MoveImages { pool: dunlin_model::local_pool::local_pool() },
            Act::ForgetPool { key_saved: true },
            Act::RemoveLeftovers { uids: [uuid::Uuid::max()].into() },
            Act::MaintenanceProgram,
            Act::Maintain(Default::default()),
            Act::Selftest(Default::default())
        ]),
        name().prop_map(|snapshot| Act::Revert { snapshot }),
        name().prop_map(|disk| Act::DiscardDisk { disk }),
        name().prop_map(|backup| Act::Backup { backup }),
        name().prop_map(|backup| Act::CopyBackup { backup }),
        any::<bool>().prop_map(|verify| Act::CheckBackups { verify }),
        (name(), of(name()), of(name()), any::<u64>()).prop_map(|(disk, pool, host, bandwidth_mib_s)| {
            Act::MoveDisk { disk, pool, host, bandwidth_mib_s }
        }),
        (name(), any::<u64>()).prop_map(|(to, bandwidth_mib_s)| Act::DrainPool { to, bandwidth_mib_s }),
        (btree_set(name(), 0..3), of(name()), any::<[bool; 2]>()).prop_map(|(vms, rename, flags)| {
            let [without_missing_disks, dry_run] = flags;
            Act::Recover { vms, rename, without_missing_disks, dry_run }
        }),
    ]
}

fn recovery() -> impl Strategy<Value = Recovery> {
    let kind = select(vec![Kind::Vm, Kind::Volume, Kind::Image, Kind::Template]);
    let found = (kind, words(), uuid(), any::<u64>(), vec(words(), 0..2), words()).prop_map(
        |(kind, name, uid, size_mib, lacks, problem)| FoundObject {
            project: None,
            kind,
            name,
            uid,
            size_mib,
            lacks,
            problem,
        },
    );
    (of(uuid()), vec(found, 0..3), any::<u64>(), any::<u64>())
        .prop_map(|(up_to, found, back, refused)| Recovery { up_to, found, back, refused })
}

fn selftest() -> SelftestReport {
    let step = SelftestStep {
        check: SelftestCheck::Pool,
        host: None,
        driver: Some(dunlin_model::capabilities::DriverName::Lxc),
        subject: Some(dunlin_model::local_pool::local_pool()),
        outcome: SelftestOutcome::Failed,
        took_ms: 7,
        message: "read-only".to_owned(),
        remedy: "mount it".to_owned(),
    };
    SelftestReport { planned: 2, steps: vec![step] }
}

pub(crate) fn task() -> BoxedStrategy<Task> {
    let spec = (act(), select(Kind::ALL.to_vec()), uuid(), name())
        .prop_map(|(act, kind, uid, name)| TaskSpec { act, kind, uid, name });
    let phases = vec![
        TaskPhase::Queued,
        TaskPhase::Running,
        TaskPhase::Succeeded,
        TaskPhase::Failed,
        TaskPhase::Cancelled,
    ];
    let counts = (any::<[u64; 3]>(), any::<[u32; 2]>(), of(any::<u64>()), any::<bool>());
    let drain = counts.prop_map(|([moved, left, stuck], [wave, waves], eta_s, was_cordoned)| DrainProgress {
        was_cordoned,
        moved,
        left,
        stuck,
        wave,
        waves,
        eta_s,
    });
    let disk_move = (of(name()), any::<[bool; 2]>());
    let disk_move =
        disk_move.prop_map(|(from, [handed_over, linked])| DiskMove { from, handed_over, linked });
    let times = (of(time()), of(time()), of(uuid()), of(disk_move), of(recovery()));
    let status = (select(phases), 0u32..=100, any::<bool>(), words(), of(drain), times).prop_map(
        |(phase, progress_percent, cancel, message, drain, times)| {
            let (started, ended, checked, disk_move, recovery) = times;
            TaskStatus {
                phase,
                progress_percent,
                cancel,
                cold: !cancel,
                actor: None,
                maintenance: None,
                site: None,
                selftest: cancel.then(|| selftest().into()),
                code: cancel.then_some(dunlin_model::ErrorCode::NoCapacity),
                message,
                drain,
                checked: checked.map(BackupId),
                disk_move,
                recovery: recovery.map(Into::into),
                started,
                ended,
            }
        },
    );
    resource(TaskId, spec, status).boxed()
}
