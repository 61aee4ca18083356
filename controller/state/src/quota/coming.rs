//! What running tasks will use beyond what is counted. It is reserved when they begin, because they cannot be refused any more.

use dunlin_model::local_pool::local_pool;
use dunlin_model::project::Used;
use dunlin_model::snapshot::Snapshot;
use dunlin_model::task::{Act, Task, TaskSpec};
use dunlin_model::vm::Vm;
use dunlin_model::{Kind, Name, VmId, VolumeId};

use crate::State;
use crate::disks::kept;
use crate::usage::{held_mib, taken, taken_by};

/// What running tasks will use in this project, or in all.
pub(super) fn coming(state: &State, project: Option<&Name>) -> Used {
    let is_ours = |of: &Name| project.is_none_or(|project| project == of);
    let all = state.active_tasks().filter_map(|task| match &task.spec.act {
        Act::Revert { snapshot } => {
            let vm = state.vm(VmId(task.spec.uid)).filter(|vm| is_ours(&vm.spec.project))?;
            reverting(state, vm, state.snapshot_named(snapshot)?)
        }
        Act::MoveDisk { .. } => moving(state, task).filter(|(of, _)| is_ours(of)).map(|(_, taken)| taken),
        _ => None,
    });
    all.fold(Used::default(), |sum, more| sum.plus(&more))
}

/// What a VM will use in addition when it is reverted to this snapshot.
fn reverting(state: &State, vm: &Vm, snapshot: &Snapshot) -> Option<Used> {
    let then = vm.spec.reverted_to(snapshot.status.vm_spec.as_ref()?);
    Some(taken(state, &then, &kept::status_after(state, vm, &then)).minus(&taken_by(state, vm)))
}

/// What a moving disk uses in the place where it is not counted: it has a file in both until the task has ended.
fn moving<'a>(state: &'a State, task: &Task) -> Option<(&'a Name, Used)> {
    let Act::MoveDisk { pool: to, .. } = &task.spec.act else { return None };
    let other = match &task.status.disk_move {
        Some(moving) if moving.handed_over => &moving.from,
        _ => to,
    };
    moved(state, &task.spec, other.as_ref())
}

/// What the disk of a move uses in this pool when it is there, and its project. No pool: the storage of a host.
pub(super) fn moved<'a>(state: &'a State, spec: &TaskSpec, pool: Option<&Name>) -> Option<(&'a Name, Used)> {
    let Act::MoveDisk { disk, .. } = &spec.act else { return None };
    let (project, size_mib) = if spec.kind == Kind::Volume {
        let volume = &state.volume(VolumeId(spec.uid))?.spec;
        (&volume.project, volume.size_mib)
    } else {
        let vm = state.vm(VmId(spec.uid))?;
        let disk = vm.spec.disks.iter().find(|other| other.name == *disk)?;
        (&vm.spec.project, held_mib(state, &vm.status, disk))
    };
    let pool = pool.cloned().unwrap_or_else(local_pool);
    Some((project, Used { pools_mib: [(pool, size_mib)].into(), ..Used::default() }))
}
