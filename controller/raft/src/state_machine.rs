//! Applies committed entries to the state machine, publishes views of it, answers proposers, and keeps the snapshot.
//!
//! The state is in memory. Durable are the snapshot and the log after it: a start loads the snapshot, and the core replays
//! the committed entries that follow.

use std::collections::HashMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use dunlin_model::Timestamp;
use dunlin_model::causes::chain;
use dunlin_proto::v1 as wire;
use futures_util::{Stream, StreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use prost::Message;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::log_memory::{Covered, Durable};
use super::snapshot::{self, SnapshotDir};
use super::types::{Entry, Incoming, LogId, Snapshot, SnapshotData, SnapshotMeta, StoredMembership, Types};
use super::types::{meta_from_wire, meta_to_wire};
use super::{Machine, ProposeError, Stamp, StoreError, View, threads};
use crate::metrics;

/// Most entries that are applied together. Readers get a new view after them, also while a long backlog is applied.
const APPLIED_AT_ONCE: usize = 64;

/// The caller that waits for the outcome of one command.
pub(super) type Waiter<M> = oneshot::Sender<Result<<M as Machine>::Outcome, ProposeError>>;

/// An outcome on its way to its proposer.
type Answer<M> = (Waiter<M>, Result<<M as Machine>::Outcome, ProposeError>);

/// Callers that wait for the outcome of packs which this process has proposed, by the packs' sequence numbers.
pub(super) struct Pending<M: Machine> {
    /// Random number of this run of the process, so that packs of an earlier run in the log are not taken for its own.
    pub(super) run: u64,
    pub(super) proposer: u64,
    waiting: Mutex<HashMap<u64, Vec<Waiter<M>>>>,
}

impl<M: Machine> Pending<M> {
    pub(super) fn new(proposer: u64, run: u64) -> Self {
        Self { run, proposer, waiting: Mutex::new(HashMap::new()) }
    }

    fn waiting(&self) -> MutexGuard<'_, HashMap<u64, Vec<Waiter<M>>>> {
        self.waiting.lock().expect("no holder of this lock panics: it guards map operations only")
    }

    pub(super) fn insert(&self, sequence: u64, waiters: Vec<Waiter<M>>) {
        self.waiting().insert(sequence, waiters);
    }

    pub(super) fn take(&self, sequence: u64) -> Option<Vec<Waiter<M>>> {
        self.waiting().remove(&sequence)
    }

    /// Tells everybody who waits that this controller stops.
    pub(super) fn stop(&self) {
        let waiting = std::mem::take(&mut *self.waiting());
        for waiter in waiting.into_values().flatten() {
            drop(waiter.send(Err(ProposeError::Stopped)));
        }
    }

    fn own(&self, pack: &wire::Pack) -> Option<Vec<Waiter<M>>> {
        (pack.proposer == self.proposer && pack.run == self.run).then(|| self.take(pack.sequence)).flatten()
    }
}

/// The state machine, and its position in the log.
#[derive(Clone)]
struct Position<M> {
    machine: M,
    commands: u64,
    time: Timestamp,
    last: Option<LogId>,
    membership: StoredMembership,
}

impl<M: Machine> Position<M> {
    fn view(&self) -> View<M> {
        View {
            machine: self.machine.clone(),
            index: self.commands,
            time: self.time,
            log_end: self.last.map_or(0, |last| last.index + 1),
        }
    }

    /// Applies one pack. Fails if this release cannot read it, or if the state machine panics.
    fn apply(
        &mut self,
        at: LogId,
        bytes: &[u8],
        pending: &Pending<M>,
        answers: &mut Vec<Answer<M>>,
    ) -> Result<(), String> {
        let pack = wire::Pack::decode(bytes)
            .map_err(|e| format!("the commands at log index {} are unreadable: {e}", at.index))?;
        let mut waiters = pending.own(&pack).unwrap_or_default().into_iter();
        self.time = self.time.max(Timestamp(pack.time_ms));
        for packed in &pack.commands {
            let waiter = waiters.next();
            if let Some(term) = packed.only_in_term
                && term != at.leader_id.term
            {
                answers.extend(waiter.map(|waiter| (waiter, Err(ProposeError::TermOver { term }))));
                continue;
            }
            let command: M::Command = serde_json::from_slice(&packed.json).map_err(|e| {
                format!("this release cannot read a command at log index {} (is it older than the leader's?): {e}", at.index)
            })?;
            self.commands += 1;
            let stamp = Stamp { index: self.commands, time: self.time };
            let outcome =
                catch_unwind(AssertUnwindSafe(|| self.machine.apply(stamp, &command))).map_err(|_| {
                    format!("the state machine panicked on command {}, log index {}", stamp.index, at.index)
                })?;
            answers.extend(waiter.map(|waiter| (waiter, Ok(outcome))));
        }
        Ok(())
    }
}

/// The current snapshot.
#[derive(Clone)]
struct Kept {
    meta: SnapshotMeta,
    path: PathBuf,
}

/// The state machine as the consensus core sees it.
pub(super) struct Applier<M: Machine> {
    /// None while a blocking thread works on it.
    position: Option<Position<M>>,
    views: watch::Sender<View<M>>,
    pending: Arc<Pending<M>>,
    snapshots: SnapshotDir,
    kept: Arc<Mutex<Option<Kept>>>,
    /// Id of the cluster, for the head of snapshots; empty while unknown.
    cluster: watch::Receiver<String>,
    bytes_since_snapshot: Arc<AtomicU64>,
    builds: u64,
    /// How much of the log is on the local disk: nothing after that is applied.
    durable: Option<watch::Receiver<Durable>>,
}

impl<M: Machine> Applier<M> {
    /// Loads the snapshot, if there is one, over `machine`. Blocks.
    pub(super) fn open(
        machine: M,
        snapshots: SnapshotDir,
        pending: Arc<Pending<M>>,
        cluster: watch::Receiver<String>,
    ) -> Result<Self, StoreError> {
        let mut kept = None;
        let mut position = Position {
            machine,
            commands: 0,
            time: Timestamp(0),
            last: None,
            membership: StoredMembership::default(),
        };
        if let Some(path) = snapshots.newest()? {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let mut file =
                std::fs::File::open(&path).map_err(|source| snapshots.error("open a snapshot in", source))?;
            let loaded =
                load(&mut file).map_err(|error| snapshots.damaged(format!("snapshot {name}: {error}")))?;
            let mine = cluster.borrow().clone();
            if loaded.head.cluster_id != mine {
                let of = loaded.head.cluster_id;
                return Err(snapshots
                    .damaged(format!("snapshot {name} belongs to cluster {of:?}, but the log to {mine:?}")));
            }
            position = loaded.position;
            kept = Some(Kept { meta: loaded.meta, path });
        }
        let (views, _) = watch::channel(position.view());
        Ok(Self {
            position: Some(position),
            views,
            pending,
            snapshots,
            kept: Arc::new(Mutex::new(kept)),
            cluster,
            bytes_since_snapshot: Arc::default(),
            builds: 0,
            durable: None,
        })
    }

    /// From now on only entries on the local disk are applied.
    pub(super) fn wait_for(&mut self, durable: watch::Receiver<Durable>) {
        self.durable = Some(durable);
    }

    /// Returns a function that tells whether the current snapshot contains everything up to an entry.
    pub(super) fn covered(&self) -> Covered {
        let current = Arc::clone(&self.kept);
        Box::new(move |upto| kept(&current).as_ref().is_some_and(|kept| kept.meta.last_log_id >= Some(upto)))
    }

    /// Returns when everything up to `last` is on disk.
    async fn written(&mut self, last: Option<LogId>) -> io::Result<()> {
        let (Some(durable), Some(last)) = (&mut self.durable, last) else { return Ok(()) };
        let reached = durable.wait_for(|end| end.as_ref().map_or(true, |end| *end > last.index)).await;
        match reached.map(|end| end.clone()) {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(cause)) => Err(io::Error::other(cause.to_string())),
            Err(_) => Err(io::Error::other("the log is closed")),
        }
    }

    /// Applies entries on a blocking thread: the threads of the core are for consensus alone.
    async fn apply_batch(&mut self, entries: Vec<Entry>) -> io::Result<()> {
        let bytes = entries.iter().map(pack_bytes).sum::<usize>();
        self.written(entries.last().map(|last| last.log_id)).await?;
        let mut position = self.position.take().expect("one apply at a time, and each puts it back");
        let (pending, views) = (Arc::clone(&self.pending), self.views.clone());
        let work = move || {
            let mut answers = Vec::new();
            let _timed = metrics::APPLY.time();
            let before = position.commands;
            let result = apply_all(&mut position, &entries, &pending, &mut answers);
            metrics::APPLIED.add(position.commands - before);
            // Readers come first: whoever is told an outcome may at once read what the command wrote.
            views.send_replace(position.view());
            for (waiter, answer) in answers {
                // The caller may no longer wait. The command stands.
                drop(waiter.send(answer));
            }
            (position, result)
        };
        let (position, result) = tokio::task::spawn_blocking(work).await?;
        self.position = Some(position);
        self.bytes_since_snapshot.fetch_add(bytes as u64, Ordering::Relaxed);
        result.map_err(io::Error::other)
    }

    /// Applies those of these entries that follow the snapshot, without a core. Blocks.
    pub(super) fn replay(self, entries: &[Entry]) -> Result<View<M>, String> {
        let mut position = self.position().clone();
        let first = entries
            .partition_point(|entry| position.last.is_some_and(|last| entry.log_id.index <= last.index));
        apply_all(&mut position, &entries[first..], &self.pending, &mut Vec::new())?;
        Ok(position.view())
    }

    pub(super) fn views(&self) -> watch::Receiver<View<M>> {
        self.views.subscribe()
    }

    pub(super) fn last_applied(&self) -> Option<LogId> {
        self.position.as_ref().and_then(|position| position.last)
    }

    /// Bytes of commands applied since the last snapshot.
    pub(super) fn bytes_since_snapshot(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.bytes_since_snapshot)
    }

    fn position(&self) -> &Position<M> {
        self.position.as_ref().expect("it is put back before the await that took it returns")
    }
}

/// The content of a snapshot file.
struct Loaded<M> {
    head: wire::SnapshotHead,
    meta: SnapshotMeta,
    position: Position<M>,
}

fn load<M: Machine>(file: &mut std::fs::File) -> Result<Loaded<M>, String> {
    let (head, machine) = snapshot::read(file, |input| M::decode(input)).map_err(|e| e.to_string())?;
    let meta = meta_from_wire(head.meta.as_ref().ok_or("it has no metadata")?).map_err(|e| e.to_string())?;
    let position = Position {
        machine,
        commands: head.applied_commands,
        time: Timestamp(head.time_ms),
        last: meta.last_log_id,
        membership: meta.last_membership.clone(),
    };
    Ok(Loaded { head, meta, position })
}

fn kept(kept: &Mutex<Option<Kept>>) -> MutexGuard<'_, Option<Kept>> {
    kept.lock().expect("no holder of this lock panics: it guards one assignment")
}

impl<M: Machine> RaftStateMachine<Types> for Applier<M> {
    type SnapshotBuilder = Builder<M>;
    type SnapshotData = SnapshotData;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let position = self.position();
        Ok((position.last, position.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(APPLIED_AT_ONCE);
        while let Some(batch) = batches.next().await {
            let (entries, responders): (Vec<_>, Vec<_>) = batch.into_iter().collect::<io::Result<_>>()?;
            self.apply_batch(entries).await?;
            responders.into_iter().flatten().for_each(|responder| responder.send(()));
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder<M> {
        self.bytes_since_snapshot.store(0, Ordering::Relaxed);
        self.builds += 1;
        Builder {
            position: self.position().clone(),
            snapshots: self.snapshots.clone(),
            kept: Arc::clone(&self.kept),
            cluster: self.cluster.borrow().clone(),
            maker: format!("{}-{:x}-{}", self.pending.proposer, self.pending.run, self.builds),
        }
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        let SnapshotData { file, incoming } = data;
        let file = file.into_std().await;
        let snapshots = self.snapshots.clone();
        let cluster = self.cluster.borrow().clone();
        let current = Arc::clone(&self.kept);
        let work = move || install::<M>(&snapshots, file, incoming, &cluster, &current);
        let began = Instant::now();
        let installed = tokio::task::spawn_blocking(work).await;
        metrics::SNAPSHOT.observe(&["installed"], began.elapsed());
        let position = installed?.map_err(io::Error::other)?;
        self.views.send_replace(position.view());
        self.position = Some(position);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let (snapshots, current) = (self.snapshots.clone(), Arc::clone(&self.kept));
        let work = move || {
            // A build that ends now would remove the file whose name was just read.
            let _unchanged = snapshots.hold();
            kept(&current).clone().map(|kept| kept.open(&snapshots)).transpose()
        };
        tokio::task::spawn_blocking(work).await?.map_err(|e| io::Error::other(chain(&e)))
    }
}

impl Kept {
    /// Opens the snapshot for the core. Nothing may be published meanwhile, because that removes the file.
    fn open(self, snapshots: &SnapshotDir) -> Result<Snapshot, StoreError> {
        let file = std::fs::File::open(&self.path);
        let file = file.map_err(|source| snapshots.error("open a snapshot in", source))?;
        let snapshot = SnapshotData { file: tokio::fs::File::from_std(file), incoming: None };
        Ok(Snapshot { meta: self.meta, snapshot })
    }
}

fn pack_bytes(entry: &Entry) -> usize {
    if let EntryPayload::Normal(pack) = &entry.payload { pack.bytes.len() } else { 0 }
}

fn apply_all<M: Machine>(
    position: &mut Position<M>,
    entries: &[Entry],
    pending: &Pending<M>,
    answers: &mut Vec<Answer<M>>,
) -> Result<(), String> {
    for entry in entries {
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(pack) => position.apply(entry.log_id, &pack.bytes, pending, answers)?,
            EntryPayload::Membership(membership) => {
                position.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
        }
        position.last = Some(entry.log_id);
    }
    Ok(())
}

/// Checks a received file, reads the state machine from it, and makes it the current snapshot.
fn install<M: Machine>(
    snapshots: &SnapshotDir,
    mut file: std::fs::File,
    incoming: Option<Incoming>,
    cluster: &str,
    current: &Mutex<Option<Kept>>,
) -> Result<Position<M>, String> {
    let Loaded { head, meta, position } = load::<M>(&mut file)?;
    if head.cluster_id != cluster {
        return Err(format!(
            "the leader sent a snapshot of cluster {:?}; this is {cluster:?}",
            head.cluster_id
        ));
    }
    let temporary = match incoming {
        Some(received) => received.keep(),
        // This one was not received but handed over as an open file, so the same content is written anew.
        None => snapshots.write(&head, |out| position.machine.encode(out)).map_err(|e| chain(&e))?,
    };
    keep(snapshots, &temporary, &head, &meta, current).map_err(|e| chain(&e))?;
    Ok(position)
}

/// Makes a complete file the current snapshot, unless there is a newer one: a build may end after a later snapshot was
/// installed. Returns the current snapshot, opened before anybody can replace it.
fn keep(
    snapshots: &SnapshotDir,
    temporary: &Path,
    head: &wire::SnapshotHead,
    meta: &SnapshotMeta,
    current: &Mutex<Option<Kept>>,
) -> Result<Snapshot, StoreError> {
    let _publishing = snapshots.lock()?;
    if let Some(newer) = kept(current).clone().filter(|kept| kept.meta.last_log_id > meta.last_log_id) {
        std::fs::remove_file(temporary).map_err(|source| snapshots.error("clean up", source))?;
        return newer.open(snapshots);
    }
    let path = snapshots.publish(temporary, head)?;
    let new = Kept { meta: meta.clone(), path };
    *kept(current) = Some(new.clone());
    new.open(snapshots)
}

/// Writes a snapshot of a copy of the state, while `apply` goes on.
pub(super) struct Builder<M> {
    position: Position<M>,
    snapshots: SnapshotDir,
    kept: Arc<Mutex<Option<Kept>>>,
    cluster: String,
    /// Distinguishes this file from any other of the same log position.
    maker: String,
}

impl<M: Machine> RaftSnapshotBuilder<Types> for Builder<M> {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let Self { position, snapshots, kept: current, cluster, maker } = self;
        let (term, index) = position.last.map_or((0, 0), |last| (last.leader_id.term, last.index));
        let meta = SnapshotMeta { last_log_id: position.last, last_membership: position.membership.clone() };
        let head = wire::SnapshotHead {
            cluster_id: cluster.clone(),
            meta: Some(meta_to_wire(&meta, format!("{term}-{index}-{maker}"))),
            applied_commands: position.commands,
            time_ms: position.time.0,
        };
        let (machine, snapshots, current, of) =
            (position.machine.clone(), snapshots.clone(), Arc::clone(current), meta.clone());
        let work = move || {
            let temporary = snapshots.write(&head, |out| machine.encode(out))?;
            keep(&snapshots, &temporary, &head, &of, &current)
        };
        let began = Instant::now();
        let written = threads::in_background("raft-snapshot", work).await;
        metrics::SNAPSHOT.observe(&["made"], began.elapsed());
        written?.map_err(|e| io::Error::other(chain(&e)))
    }
}
