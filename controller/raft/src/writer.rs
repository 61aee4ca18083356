//! The thread that writes the log: it takes all waiting writes, makes them, syncs once, and reports.
//!
//! Group commit: one `fdatasync` covers all writes of a group, and nothing is reported before it. Writes are made in the
//! order in which they were sent, also votes among entries, as consensus demands. Purging, for which nobody waits, happens
//! in slices between the groups, so that an append never waits for more than one slice.

use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{io, thread};

use dunlin_model::causes::chain;
use dunlin_proto::v1 as wire;
use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

use super::StoreError;
use super::engine::{LogEngine, MetaKey};
use super::log_memory::Shared;
use super::record;
use super::types::{Entry, LogId, Types, Vote, log_id_to_wire};
use super::witness::{Seen, Witness};
use crate::metrics;

/// Writes taken into one group at most: bounds how long the first of them waits for the others to be copied.
const GROUP_WRITES: usize = 256;

/// Entries purged between two groups: about a millisecond of work. (Slices of 1000 were measured to hold up three
/// replicas on one machine for 600 ms.)
const PURGE_SLICE: u64 = 16;

/// How often to check whether a snapshot has the entries by now that are to be purged.
const HELD_LOOK: Duration = Duration::from_millis(50);

/// After so long without a write, the commit mark is stored by itself. A controller that starts without a quorum applies only what is marked.
const MARK_AFTER: Duration = Duration::from_millis(500);

/// One write, and whom to tell once it is durable.
pub(super) enum Write {
    Append {
        entries: Vec<Entry>,
        ticket: u64,
        flushed: IOFlushed<Types>,
    },
    Truncate {
        first: u64,
        done: oneshot::Sender<Result<(), String>>,
    },
    Vote {
        vote: Vote,
        done: oneshot::Sender<Result<(), String>>,
    },
    /// Any named value; used for the identity.
    Put {
        key: MetaKey,
        value: Vec<u8>,
        done: oneshot::Sender<Result<(), String>>,
    },
    Purge {
        upto: LogId,
    },
    /// Changes the store to the newest layout, which older releases cannot open.
    NewestLayout {
        done: oneshot::Sender<Result<(), String>>,
    },
}

/// Whom to tell about a write.
enum Report {
    Flushed(IOFlushed<Types>),
    Done(oneshot::Sender<Result<(), String>>),
}

impl Report {
    fn send(self, result: &Result<(), String>) {
        match self {
            Self::Flushed(flushed) => flushed.io_completed(result.clone().map_err(io::Error::other)),
            // The caller may have been dropped; the write stands all the same.
            Self::Done(done) => drop(done.send(result.clone())),
        }
    }
}

/// Starts the thread. It ends when every sender is dropped, or when the engine fails. The receiver resolves once the thread
/// has released the engine.
pub(super) fn start(
    engine: Arc<dyn LogEngine>,
    shared: Arc<Shared>,
    witness: Witness,
    durable: Seen,
) -> io::Result<(mpsc::Sender<Write>, oneshot::Receiver<()>)> {
    let (sender, receiver) = mpsc::channel();
    let (closing, closed) = oneshot::channel();
    let marked = shared.committed().filter(|committed| committed.index < durable.log_end);
    let writer = Writer { engine, shared, witness, made: durable, marked, held: None, purge_to: None };
    thread::Builder::new().name("raft-log".into()).spawn(move || {
        writer.run(&receiver);
        drop(closing);
    })?;
    Ok((sender, closed))
}

struct Writer {
    engine: Arc<dyn LogEngine>,
    shared: Arc<Shared>,
    witness: Witness,
    /// How far log and vote were written, durable or not.
    made: Seen,
    /// The last committed entry in the marks.
    marked: Option<LogId>,
    /// Entries up to this one are purged as soon as a snapshot contains them.
    held: Option<LogId>,
    purge_to: Option<u64>,
}

impl Writer {
    fn run(mut self, receiver: &mpsc::Receiver<Write>) {
        loop {
            let first = if self.purge_to.is_some() {
                match receiver.try_recv() {
                    Ok(write) => Some(write),
                    Err(mpsc::TryRecvError::Empty) => None,
                    Err(mpsc::TryRecvError::Disconnected) => return self.close(),
                }
            } else {
                match receiver.recv_timeout(self.idle_wait()) {
                    Ok(write) => Some(write),
                    Err(mpsc::RecvTimeoutError::Timeout) => None,
                    Err(mpsc::RecvTimeoutError::Disconnected) => return self.close(),
                }
            };
            let result = match first {
                Some(first) => self.group(first, receiver),
                None => self.work_while_idle(),
            };
            if let Err(error) = result {
                // The failed write stops the core, and with it the process. Later callers see that the channel is closed.
                self.shared.report_durable(Err(chain(&error).into()));
                tracing::error!(%error, "the log cannot be written");
                return;
            }
        }
    }

    /// How long to wait for a write before there may be something else to do.
    fn idle_wait(&self) -> Duration {
        let is_marked = self.marked.is_some_and(|marked| marked.index + 1 >= self.made.log_end);
        match self.held {
            Some(_) => HELD_LOOK,
            None if is_marked => Duration::MAX,
            None => MARK_AFTER,
        }
    }

    fn work_while_idle(&mut self) -> Result<(), StoreError> {
        if self.held.is_some() || self.purge_to.is_some() {
            return self.purge_covered().and_then(|()| self.purge_slice());
        }
        if self.markable() <= self.marked {
            return Ok(());
        }
        self.put_marks().and_then(|()| self.engine.sync())
    }

    /// The last committed entry, if it is written here. A mark after the end of the log would look like a loss.
    fn markable(&self) -> Option<LogId> {
        self.shared.committed().filter(|committed| committed.index < self.made.log_end)
    }

    /// Marks everything that is committed, so that the next start can apply it before it has found a quorum. Among it is the certificate
    /// authority, which signs for a controller whose certificate has expired meanwhile (`trust::Keys::mend`).
    fn close(&mut self) {
        if let Err(error) = self.put_marks().and_then(|()| self.engine.sync()) {
            // The marks of the last group stand, and the leader says the rest.
            tracing::debug!(%error, "the last mark was not written");
        }
    }

    fn group(&mut self, first: Write, receiver: &mpsc::Receiver<Write>) -> Result<(), StoreError> {
        let mut reports = Vec::new();
        let mut written = None;
        let mut result = Ok(());
        for write in std::iter::once(first).chain(receiver.try_iter().take(GROUP_WRITES - 1)) {
            let made = match &result {
                Ok(()) => self.make(&write),
                Err(_) => Ok(()),
            };
            match write {
                Write::Append { ticket, flushed, .. } => {
                    written = Some(ticket);
                    reports.push(Report::Flushed(flushed));
                }
                Write::Truncate { done, .. }
                | Write::Vote { done, .. }
                | Write::Put { done, .. }
                | Write::NewestLayout { done } => {
                    reports.push(Report::Done(done));
                }
                Write::Purge { .. } => {}
            }
            result = result.and(made);
        }
        if result.is_ok() && !reports.is_empty() {
            result = self.put_marks().and_then(|()| self.sync()).and_then(|()| self.write_witness());
        }
        let told = result.as_ref().map_err(|error| chain(error)).copied();
        if told.is_ok() {
            self.shared.report_durable(Ok(self.made.log_end));
        }
        if let (Ok(()), Some(ticket)) = (&told, written) {
            self.shared.written(ticket);
        }
        for report in reports {
            report.send(&told);
        }
        result
    }

    fn sync(&self) -> Result<(), StoreError> {
        let _timed = metrics::FSYNC.time();
        self.engine.sync()
    }

    fn make(&mut self, write: &Write) -> Result<(), StoreError> {
        match write {
            Write::Append { entries, .. } => {
                // Entries that follow on a snapshot are written only once it is there: the log must have no gap.
                self.purge_covered()?;
                let records: Vec<_> =
                    entries.iter().map(|entry| (entry.log_id.index, record::encode_entry(entry))).collect();
                let timed = metrics::APPEND.time();
                self.engine.append(&records)?;
                drop(timed);
                metrics::APPENDED.add(records.len() as u64);
                metrics::APPENDED_BYTES.add(records.iter().map(|(_, bytes)| bytes.len() as u64).sum());
                self.made.log_end = records.last().map_or(self.made.log_end, |(index, _)| index + 1);
                Ok(())
            }
            Write::Truncate { first, .. } => {
                // The marks go first: a crash in between leaves more entries than marked, never fewer.
                self.made.log_end = self.made.log_end.min(*first);
                self.write_witness()?;
                self.witness.sync().map_err(|source| witness_error(&source))?;
                self.put_marks()?;
                self.engine.truncate_from(*first)
            }
            Write::Vote { vote, .. } => {
                self.made.term = vote.leader_id.term;
                self.engine.put(MetaKey::Vote, &record::encode_vote(vote))
            }
            Write::Put { key, value, .. } => self.engine.put(*key, value),
            Write::NewestLayout { .. } => self.engine.use_newest_layout(),
            Write::Purge { upto } => {
                self.held = self.held.max(Some(*upto));
                self.purge_covered()
            }
        }
    }

    /// Purges the entries that had to wait for a snapshot, if there is one by now. They are removed later, in slices.
    fn purge_covered(&mut self) -> Result<(), StoreError> {
        let Some(upto) = self.held.filter(|upto| self.shared.may_purge(*upto)) else { return Ok(()) };
        self.held = None;
        self.made.log_end = self.made.log_end.max(upto.index + 1);
        self.engine.put(MetaKey::Purged, &record::encode_log_id(&upto))?;
        self.put_marks()?;
        self.purge_to = self.purge_to.max(Some(upto.index));
        Ok(())
    }

    fn put_marks(&mut self) -> Result<(), StoreError> {
        self.marked = self.markable().or(self.marked);
        let committed = self.marked.as_ref().map(log_id_to_wire);
        self.engine.put(
            MetaKey::Marks,
            &record::encode_marks(&wire::StoreMarks { log_end: self.made.log_end, committed }),
        )
    }

    /// Writes to the witness file. `made` must be durable, or about to become less.
    fn write_witness(&self) -> Result<(), StoreError> {
        self.witness.write(self.made).map_err(|source| witness_error(&source))
    }

    fn purge_slice(&mut self) -> Result<(), StoreError> {
        if let Some(last) = self.purge_to
            && !self.engine.purge_to(last, PURGE_SLICE)?
        {
            self.purge_to = None;
        }
        Ok(())
    }
}

fn witness_error(source: &io::Error) -> StoreError {
    StoreError::Engine { act: "write the witness file", cause: source.to_string() }
}
