//! The audit log: who did what, from where, and what came of it. One JSON line for each write and each refusal.
//!
//! ```text
//!  writes ---note---> queue (bounded) --> files under data_dir/audit: line, line, line ... | next file | head
//!  refusals --------^   full: a write waits, a refusal is counted       each line holds the hash of the one before
//! ```
//! Each controller keeps the log of what it decided itself: mostly the leader. Secrets are never passed to this module. Lines are on disk
//! within a second; a kill -9 may lose the last of them, never older ones. While the log cannot be written, entries wait in memory; those
//! that are lost then are counted in a line of the log.

mod act;
mod begun;
mod chain;
mod files;
#[cfg(test)]
mod tests;
mod unwritten;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dunlin_model::{Timestamp, VmId, causes};
use dunlin_state::{State, Write};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

pub use begun::Begun;
pub use chain::Line;
pub use files::{AuditError, Checked, Files, Wanted, list, verify};

use crate::caller::Caller;
use crate::{clock, metrics};

/// Lines that may wait for the disk: at 10,000 writes a second, half a second of them.
const QUEUE_MAX: usize = 4_096;
/// Lines written at once.
const BATCH_MAX: usize = 1_024;
/// How often lines are synced to disk, and the head is written after them.
const SYNC_EVERY: Duration = Duration::from_secs(1);
/// Refusals of unknown callers that get an entry, per second. Further ones are only counted in a later entry: the log has a limited size,
/// and a flood of refusals must not push older lines out.
const REFUSALS_PER_S_MAX: u64 = 20;

/// Longest name or path in a line, bytes: names of objects have 63, and the longest path of the API some 200.
const TEXT_BYTES_MAX: usize = 256;

/// An operation that was carried out or refused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Entry {
    pub at: Timestamp,
    /// Name of the user or in the certificate; empty for an unknown caller.
    pub who: String,
    /// How the caller was recognised, such as `certificate` or `token`.
    pub via: String,
    pub from: String,
    /// The right that was needed, or the name of a call that is no write.
    pub verb: String,
    /// For a write: what was done, such as `pause` or `migrate`. Lines of releases before 0.4 have none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub act: String,
    /// What the act was done with, such as the destination of a migration.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub kind: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// For a write: the UID of the VM that it is about, or whose snapshot, backup, migration or task it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<VmId>,
    /// `ok`, or a code of the public error table.
    pub outcome: String,
    pub correlation: String,
    /// Number of refusals before this one that have no entry of their own. With the outcome `missing`: number of entries that could not be
    /// written, the first of them at the time of this one.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unwritten: u64,
}

/// Shortens a text to `TEXT_BYTES_MAX`: even unknown callers choose it, and must not make lines long.
fn cut(text: &str) -> &str {
    let whole = |end: &usize| text.is_char_boundary(*end);
    &text[..(0..=text.len().min(TEXT_BYTES_MAX)).rev().find(whole).unwrap_or(0)]
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Entry {
    /// An entry for what a caller does now.
    pub fn of(caller: &Caller, verb: &str) -> Self {
        Self {
            at: clock::now(),
            who: caller.name.clone(),
            via: caller.via.as_str().to_owned(),
            from: caller.from.clone(),
            verb: verb.to_owned(),
            act: String::new(),
            detail: String::new(),
            kind: String::new(),
            name: String::new(),
            project: None,
            vm: None,
            outcome: "ok".to_owned(),
            correlation: caller.correlation.clone(),
            unwritten: 0,
        }
    }

    /// Adds the object that it is done to.
    pub fn about(self, kind: &str, name: &str, project: Option<String>) -> Self {
        Self { kind: kind.to_owned(), name: cut(name).to_owned(), project, ..self }
    }

    /// Adds the act of a write that is about to be applied to `state`.
    pub fn with_act(self, state: &State, write: &Write) -> Self {
        let act::Description { act, detail } = act::describe(state, write);
        Self { act: act.to_owned(), detail: cut(&detail).to_owned(), vm: act::vm_of(state, write), ..self }
    }

    /// Sets the outcome: `ok`, or the code of an error.
    pub fn with_outcome(self, outcome: &str) -> Self {
        Self { outcome: outcome.to_owned(), ..self }
    }
}

enum Order {
    Note(Box<Entry>),
    /// Answered once everything before it is on disk.
    Sync(oneshot::Sender<()>),
}

/// Passes entries to the task that writes the audit log.
#[derive(Clone, Debug)]
pub struct Audit {
    queue: mpsc::Sender<Order>,
    refusals: Arc<Mutex<Refusals>>,
    kept: watch::Receiver<Kept>,
}

/// What waits until the log can be written again.
#[derive(Debug, Default)]
struct Kept {
    entries: usize,
    /// Why it cannot; empty when it can.
    trouble: String,
}

#[derive(Debug, Default)]
struct Refusals {
    second: u64,
    written: u64,
    unwritten: u64,
}

impl Audit {
    /// Starts the task that writes to `files`. It ends, with everything on disk, when the last clone of this is dropped.
    pub fn start(files: Files) -> Self {
        let (queue, orders) = mpsc::channel(QUEUE_MAX);
        let (tell, kept) = watch::channel(Kept::default());
        tokio::spawn(keep(files, orders, tell));
        Self { queue, refusals: Arc::default(), kept }
    }

    /// Adds an entry. Waits when the disk cannot keep up.
    pub async fn note(&self, entry: Entry) {
        metrics::AUDIT_LINES.inc();
        if self.queue.send(Order::Note(Box::new(entry))).await.is_err() {
            tracing::error!("the audit log has stopped; an entry was not written");
        }
    }

    /// Begins the entry of an operation that may happen even if its caller leaves.
    pub fn begin(&self, entry: Entry) -> Begun<'_> {
        Begun::new(self, entry)
    }

    /// Adds the entry of a refusal. Never waits: if the queue is full, the refusal is only counted in a later entry.
    pub fn refusal(&self, mut entry: Entry) {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        let second = entry.at.0 / 1_000;
        if refusals.second != second {
            (refusals.second, refusals.written) = (second, 0);
        }
        let unknown = entry.who.is_empty();
        if unknown && refusals.written >= REFUSALS_PER_S_MAX {
            refusals.unwritten += 1;
            metrics::AUDIT_UNWRITTEN.inc();
            return;
        }
        entry.unwritten = refusals.unwritten;
        match self.queue.try_send(Order::Note(Box::new(entry))) {
            Ok(()) => {
                metrics::AUDIT_LINES.inc();
                refusals.unwritten = 0;
                refusals.written += u64::from(unknown);
            }
            Err(_) => {
                metrics::AUDIT_UNWRITTEN.inc();
                refusals.unwritten += 1;
            }
        }
    }

    /// Number of entries that wait for the disk.
    pub fn waiting(&self) -> usize {
        QUEUE_MAX - self.queue.capacity() + self.kept.borrow().entries
    }

    /// Why the log cannot be written; empty while it can.
    pub fn trouble(&self) -> String {
        self.kept.borrow().trouble.clone()
    }

    /// Returns when all entries that were added before can be read, or cannot be written for now.
    pub async fn written(&self) {
        let (done, wait) = oneshot::channel();
        if self.queue.send(Order::Sync(done)).await.is_ok() {
            let _ = wait.await;
        }
    }
}

async fn keep(mut files: Files, mut orders: mpsc::Receiver<Order>, kept: watch::Sender<Kept>) {
    let mut due = tokio::time::interval(SYNC_EVERY);
    let mut batch = Vec::new();
    loop {
        let open = tokio::select! {
            count = orders.recv_many(&mut batch, BATCH_MAX) => count > 0,
            _ = due.tick() => true,
        };
        let (mut lines, mut waiting) = (Vec::new(), Vec::new());
        for order in batch.drain(..) {
            match order {
                Order::Note(entry) => lines.push(*entry),
                Order::Sync(done) => waiting.push(done),
            }
        }
        // Trouble is over once everything is on disk.
        let in_trouble = !kept.borrow().trouble.is_empty();
        let sync = in_trouble || lines.is_empty() || !waiting.is_empty() || !open;
        let worked = tokio::task::spawn_blocking(move || {
            let appended = files.append(lines);
            // Also when no more can be written: what was written before is to be on disk.
            let synced = if sync { files.sync() } else { Ok(()) };
            (files, appended.and(synced))
        });
        let Ok((back, result)) = worked.await else { return };
        files = back;
        // The fleet goes on: an audit disk that is full must not stop it.
        let trouble = result.err().map(|error| causes::chain(&error)).unwrap_or_default();
        kept.send_replace(Kept { entries: files.waiting(), trouble: trouble.clone() });
        match (in_trouble, !trouble.is_empty()) {
            (false, true) => tracing::error!(%trouble, "the audit log cannot be written; entries are kept"),
            (true, false) => tracing::info!("the audit log can be written again"),
            _ => {}
        }
        for done in waiting {
            // Whoever has stopped waiting needs no answer.
            let _ = done.send(());
        }
        if !open {
            return;
        }
    }
}
