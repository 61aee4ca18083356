//! The host of a volume in the pool `local`.

use dunlin_model::host::{Host, HostPhase};
use dunlin_model::local_pool::is_local;
use dunlin_model::volume::{Volume, VolumeSpec};
use dunlin_model::{Invalid, Level, Name};

use crate::State;

impl State {
    /// A host for a new volume in the pool `local`. If the project's last one has no VM yet, both may be for the same VM, and so get
    /// the same host. Otherwise it is the host with the most free memory.
    #[must_use]
    pub fn host_for_volume(&self, project: &Name) -> Option<&Name> {
        let own =
            self.volumes().filter(|volume| volume.spec.project == *project && volume.status.host.is_some());
        let last =
            own.max_by_key(|volume| volume.metadata.created).filter(|volume| volume.status.vms.is_empty());
        let rank = |host: &&Host| {
            let free_mib = host.status.capabilities.mem_mib.saturating_sub(host.status.reserved.mem_mib);
            (last.is_some_and(|last| last.status.host == Some(host.metadata.uid)), free_mib)
        };
        let open = self
            .hosts()
            .filter(|host| host.status.phase == HostPhase::Up)
            .filter(|host| !host.spec.cordoned && host.spec.taints.is_empty());
        open.max_by_key(rank).map(|host| &host.metadata.name)
    }
}

/// Keeps the host of a volume if an update names none, or the one that the volume has left with its VM.
pub(super) fn keep(state: &State, spec: &mut VolumeSpec, stored: &Volume) {
    let is_open = spec.host.is_none() || spec.host == stored.status.first_host;
    if is_open && is_local(&spec.pool) && state.level() >= Level::MOBILE_VOLUMES {
        spec.host.clone_from(&stored.spec.host);
    }
}

/// The host for a local volume that names none. Even an unbound one has a host, in case it is read or filled without a VM.
pub(super) fn default<'a>(state: &'a State, spec: &VolumeSpec) -> Result<Option<&'a Name>, Invalid> {
    if !is_local(&spec.pool) || spec.host.is_some() {
        return Ok(None);
    }
    let host = state.host_for_volume(&spec.project).filter(|_| state.level() >= Level::MOBILE_VOLUMES);
    let problem = "is missing: a volume in the pool local is on one host";
    host.map(Some).ok_or_else(|| Invalid::new("spec.host", problem, "the name of a host"))
}
