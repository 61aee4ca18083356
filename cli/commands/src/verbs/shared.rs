//! What the commands of several nouns use. Nothing here uses a noun.

pub(super) mod confirmation;
pub(super) mod crossing;
pub(super) mod disk_usage;
pub(super) mod document;
pub(super) mod feature_level;
pub(super) mod flags;
pub(super) mod input;
pub(super) mod isolation_flags;
pub(super) mod listing;
pub(super) mod migration_flags;
pub(super) mod objects;
pub(super) mod rule_flag;
pub(super) mod size;
pub(super) mod snapshot_disk;
pub(super) mod tasks;
pub(super) mod upload;
pub(super) mod vms;
pub(super) mod workflow;
