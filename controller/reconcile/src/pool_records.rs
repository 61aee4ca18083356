//! What a host needs for the records in storage pools, besides its own VMs.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::desired::DesiredSet;
use dunlin_model::project::ProjectIdentity;
use dunlin_model::volume::Volume;
use dunlin_model::{HostId, Incarnation, Name, VolumeId};
use dunlin_state::State;

/// The volumes of one pool that a host is sent, of those that changed last. It writes their records within seconds, and users do not
/// change more in that time. All of them would make every desired set of that host megabytes large.
const RECENT_MAX: usize = 256;
/// The same for a cordoned host of a restored cluster, so that it compares all records with the backup. So many make a desired set of
/// about a megabyte.
const RESTORED_MAX: usize = 4_096;

/// The volumes whose records this host updates because no VM's host may do so: in the pools that it keeps, and on its own storage.
pub(super) fn volumes(state: &State, host: HostId) -> impl Iterator<Item = &Volume> {
    let stored = state.host(host);
    let is_restored =
        state.restored_at() > Incarnation::default() && stored.is_some_and(|host| host.spec.cordoned);
    let most = if is_restored { RESTORED_MAX } else { RECENT_MAX };
    let kept = state.pools().filter(move |pool| pool.spec.local || pool.status.keeper == Some(host));
    let changed = kept.flat_map(move |pool| {
        state.changed_volumes(&pool.metadata.name, pool.spec.local.then_some(host)).take(most)
    });
    // The host reports them only as long as it is sent them.
    let transferred = stored.into_iter().flat_map(|host| host.status.capabilities.transferred_volumes.keys());
    let transferred = transferred.filter_map(|uid| state.volume(VolumeId(*uid)));
    changed.chain(transferred.filter(move |volume| host_of(state, volume) == Some(host)))
}

/// The host that [`volumes`] may have this volume for.
pub(super) fn host_of(state: &State, volume: &Volume) -> Option<HostId> {
    let keeper = || state.pool_named(&volume.spec.pool)?.status.keeper;
    volume.status.host.or_else(keeper).filter(|_| volume.may_have_stale_record())
}

/// The projects of everything that the host describes.
pub(super) fn projects(state: &State, set: &DesiredSet) -> BTreeMap<Name, ProjectIdentity> {
    let vms = set.assignments.iter().filter(|one| one.spec.disks.iter().any(|disk| disk.pool.is_some()));
    let volumes = set.volumes.values().filter_map(|volume| Some(&volume.spec.as_ref()?.project));
    let mut names: BTreeSet<&Name> = vms.map(|one| &one.spec.project).chain(volumes).collect();
    if !set.catalogs.is_empty() {
        names.extend(state.images().filter_map(|image| image.spec.project.as_ref()));
        names.extend(state.templates().filter_map(|template| template.spec.project.as_ref()));
    }
    names.into_iter().filter_map(|name| Some((name.clone(), state.project_identity(name)?))).collect()
}
