//! Tasks on the storage of this host: they watch its pools, keep records in them, make and check backups, and remove what
//! nobody needs any more.
//!
//! They know the whole [`Host`](crate::host::Host). What they work with is in [`storage`](dunlin_storage).

pub(crate) mod backup_collection;
pub(crate) mod base_collection;
pub(crate) mod disk_use;
pub(crate) mod filling;
pub(crate) mod image_cache;
pub(crate) mod pool_watch;
pub(crate) mod record_keeping;
pub(crate) mod sites;
pub(crate) mod vm_backup;
