//! Limits on what a project may use, and on how much of a storage pool may be promised.

mod coming;
pub(crate) mod copies;
pub(crate) mod pools;

use dunlin_model::image::ImageSpec;
use dunlin_model::project::{Project, ProjectSpec, Used, is_default};
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::{Vm, VmSpec, VmStatus};
use dunlin_model::volume::{Volume, VolumeSpec};
use dunlin_model::{ErrorCode, Level, Name};

use crate::disks::{kept, sizes};
use crate::usage::{
    same_size, taken, taken_by, taken_by_floating_address, taken_by_image, taken_by_network, taken_by_volume,
};
use crate::{Rejected, State};
use coming::coming;

/// Refuses a VM that would take its project or a storage pool over a limit. `before` is the VM as it is now. What is
/// already over its limit may stay there, but not grow.
pub(crate) fn admit(state: &State, before: Option<&Vm>, spec: &VmSpec) -> Result<(), Rejected> {
    if before.is_some_and(|before| same_size(&before.spec, spec)) {
        return Ok(());
    }
    let had = before.map(|before| taken_by(state, before)).unwrap_or_default();
    let was = before.map(|before| &before.spec.project);
    let status = match before {
        Some(before) => kept::status_after(state, before, spec),
        None => VmStatus { disk_sizes_mib: sizes::of_new(state, spec), ..VmStatus::default() },
    };
    judge(state, (was, &had), &spec.project, &taken(state, spec, &status))
}

/// The same for a stored VM whose disks turn out to be larger.
pub(crate) fn admit_larger(state: &State, vm: &Vm) -> Result<(), Rejected> {
    let had = state.vm(vm.metadata.uid).map(|stored| taken_by(state, stored)).unwrap_or_default();
    judge(state, (Some(&vm.spec.project), &had), &vm.spec.project, &taken_by(state, vm))
}

/// The same for a volume.
pub(crate) fn admit_volume(
    state: &State,
    before: Option<&Volume>,
    spec: &VolumeSpec,
) -> Result<(), Rejected> {
    let had = before.map(|before| taken_by_volume(&before.spec)).unwrap_or_default();
    let was = before.map(|before| &before.spec.project);
    judge(state, (was, &had), &spec.project, &taken_by_volume(spec))
}

/// The same for a new image. Public ones count for no project.
pub(crate) fn admit_image(state: &State, spec: &ImageSpec) -> Result<(), Rejected> {
    let Some(project) = &spec.project else { return Ok(()) };
    judge(state, (None, &Used::default()), project, &taken_by_image(spec))
}

/// The same for a new network of a project.
pub(crate) fn admit_network(state: &State, project: &Name) -> Result<(), Rejected> {
    judge(state, (None, &Used::default()), project, &taken_by_network())
}

/// The same for a floating address that a project reserves.
pub(crate) fn admit_floating_address(state: &State, project: &Name) -> Result<(), Rejected> {
    judge(state, (None, &Used::default()), project, &taken_by_floating_address())
}

/// The same for a disk or volume that moves to another storage pool.
pub(crate) fn admit_move(state: &State, spec: &TaskSpec) -> Result<(), Rejected> {
    let Act::MoveDisk { pool: to, .. } = &spec.act else { return Ok(()) };
    match coming::moved(state, spec, to.as_ref()) {
        Some((project, wants)) => judge(state, (None, &Used::default()), project, &wants),
        None => Ok(()),
    }
}

/// Checks what an object would use against the limits. `was` and `had` are its project now, and what it uses now.
fn judge(
    state: &State,
    (was, had): (Option<&Name>, &Used),
    project: &Name,
    wants: &Used,
) -> Result<(), Rejected> {
    let now = state.used(project).plus(&coming(state, Some(project)));
    let others = if was == Some(project) { now.clone().minus(had) } else { now.clone() };
    refuse_beyond(state, project, &now, &others.plus(wants))?;
    pools::refuse_beyond(state, had, wants)
}

fn refuse_beyond(state: &State, project: &Name, now: &Used, after: &Used) -> Result<(), Rejected> {
    if is_default(project) && state.project_named(project).is_none() {
        // The log is from a release without projects.
        return Ok(());
    }
    let Project { metadata, spec: ProjectSpec { quota, .. }, .. } = state.find::<Project>(project)?;
    let refuse = |what: &str, now: u64, after: u64, most: Option<u64>| match most {
        Some(most) if after > most && after > now => {
            let name = &metadata.name;
            let message = format!("project {name} may have {most} {what}, has {now}, and would have {after}");
            Err(Rejected::new(ErrorCode::QuotaExceeded, message)
                .about(dunlin_model::Kind::Project, name.as_str()))
        }
        _ => Ok(()),
    };
    refuse("vms", now.vms, after.vms, quota.vms)?;
    refuse("networks", now.networks, after.networks, quota.networks)?;
    refuse("floating addresses", now.floating_addresses, after.floating_addresses, quota.floating_addresses)?;
    refuse("vcpus", now.vcpus, after.vcpus, quota.vcpus)?;
    // Events may quote a refusal, so older feature levels keep their wording.
    let (memory, storage) = if state.level() >= Level::MEMBER_LIMITS {
        ("MiB of memory", "MiB of storage")
    } else {
        ("mem_mib", "storage_mib")
    };
    refuse(memory, now.mem_mib, after.mem_mib, quota.mem_mib)?;
    refuse(storage, now.storage_mib, after.storage_mib, quota.storage_mib)?;
    quota.pools_mib.iter().try_for_each(|(pool, most)| {
        let in_pool = |used: &Used| used.pools_mib.get(pool).copied().unwrap_or(0);
        refuse(&format!("MiB in pool {pool}"), in_pool(now), in_pool(after), Some(*most))
    })
}
