//! Storage pools on a SAN: LVM on one multipath LUN that all hosts share, with a thick logical volume for each disk.
//!
//! ```text
//!  volumes, images, upkeep, ha, relay    what the agent calls
//!  prepare, fencing, leases, documents   what the pool keeps on the LUN beside disks
//!  stale_guests                          guests of a LUN that another cluster has taken
//!  group, lock, layout, names            LVM, changed by one host at a time
//!  lun, reservations, device, program    the kernel and the array
//! ```
//!
//! Everything below the first row blocks, on threads that run to their end: a cancelled call must not release the lock in the midst of a
//! change.

mod device;
mod documents;
mod fencing;
mod group;
mod ha;
mod images;
mod layout;
mod leases;
mod lock;
mod lun;
mod names;
mod prepare;
mod program;
mod relay;
mod reservations;
mod room;
mod stale_guests;
mod state;
mod upkeep;
mod volumes;

pub use relay::relay;
pub(super) use state::San;
