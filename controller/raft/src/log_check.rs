//! Reads the log back, and checks at start whether it can be trusted.
//!
//! A crash can leave three things behind, and each is repaired here: entries after the last mark (never acknowledged; kept if complete,
//! otherwise dropped with a warning), entries that were purged but not yet removed, and a log that ends before the snapshot does. Anything
//! else is damage, and refused: a controller that forgets what it acknowledged can make the cluster forget it.

use std::ops::Range;
use std::path::Path;

use dunlin_proto::v1::StoreMarks;

use super::StoreError;
use super::engine::{LogEngine, MetaKey};
use super::record;
use super::types::{DecodeError, Entry, LogId, Vote, log_id_from_wire};
use super::witness::Seen;

/// Entries decoded at a time while checking: bounds the memory of a start.
const CHECK_BYTES: usize = 4 << 20;

/// A log that has passed the checks.
pub(super) struct Checked {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    /// All entries after `purged`, without a gap.
    pub(super) entries: Vec<Entry>,
    /// One past the last entry, or past the last purged one.
    pub(super) log_end: u64,
}

/// Reads and decodes entries.
pub(super) fn read(
    engine: &dyn LogEngine,
    range: Range<u64>,
    max_bytes: usize,
) -> Result<Vec<Entry>, ReadBack> {
    let records = engine.read(range, max_bytes).map_err(ReadBack::Engine)?;
    let decode = |(index, record)| {
        let entry = record::decode_entry(record).map_err(|source| ReadBack::Entry { index, source })?;
        if entry.log_id.index == index { Ok(entry) } else { Err(ReadBack::Misplaced { index }) }
    };
    records.into_iter().map(decode).collect()
}

/// Why an entry could not be read back.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadBack {
    #[error("{0}")]
    Engine(StoreError),
    #[error("entry {index} is unreadable: {source}")]
    Entry { index: u64, source: DecodeError },
    #[error("entry {index} contains the number of another entry")]
    Misplaced { index: u64 },
}

/// Checks the whole store. `applied` is the last entry in the snapshot, `seen` the content of the witness file.
pub(super) fn check(
    engine: &dyn LogEngine,
    path: &Path,
    applied: Option<LogId>,
    seen: Seen,
) -> Result<Checked, StoreError> {
    let damaged = |what: String| StoreError::Damaged { path: path.to_owned(), what };
    let Values { vote, purged, marks } = Values::read(engine, path)?;
    let committed = marks.committed.map(log_id_from_wire);
    if let Some(what) = missing_snapshot(purged, applied) {
        return Err(damaged(what));
    }
    let start = purged.map_or(0, |purged| purged.index + 1);
    let written = marks.log_end.max(seen.log_end);
    let entries = load(engine, path, start, written)?;
    let log_end = entries.last().map_or(start, |last| last.log_id.index + 1);
    if log_end < written {
        return Err(damaged(format!("the log ends at {log_end}, but was written up to {written}")));
    }
    let term = vote.map_or(0, |vote| vote.leader_id.term);
    if term < seen.term {
        return Err(damaged(format!(
            "its last vote is from term {term}, but it has voted in term {}",
            seen.term
        )));
    }
    if let Some(committed) = committed
        && committed.index >= log_end
        && applied.is_none_or(|applied| applied.index < committed.index)
    {
        return Err(damaged(format!(
            "entry {} was committed, but the log ends at {log_end}",
            committed.index
        )));
    }
    // A restored store has a snapshot and no vote. Its first election has to take a term after that of the snapshot.
    let vote = vote.or_else(|| applied.map(|last| Vote::new(last.leader_id.term, last.leader_id.node_id)));
    Ok(Checked { vote, committed, purged, entries, log_end })
}

/// The named values beside the entries.
struct Values {
    vote: Option<Vote>,
    purged: Option<LogId>,
    marks: StoreMarks,
}

impl Values {
    fn read(engine: &dyn LogEngine, path: &Path) -> Result<Self, StoreError> {
        let unreadable = |name: &str, error: DecodeError| {
            let what = format!("its {name} is unreadable: {error}");
            StoreError::Damaged { path: path.to_owned(), what }
        };
        let vote = engine.get(MetaKey::Vote)?.map(record::decode_vote).transpose();
        let vote = vote.map_err(|e| unreadable("vote", e))?;
        let purged = engine.get(MetaKey::Purged)?.map(record::decode_log_id).transpose();
        let purged = purged.map_err(|e| unreadable("purge mark", e))?;
        let marks = engine.get(MetaKey::Marks)?.map(record::decode_marks).transpose();
        let marks = marks.map_err(|e| unreadable("end mark", e))?.unwrap_or_default();
        Ok(Self { vote, purged, marks })
    }
}

/// Says that entries were purged which no snapshot contains. None if that is not so.
fn missing_snapshot(purged: Option<LogId>, applied: Option<LogId>) -> Option<String> {
    let purged = purged.filter(|purged| applied.is_none_or(|applied| applied.index < purged.index))?;
    let end = applied.map_or_else(
        || "there is no snapshot".into(),
        |applied| format!("the snapshot ends at {}", applied.index),
    );
    Some(format!("the log was purged up to {}, but {end}", purged.index))
}

/// All entries from `start` on. Those from `marked_end` on were never acknowledged: the first incomplete one ends the log.
fn load(engine: &dyn LogEngine, path: &Path, start: u64, marked_end: u64) -> Result<Vec<Entry>, StoreError> {
    let damaged = |what: String| StoreError::Damaged { path: path.to_owned(), what };
    let mut entries: Vec<Entry> = Vec::new();
    loop {
        let next = entries.last().map_or(start, |last| last.log_id.index + 1);
        let records = engine.read(next..u64::MAX, CHECK_BYTES)?;
        if records.is_empty() {
            return Ok(entries);
        }
        for (index, record) in records {
            let expected = entries.last().map_or(start, |last| last.log_id.index + 1);
            let trouble = if index == expected {
                match record::decode_entry(record) {
                    Ok(entry) if entry.log_id.index == index => {
                        entries.push(entry);
                        continue;
                    }
                    Ok(entry) => format!("entry {index} contains the number of entry {}", entry.log_id.index),
                    Err(error) => format!("entry {index} is unreadable: {error}"),
                }
            } else {
                format!("entries {expected} to {} are missing", index - 1)
            };
            if expected < marked_end {
                return Err(damaged(trouble));
            }
            tracing::warn!(
                entry = expected,
                trouble,
                "removed incomplete entries at the end of the log; they were never acknowledged"
            );
            engine.truncate_from(expected)?;
            return Ok(entries);
        }
    }
}
