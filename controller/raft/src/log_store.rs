//! The log as the consensus core sees it: the newest entries in memory, over a [`LogEngine`] that one thread writes to.
//!
//! Keeps writes in order, and has the store checked at start. Entries can be read from memory as soon as they are appended.
//! Older ones are read from disk on a blocking thread.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, mpsc};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use tokio::sync::{oneshot, watch};

use super::StoreError;
use super::backlog::Backlog;
use super::engine::{LogEngine, MetaKey};
use super::log_check;
use super::log_memory::{Covered, Durable, Shared, size_of_entry};
use super::types::{Entry, LogId, Types, Vote};
use super::witness::{Seen, Witness};
use super::writer::{self, Write};

/// Bytes of entries sent to a follower in one message (one entry may be larger). Far below the transport's limit.
const SEND_BYTES: usize = 1 << 20;

/// The log. Clones share it; the store closes when the last is gone.
#[derive(Clone)]
pub(super) struct LogStore {
    // Field order matters: the writer thread ends when the last sender is dropped, and must then be the last owner
    // of the engine.
    shared: Arc<Shared>,
    engine: Arc<dyn LogEngine>,
    writes: mpsc::Sender<Write>,
}

impl LogStore {
    /// Checks the content of the engine and starts the writer. `applied` is the last entry in the snapshot. Also returns a
    /// receiver that resolves once the store is closed.
    pub(super) fn open(
        engine: Arc<dyn LogEngine>,
        path: &Path,
        applied: Option<LogId>,
    ) -> Result<(Self, oneshot::Receiver<()>), StoreError> {
        let opened = Witness::open(path);
        let (witness, seen) = opened.map_err(|source| StoreError::Io {
            act: "open the witness file in",
            path: path.to_owned(),
            source,
        })?;
        let checked = log_check::check(&*engine, path, applied, seen)?;
        // From here on all of it counts as durable, but what a killed process wrote last may be only in the page cache.
        engine.sync()?;
        let (vote, purged) = (checked.vote, checked.purged);
        let durable = Seen { log_end: checked.log_end, term: vote.map_or(0, |vote| vote.leader_id.term) };
        let shared = Arc::new(Shared::new(checked));
        let started = writer::start(Arc::clone(&engine), Arc::clone(&shared), witness, durable);
        let (writes, closed) = started.map_err(|source| StoreError::Io {
            act: "start the log writer for",
            path: path.to_owned(),
            source,
        })?;
        if let Some(upto) = purged {
            // A crash may have left entries that were already purged.
            drop(writes.send(Write::Purge { upto }));
        }
        Ok((Self { shared, engine, writes }, closed))
    }

    /// From now on entries are purged on disk only when `covered` allows it.
    pub(super) fn purge_only(&self, covered: Covered) {
        // Called once, when the store is opened.
        let _ = self.shared.covered.set(covered);
    }

    /// How much of the log is on disk.
    pub(super) fn durable(&self) -> watch::Receiver<Durable> {
        self.shared.durable.subscribe()
    }

    /// The appends that are not on disk yet.
    pub(super) fn backlog(&self) -> Backlog {
        self.shared.backlog.clone()
    }

    /// Writes a named value and waits until it is durable.
    pub(super) async fn put(&self, key: MetaKey, value: Vec<u8>) -> io::Result<()> {
        self.write(|done| Write::Put { key, value, done }).await
    }

    /// Changes the log to the newest layout, which older releases cannot open.
    pub(super) async fn use_newest_layout(&self) -> io::Result<()> {
        self.write(|done| Write::NewestLayout { done }).await
    }

    async fn write(&self, make: impl FnOnce(oneshot::Sender<Result<(), String>>) -> Write) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        self.writes.send(make(done)).map_err(|_| closed())?;
        result.await.map_err(|_| closed())?.map_err(io::Error::other)
    }

    /// Entries in `start..end` until `max_bytes` are exceeded, but at least one if there is any.
    async fn entries(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let (start, mut entries, tail_start) = {
            let state = self.shared.state();
            let start = start.max(state.purged.map_or(0, |purged| purged.index + 1));
            let end = end.min(state.last.map_or(0, |last| last.index + 1));
            if start >= end {
                return Ok(Vec::new());
            }
            let tail_start = state.tail.first_key_value().map_or(end, |(first, _)| (*first).min(end));
            let mut bytes = 0;
            let fits = |(_, (entry, _)): &(&u64, &(Entry, u64))| {
                let had = bytes;
                bytes += size_of_entry(entry);
                had < max_bytes
            };
            let from_tail =
                state.tail.range(start..end).take_while(fits).map(|(_, (entry, _))| entry.clone());
            (start, from_tail.collect::<Vec<_>>(), tail_start)
        };
        if start >= tail_start {
            return Ok(entries);
        }
        let engine = Arc::clone(&self.engine);
        let older =
            tokio::task::spawn_blocking(move || log_check::read(&*engine, start..tail_start, max_bytes));
        let mut older = older.await?.map_err(|error| io::Error::other(error.to_string()))?;
        // If nothing older was found, the log begins in memory.
        if older.last().is_none_or(|last| last.log_id.index + 1 == tail_start) {
            older.append(&mut entries);
        }
        Ok(older)
    }
}

fn closed() -> io::Error {
    io::Error::other("the log is closed")
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(start, end, usize::MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.state().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.entries(start, end, SEND_BYTES).await
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.shared.state();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.write(|done| Write::Vote { vote: *vote, done }).await?;
        self.shared.state().vote = Some(*vote);
        Ok(())
    }

    /// Written with the next group, or once the writer is idle. A restarted controller applies that much without a leader.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.shared.state().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.committed())
    }

    /// A leader sends its entries while it writes them. One that dies in between leads again only in a new term, so it never gives out a
    /// number twice.
    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let ticket = {
            let mut state = self.shared.state();
            let ticket = state.next_ticket;
            state.next_ticket += 1;
            for entry in &entries {
                state.push(entry.clone(), ticket);
            }
            ticket
        };
        self.shared.backlog.begin(ticket);
        self.writes.send(Write::Append { entries, ticket, flushed }).map_err(|_| closed())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let first = last.map_or(0, |last| last.index + 1);
        {
            let mut state = self.shared.state();
            let mut tail = std::mem::take(&mut state.tail);
            tail.split_off(&first);
            state.keep(tail);
            state.last = state.last.filter(|own| own.index < first).or(last).max(state.purged);
        }
        self.write(|done| Write::Truncate { first, done }).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        {
            let mut state = self.shared.state();
            let mut tail = std::mem::take(&mut state.tail);
            let kept = tail.split_off(&(upto.index + 1));
            state.keep(kept);
            state.purged = state.purged.max(Some(upto));
            state.last = state.last.max(Some(upto));
        }
        self.writes.send(Write::Purge { upto }).map_err(|_| closed())
    }
}
