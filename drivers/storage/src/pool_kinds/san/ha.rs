//! The leases, documents and barrier of a pool, as high availability uses them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use async_trait::async_trait;
use dunlin_model::{PoolId, VmId};
use uuid::Uuid;

use super::leases::LeaseVolume;
use super::lock::locked;
use super::state::San;
use super::upkeep::OUTDATED;
use super::{documents, fencing, names};
use crate::pools::barrier::{Barrier, HostEpoch};
use crate::pools::metadata::{Folder, Leases};

impl San {
    pub(crate) fn leases(&self, pool: PoolId) -> io::Result<impl Leases + use<>> {
        LeaseVolume::open(&self.0.group, pool)
    }

    pub(crate) fn folder(self, owner: Uuid) -> impl Folder {
        Documents { san: self, owner }
    }

    /// The VMs and volumes that have disks. A draft does not count, since only its host can remove it.
    pub(crate) fn owners_of_disks(&self) -> io::Result<BTreeSet<Uuid>> {
        let volumes = self.0.group.layout()?.volumes;
        Ok(volumes
            .keys()
            .filter(|name| !names::is_draft(name))
            .filter_map(|name| names::owner(name))
            .collect())
    }

    /// The VMs and volumes that have documents.
    pub(crate) fn owners(&self) -> io::Result<BTreeSet<Uuid>> {
        documents::owners(&self.0.group)
    }
}

#[async_trait]
impl Barrier for San {
    async fn bar(&self, own: HostEpoch, failed: HostEpoch, _: &BTreeSet<VmId>) -> io::Result<()> {
        self.blocking(move |state| fencing::bar(&state.group, own, failed)).await
    }

    /// The next check of the pool registers the key. Guests that the host has kept can write again then.
    async fn rejoin(&self, own: HostEpoch, _: &BTreeMap<VmId, u32>) -> io::Result<BTreeSet<VmId>> {
        if locked(&self.0.registration.admitted).replace(own) != Some(own) {
            OUTDATED.notify_waiters();
        }
        Ok(BTreeSet::new())
    }
}

#[derive(Debug)]
struct Documents {
    san: San,
    owner: Uuid,
}

impl Folder for Documents {
    fn locate(&self, name: &str) -> String {
        format!("{}/{name} on LUN {}", self.owner, self.san.0.group.wwid)
    }

    fn read(&self, name: &str, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
        let Some(mut content) = documents::read(&self.san.0.group, self.owner, name)? else {
            return Ok(None);
        };
        content.truncate(usize::try_from(bytes_max).unwrap_or(usize::MAX));
        Ok(Some(content))
    }

    fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        documents::write(&mut self.san.0.group.edit()?, self.owner, name, content)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if !self.names()?.iter().any(|found| found == name) {
            return Ok(());
        }
        documents::remove(&self.san.0.group.edit()?, |owner, found| (owner, found) == (self.owner, name))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        documents::names(&self.san.0.group, self.owner)
    }
}
