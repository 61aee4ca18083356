//! Chooses the storage pool of imported disks, where the user has not.

use dunlin_appliance::Plan;
use dunlin_model::local_pool::is_local;
use dunlin_model::pool::Pool;
use dunlin_model::{Invalid, Kind, Name, Object};

use crate::failure::Failure;
use crate::verbs::Session;

/// The storage pools of the cluster.
pub(super) struct Storage {
    pools: Vec<Pool>,
    /// The host that the user has chosen for the pool `local`.
    host: Option<Name>,
}

impl Storage {
    pub(super) async fn of(session: &Session, host: Option<Name>) -> Result<Self, Failure> {
        let pools = session.fleet.list(Kind::Pool, false).await?.objects.into_iter();
        let pools =
            pools.filter_map(|object| if let Object::Pool(pool) = object { Some(pool) } else { None });
        Ok(Self { pools: pools.collect(), host })
    }

    /// Gives each disk a pool. An empty disk needs none to be on its host.
    pub(super) fn complete(&self, plan: &mut Plan) -> Result<(), Invalid> {
        for disk in &mut plan.spec.disks {
            let pool = disk.pool.clone().map_or_else(|| self.default_pool(), Ok)?;
            let planned = plan.disks.iter_mut().find(|planned| disk.volume() == Some(&planned.volume));
            disk.pool = Some(pool.clone()).filter(|pool| planned.is_some() || !is_local(pool));
            if let Some(planned) = planned {
                planned.pool = Some(pool);
            }
        }
        Ok(())
    }

    fn default_pool(&self) -> Result<Name, Invalid> {
        let (local, shared): (Vec<&Pool>, Vec<&Pool>) =
            self.pools.iter().partition(|pool| is_local(&pool.metadata.name));
        let shared: Vec<&Pool> =
            shared.into_iter().filter(|pool| pool.status.verbs.contains("upload")).collect();
        match (&shared[..], local.first()) {
            ([], Some(pool)) => Ok(pool.metadata.name.clone()),
            (_, Some(pool)) if self.host.is_some() => Ok(pool.metadata.name.clone()),
            ([pool], _) => Ok(pool.metadata.name.clone()),
            _ => {
                let names: Vec<&str> =
                    shared.iter().chain(&local).map(|pool| pool.metadata.name.as_str()).collect();
                Err(Invalid::new(
                    "--pool",
                    "is required, because the cluster has several storage pools",
                    names.join(", "),
                ))
            }
        }
    }

    /// The host for volumes in the pool `local`: the user's, or that of an interrupted import, or the one with the most free space.
    pub(super) fn local_host(&self, earlier: Option<&Name>) -> Option<Name> {
        let hosts = self
            .pools
            .iter()
            .filter(|pool| is_local(&pool.metadata.name))
            .flat_map(|pool| &pool.status.hosts);
        let emptiest = hosts.filter(|(_, seen)| seen.is_ready()).max_by_key(|(_, seen)| seen.free_mib);
        self.host.as_ref().or(earlier).or(emptiest.map(|(host, _)| host)).cloned()
    }
}
