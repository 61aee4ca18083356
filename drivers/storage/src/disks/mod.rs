//! Files that are disks, whoever made them: where their paths lead, whether a guest has them open, how much room there is, and new files at
//! paths that a user named, to receive a migration.

pub mod disk_lock;
pub mod disk_room;
pub mod links;
pub mod targets;
