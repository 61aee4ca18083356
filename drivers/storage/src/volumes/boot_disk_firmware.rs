//! The firmware state that a VM's first disk keeps when a restore replaces it, since the disk may be encrypted with that TPM.
//!
//! ```text
//!  volumes/<vm>/<disk>.disk-firmware          beside one of the VM's own disks: in its storage pool, or on its host
//!  volumes/<volume>/<vm>.volume-firmware      beside a volume in a shared pool, which may move while no VM has it
//!  volumes/<vm>/<name>.external-firmware      on the host, for any other volume, a file at a path or a disk on the network
//! ```
//! The document exists while the disk is away. When the disk is the first one again, the VM gets the state back, and the disk that it
//! displaces keeps its own in the same way.

use std::io;
use std::path::{Path, PathBuf};

use dunlin_drivers::Hypervisor;
use dunlin_model::local_pool::is_local;
use dunlin_model::vm::BootDisk;
use dunlin_model::{Name, VmId};
use uuid::Uuid;

use super::{VolumeError, Volumes};
use crate::durable;
use crate::pools::metadata::Folder;
use crate::pools::pool_record::firmware::{self, COPY_BYTES_MAX};
use crate::pools::{Pools, pool_record};

const OWN_ENDING: &str = "disk-firmware";
const VOLUME_ENDING: &str = "volume-firmware";
const EXTERNAL_ENDING: &str = "external-firmware";

/// The place in which one disk keeps its firmware state.
#[derive(Debug)]
pub struct KeptState {
    vm: VmId,
    disk: Name,
    folder: Box<dyn Folder>,
    document: String,
    /// The VM's folder in the pool of the disk. None: the state is on the host.
    vm_folder: Option<Box<dyn Folder>>,
}

impl Volumes {
    /// The place for this disk. A pool of LUNs has no documents, so that is on the host. Does no I/O.
    pub fn kept_state(&self, pools: &Pools, vm: VmId, disk: &BootDisk) -> Result<KeptState, VolumeError> {
        let pool = with_documents(pools, disk);
        let by_name = format!("{}.{}", disk.name, if disk.is_own { OWN_ENDING } else { EXTERNAL_ENDING });
        let (folder, document): (Box<dyn Folder>, _) = match (pool, volume_of(disk)) {
            (Some(pool), Some(volume)) => (documents(pools, pool, volume)?, format!("{vm}.{VOLUME_ENDING}")),
            (Some(pool), None) => (documents(pools, pool, vm.0)?, by_name),
            (None, _) => (Box::new(self.folder_of(vm)), by_name),
        };
        let vm_folder = pool.map(|pool| documents(pools, pool, vm.0)).transpose()?;
        Ok(KeptState { vm, disk: disk.name.clone(), folder, document, vm_folder })
    }

    /// The VMs for which this disk keeps a state. None: it is no volume, so only its own VM can have one.
    pub async fn vms_with_kept_state(
        &self,
        pools: &Pools,
        disk: &BootDisk,
    ) -> Result<Option<Vec<VmId>>, VolumeError> {
        let Some(volume) = volume_of(disk) else { return Ok(None) };
        let in_pool = with_documents(pools, disk).map(|pool| documents(pools, pool, volume)).transpose()?;
        let on_host = self.folder.clone();
        let list = move || {
            let vm_of = |name: &String| name.strip_suffix(VOLUME_ENDING)?.strip_suffix('.')?.parse().ok();
            let has_state = |vm: &Uuid| on_host.join(format!("{vm}/{volume}.{EXTERNAL_ENDING}")).exists();
            let vms: Vec<Uuid> = match in_pool {
                Some(folder) => folder.names()?.iter().filter_map(vm_of).collect(),
                None if on_host.exists() => {
                    pool_record::folders(&on_host)?.into_iter().filter(has_state).collect()
                }
                None => Vec::new(),
            };
            Ok(Some(vms.into_iter().map(VmId).collect()))
        };
        durable::in_time(list).await.map_err(|source| VolumeError::Io { disk: disk.name.to_string(), source })
    }

    /// The files with such states on this host.
    pub async fn kept_state_files(&self, vm: VmId) -> Result<Vec<PathBuf>, VolumeError> {
        let folder = self.folder_of(vm);
        let is_state = |file: &PathBuf| {
            file.extension().is_some_and(|ending| ending == OWN_ENDING || ending == EXTERNAL_ENDING)
        };
        let list = move || {
            Ok(folder.names()?.iter().map(|name| Path::join(&folder, name)).filter(is_state).collect())
        };
        durable::off_thread(list)
            .await
            .map_err(|source| VolumeError::Io { disk: format!("of VM {vm}"), source })
    }
}

/// The pool of the disk, if that is shared and stores documents.
fn with_documents<'a>(pools: &Pools, disk: &'a BootDisk) -> Option<&'a Name> {
    let has_luns =
        |pool: &Name| pools.orders.borrow().by_name.get(pool).is_some_and(|order| order.iscsi.is_some());
    disk.pool.as_ref().filter(|pool| !is_local(pool) && !has_luns(pool))
}

fn documents(pools: &Pools, pool: &Name, owner: Uuid) -> Result<Box<dyn Folder>, VolumeError> {
    pools.folder(pool, owner).map_err(|why| VolumeError::Pool { pool: pool.clone(), why })
}

/// Hosts know a volume by its UID.
fn volume_of(disk: &BootDisk) -> Option<Uuid> {
    disk.name.as_str().parse().ok().filter(|_| !disk.is_own && disk.pool.is_some())
}

impl KeptState {
    /// Stores the present state of the VM, unless the disk keeps one already. `has_left_pool`: the VM has no other disk in that pool. This
    /// host may then never have had the state, so the last copy in the pool counts.
    pub async fn keep(mut self, driver: &dyn Hypervisor, has_left_pool: bool) -> Result<(), VolumeError> {
        let unreadable =
            |error| VolumeError::Io { disk: self.disk.to_string(), source: io::Error::other(error) };
        let here = driver.read_firmware(self.vm).await.map_err(unreadable)?;
        let left_folder = self.vm_folder.take().filter(|_| has_left_pool);
        self.run(move |folder, document| {
            let copy = left_folder.map_or(Ok(None), |left| firmware::load(&*left))?;
            let Some(state) = copy.map(|copy| copy.state).or(here) else { return Ok(()) };
            folder.make()?;
            if folder.read(document, 1)?.is_some() { Ok(()) } else { folder.write(document, &state) }
        })
        .await
    }

    /// Moves the state, if there is one, to the new place of the disk.
    pub async fn move_to(self, new: Self) -> Result<(), VolumeError> {
        self.run(move |folder, document| {
            let is_other = folder.locate(document) != new.folder.locate(&new.document);
            let Some(state) = folder.read(document, COPY_BYTES_MAX)?.filter(|_| is_other) else {
                return Ok(());
            };
            new.folder.make()?;
            new.folder.write(&new.document, &state)?;
            folder.remove(document)
        })
        .await
    }

    /// The state that the disk keeps, if any.
    pub async fn load(self) -> Result<Option<Vec<u8>>, VolumeError> {
        self.run(|folder, document| folder.read(document, COPY_BYTES_MAX)).await
    }

    /// Removes the state, if there is one.
    pub async fn remove(self) -> Result<(), VolumeError> {
        self.run(|folder, document| folder.read(document, 1)?.map_or(Ok(()), |_| folder.remove(document)))
            .await
    }

    async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce(&dyn Folder, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T, VolumeError> {
        let Self { disk, folder, document, .. } = self;
        let done = durable::in_time(move || work(&*folder, &document)).await;
        done.map_err(|source| VolumeError::Io { disk: disk.to_string(), source })
    }
}
