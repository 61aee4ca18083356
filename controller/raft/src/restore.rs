//! Makes the store of a cluster's first controller from a state that was saved before, or that a surviving controller has.
//!
//! The result is like the store of a controller that has taken a snapshot and purged its log: a snapshot, an identity and
//! no log. The controller is the only voter. Others are added as to any cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use dunlin_model::{ClusterId, Timestamp};
use dunlin_proto::v1 as wire;

use super::disk::Disk;
use super::engine::LogEngine;
use super::identity::Identity;
use super::log_check;
use super::snapshot::SnapshotDir;
use super::state_machine::{Applier, Pending};
use super::types::{LeaderId, LogId, Membership, SnapshotMeta, StoredMembership, meta_to_wire};
use super::witness::Seen;
use super::{Config, Machine, Member, StoreError, View};

/// The term of the restored entry: a new cluster's first election takes the next one.
const TERM: u64 = 1;

/// Fills `config.data_dir`, which must not exist or be empty, with `machine` as it was after the command number `index`
/// at `time`. Blocks.
pub fn restore<M: Machine>(
    config: &Config,
    cluster: ClusterId,
    member: Member,
    machine: &M,
    index: u64,
    time: Timestamp,
) -> Result<(), StoreError> {
    let dir = &config.data_dir;
    let io_error = |act, source: io::Error| StoreError::Io { act, path: dir.clone(), source };
    std::fs::create_dir_all(dir).map_err(|source| io_error("create", source))?;
    let mut entries = std::fs::read_dir(dir).map_err(|source| io_error("list", source))?;
    if entries.next().is_some() {
        let full = io::Error::new(io::ErrorKind::AlreadyExists, "it is not empty");
        return Err(io_error("restore into", full));
    }
    let last = LogId::new(LeaderId { term: TERM, node_id: config.id.0 }, index);
    let voters = vec![BTreeSet::from([config.id.0])];
    let nodes = BTreeMap::from([(config.id.0, member)]);
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(
            Some(last),
            Membership::new(voters, nodes).expect("the voter is among the nodes"),
        ),
    };
    let head = wire::SnapshotHead {
        cluster_id: cluster.to_string(),
        meta: Some(meta_to_wire(&meta, format!("restored-{index}"))),
        applied_commands: index,
        time_ms: time.0,
    };
    let snapshots = SnapshotDir::open(dir.join("snapshot"))?;
    let file = snapshots.write(&head, |out| machine.encode(out))?;
    snapshots.publish(&file, &head)?;
    // The identity comes last: without it the folder is no store, and the restore can simply be repeated.
    let engine: Arc<dyn LogEngine> = Arc::new(Disk::open(dir)?);
    Identity::open(&*engine, &Config { cluster: Some(cluster), ..config.clone() })?;
    Ok(())
}

/// The state after every entry in the log of a stopped controller, over `machine`, the empty state. Entries that it does not know to be
/// committed count too: the leader may have confirmed them. Blocks.
pub fn replay<M: Machine>(config: &Config, machine: M) -> Result<View<M>, StoreError> {
    let dir = &config.data_dir;
    // Opening a store that is missing would create it.
    std::fs::metadata(dir.join("IDENTITY")).map_err(|source| StoreError::Io {
        act: "find a log in",
        path: dir.clone(),
        source,
    })?;
    let engine = Disk::open(dir)?;
    let identity = Identity::open(&engine, config)?;
    if identity.is_newest() {
        engine.use_newest_layout()?;
    }
    let pending = Arc::new(Pending::new(config.id.0, 0));
    let applier = Applier::open(machine, SnapshotDir::open(dir.join("snapshot"))?, pending, identity.text())?;
    let entries = log_check::check(&engine, dir, applier.last_applied(), Seen::default())?.entries;
    applier.replay(&entries).map_err(|what| StoreError::Damaged { path: dir.clone(), what })
}
