//! Disks, images and backups of this host, and the storage pools that it has. Each part knows only those above it:
//!
//! - [`zeros`]: which data need not be written
//! - [`disks`]: files that are disks, whoever made them
//! - [`limits`]: how much work on storage goes on at a time
//! - [`pools`]: storage pools, and what they keep beside disks and backups
//! - [`images`]: images that this host has downloaded
//! - [`backups`]: backups in storage pools
//! - [`pool_kinds`]: how this host gets at the storage of a pool, by its kind
//! - [`volumes`]: the disks of VMs, and how they are made
//! - [`transfers`]: uploads and downloads of disks
//! - [`pool_search`]: what can be recovered from a storage pool
//!
//! Does not know the [`Host`](crate::host::Host). Tasks that do are in [`storage_tasks`](crate::storage_tasks).

pub(crate) mod backups;
pub(crate) mod disks;
pub(crate) mod images;
pub(crate) mod limits;
pub(crate) mod pool_kinds;
pub(crate) mod pool_search;
pub(crate) mod pools;
pub(crate) mod transfers;
pub(crate) mod volumes;
pub(crate) mod zeros;
