//! Storage pools that are iSCSI targets: which LUNs they have, how large these are, and which volumes they are.

use std::collections::BTreeMap;

use dunlin_model::capabilities::Lun;
use dunlin_model::host::HostPhase;
use dunlin_model::pool::Pool;
use dunlin_model::volume::Volume;
use dunlin_model::{Invalid, Name};

use super::seen_by;
use crate::{Lookup, Rejected, State};

/// Refuses a target that another pool has, because nothing would keep the volumes of both apart.
pub(super) fn refuse_shared_target(state: &State, pool: &Pool) -> Result<(), Rejected> {
    let Some(target) = &pool.spec.iscsi else { return Ok(()) };
    let has_it = |other: &&Pool| {
        other.metadata.name != pool.metadata.name
            && other.spec.iscsi.as_ref().is_some_and(|theirs| theirs.is_called(&target.target))
    };
    match state.pools().find(has_it) {
        Some(other) => {
            let problem = format!("is the target of pool {}", other.metadata.name);
            Err(Invalid::new("spec.iscsi", problem, "a target that no pool has").into())
        }
        None => Ok(()),
    }
}

impl State {
    /// The LUNs of a pool as its hosts report them, with the volumes that they are.
    #[must_use]
    pub fn luns_of_pool(&self, pool: &Pool) -> Vec<Lun> {
        if pool.spec.iscsi.is_none() {
            return Vec::new();
        }
        let here = self.lookup::<Volume>(Lookup::Lun).filter(|volume| volume.spec.pool == pool.metadata.name);
        let volumes: BTreeMap<u16, &Name> =
            here.filter_map(|volume| Some((volume.spec.lun?, &volume.metadata.name))).collect();
        let named = |lun: &Lun| {
            let volume = volumes.get(&lun.number).map(|name| (*name).clone());
            Lun { volume, ..lun.clone() }
        };
        seen_luns(self, pool).into_values().map(named).collect()
    }

    /// The volume that a LUN of a pool is.
    pub(crate) fn volume_of_lun(&self, pool: &Name, number: u16) -> Option<&Volume> {
        self.lookup::<Volume>(Lookup::Lun)
            .find(|volume| volume.spec.lun == Some(number) && volume.spec.pool == *pool)
    }
}

/// The LUNs that hosts report, by number. A target may show some hosts more than others. Reports of hosts that are down are
/// ignored, because they may be old.
pub(crate) fn seen_luns<'a>(state: &'a State, pool: &Pool) -> BTreeMap<u16, &'a Lun> {
    let up = state.hosts().filter(|host| host.status.phase == HostPhase::Up);
    let seen = up.filter_map(|host| seen_by(host, pool));
    seen.flat_map(|seen| &seen.luns).map(|lun| (lun.number, lun)).collect()
}

/// The size of each LUN, MiB, by its number.
pub(super) fn sizes_of_luns(state: &State, pool: &Pool) -> BTreeMap<u16, u64> {
    seen_luns(state, pool).into_iter().map(|(number, lun)| (number, lun.size_mib)).collect()
}

/// Volumes whose LUN has another size now, with that size.
pub(super) fn resized(state: &State) -> Vec<Volume> {
    let pools = state.pools().filter(|pool| pool.spec.iscsi.is_some());
    let sizes: BTreeMap<&Name, BTreeMap<u16, u64>> =
        pools.map(|pool| (&pool.metadata.name, sizes_of_luns(state, pool))).collect();
    if sizes.is_empty() {
        return Vec::new();
    }
    let resized = |volume: &Volume| {
        let size_mib = *sizes.get(&volume.spec.pool)?.get(&volume.spec.lun?)?;
        let mut volume = (volume.spec.size_mib != size_mib).then(|| volume.clone())?;
        volume.spec.size_mib = size_mib;
        volume.metadata.generation = volume.metadata.generation.next();
        Some(volume)
    };
    state.lookup(Lookup::Lun).filter_map(resized).collect()
}
