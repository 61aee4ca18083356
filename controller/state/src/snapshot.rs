//! Snapshots of the whole state as text: one line of JSON for the header, one for each entry, and one for the end. Both ways are streams.
//!
//! The history for watches is not included: after a restore they list again.

use std::io::{BufRead, Write};
use std::sync::Arc;

use dunlin_model::identity::Authority;
use dunlin_model::{
    ApiTokenId, Identity, Kind, Level, Object, Revision, Secret, TaskId, Timestamp, UserId, VmId,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use uuid::Uuid;

use crate::answers::Answer;
use crate::changes::History;
use crate::command::{PendingLink, SecondFactor};
use crate::draft::is_active;
use crate::names::own_names;
use crate::owners::Owners;
use crate::reserve::hosts_of;
use crate::state::{Fence, Listed, OrderFor, Token};
use crate::trust::{Counters, Holder};
use crate::{State, addresses};

/// Version of the encoding. A reader takes this and every older one. 2 added the owners of fields. 3 is the same for a cluster whose
/// feature level was raised: a release without levels refuses it, instead of dropping fields that it does not know.
pub const VERSION: u32 = 3;
/// Version for a cluster at the oldest feature level, whose state every release reads.
const VERSION_UNRAISED: u32 = 2;
/// Longest line that is read, bytes: one object, far larger than any valid one.
pub const LINE_MAX: u64 = 16 << 20;
/// A batch ends with the line that reaches this size. It takes milliseconds to parse, so a thread is worth starting for it.
const BATCH_BYTES: usize = 1 << 20;
/// Lines in a batch, so that a file of empty lines takes little memory too.
const BATCH_LINES_MAX: usize = 8_192;

/// Why a snapshot could not be written or read.
#[derive(Debug, Error)]
pub enum SnapshotError {
    /// The writer failed.
    #[error("writing a snapshot")]
    Write(#[source] std::io::Error),
    /// The reader failed.
    #[error("reading a snapshot")]
    Read(#[source] std::io::Error),
    /// A line is malformed.
    #[error("line {line} of the snapshot is malformed")]
    Malformed {
        /// Line number, from 1.
        line: u64,
        /// What is wrong with it.
        #[source]
        source: serde_json::Error,
    },
    /// It was written by a newer program.
    #[error("the snapshot has version {0}; this program reads up to {VERSION}")]
    Version(u32),
    /// It ends too early, or its parts do not fit each other.
    #[error("the snapshot is broken: {0}")]
    Broken(String),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Head { version: u32, index: u64, time: Timestamp, revision: Revision },
    Object(Arc<Object>),
    Fence(VmId, Fence),
    Order(TaskId, OrderFor),
    Token(String, Token),
    Counters(Counters),
    Authority(Box<Authority>),
    Holder(Identity, Holder),
    Password(UserId, Secret),
    SecondFactor(UserId, SecondFactor),
    LoginLink(Secret, PendingLink),
    Bearer(Secret, ApiTokenId),
    Answer(String, Answer),
    Owners(Kind, Uuid, Owners),
    LastVmId(u32),
    Sites(dunlin_model::PoolId, Arc<crate::site_records::Sites>),
    Hold(Uuid, (VmId, dunlin_model::PoolId)),
    End { lines: u64 },
}

/// Writes the state.
pub fn encode(state: &State, to: &mut impl Write) -> Result<(), SnapshotError> {
    let mut lines = 0;
    let mut put = |line: &Line| -> Result<(), SnapshotError> {
        lines += 1;
        serde_json::to_writer(&mut *to, line).map_err(|e| SnapshotError::Write(e.into()))?;
        to.write_all(b"\n").map_err(SnapshotError::Write)
    };
    let State { index, time, revision, .. } = *state;
    let version = if state.level() > Level::OLDEST { VERSION } else { VERSION_UNRAISED };
    put(&Line::Head { version, index, time, revision })?;
    state.objects.values().try_for_each(|object| put(&Line::Object(Arc::clone(object))))?;
    state.fences.iter().try_for_each(|(vm, fence)| put(&Line::Fence(*vm, *fence)))?;
    state.orders.iter().try_for_each(|(task, order)| put(&Line::Order(*task, *order)))?;
    state
        .owners
        .iter()
        .try_for_each(|((kind, uid), own)| put(&Line::Owners(*kind, *uid, Owners::clone(own))))?;
    state.tokens.iter().try_for_each(|(sha256, token)| put(&Line::Token(sha256.clone(), token.clone())))?;
    put(&Line::Counters(state.trust.counters))?;
    if *state.last_vm_id > 0 {
        put(&Line::LastVmId(*state.last_vm_id))?;
    }
    let authorities = state.trust.authorities.iter();
    authorities.cloned().try_for_each(|authority| put(&Line::Authority(Box::new(authority))))?;
    let holders = state.trust.holders.iter();
    holders.clone().try_for_each(|(who, holder)| put(&Line::Holder(who.clone(), holder.clone())))?;
    state.passwords.iter().try_for_each(|(user, hash)| put(&Line::Password(*user, hash.clone())))?;
    state
        .second_factors
        .iter()
        .try_for_each(|(user, factor)| put(&Line::SecondFactor(*user, factor.clone())))?;
    state.login_links.iter().try_for_each(|(hash, link)| put(&Line::LoginLink(hash.clone(), *link)))?;
    state.bearers.iter().try_for_each(|(hash, token)| put(&Line::Bearer(hash.clone(), *token)))?;
    state.sites.iter().try_for_each(|(pool, sites)| put(&Line::Sites(*pool, Arc::clone(sites))))?;
    state.holds.iter().try_for_each(|(hold, owner)| put(&Line::Hold(*hold, *owner)))?;
    let mut answers = state.answers.iter();
    answers.try_for_each(|(key, answer)| put(&Line::Answer(key.to_string(), answer.clone())))?;
    serde_json::to_writer(&mut *to, &Line::End { lines }).map_err(|e| SnapshotError::Write(e.into()))?;
    to.write_all(b"\n").map_err(SnapshotError::Write)?;
    to.flush().map_err(SnapshotError::Write)
}

/// Reads a state, completely or not at all.
pub fn decode(from: &mut impl BufRead) -> Result<State, SnapshotError> {
    assemble(batches(from).map(|batch| Ok(batch?.parse())))
}

/// Lines of a snapshot that follow each other. Batches can be parsed in any order, on any thread.
#[derive(Debug)]
pub struct Batch {
    lines: Vec<Vec<u8>>,
}

/// The lines of a [`Batch`], parsed.
pub struct ParsedBatch {
    lines: Vec<Result<Line, serde_json::Error>>,
}

impl std::fmt::Debug for ParsedBatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} lines", self.lines.len())
    }
}

/// Splits a snapshot into batches.
pub fn batches(from: &mut impl BufRead) -> impl Iterator<Item = Result<Batch, SnapshotError>> {
    std::iter::from_fn(move || Batch::read(from).map_err(SnapshotError::Read).transpose())
}

impl Batch {
    /// None: the input has ended.
    fn read(from: &mut impl BufRead) -> std::io::Result<Option<Self>> {
        let (mut lines, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES && lines.len() < BATCH_LINES_MAX {
            let mut line = Vec::new();
            if std::io::Read::take(&mut *from, LINE_MAX).read_until(b'\n', &mut line)? == 0 {
                break;
            }
            bytes += line.len();
            lines.push(line);
        }
        Ok((bytes > 0).then_some(Self { lines }))
    }

    /// Parses the lines. A malformed one is reported by [`assemble`].
    #[must_use]
    pub fn parse(&self) -> ParsedBatch {
        let parse = |text: &Vec<u8>| match serde_json::from_slice(text)? {
            // The parser leaves room for four items in every list. A clone has none to spare.
            Line::Object(parsed) => Ok(Line::Object(Arc::new(Object::clone(&parsed)))),
            line => Ok(line),
        };
        ParsedBatch { lines: self.lines.iter().map(parse).collect() }
    }
}

/// Builds the state from all batches of a snapshot, in their order.
pub fn assemble(
    batches: impl Iterator<Item = Result<ParsedBatch, SnapshotError>>,
) -> Result<State, SnapshotError> {
    let mut state = State::new();
    let mut count = 0;
    for batch in batches {
        for line in batch?.lines {
            let line = line.map_err(|source| SnapshotError::Malformed { line: count + 1, source })?;
            if let (Line::Head { .. }, true) | (Line::Object(_) | Line::End { .. }, false) =
                (&line, count > 0)
            {
                return Err(SnapshotError::Broken(format!("line {} is out of place", count + 1)));
            }
            if let Line::End { lines } = line {
                let whole = lines == count;
                // Only possible at the end: what a VM uses also depends on images, which come after it.
                crate::usage::count_anew(&mut state);
                state.copies = crate::usage::copies::Copies::of(&state);
                let broken = format!("it should have {lines} lines and has {count}");
                return if whole { Ok(state) } else { Err(SnapshotError::Broken(broken)) };
            }
            take_in(&mut state, line)?;
            count += 1;
        }
    }
    Err(SnapshotError::Broken(format!("it ends after {count} lines")))
}

fn take_in(state: &mut State, line: Line) -> Result<(), SnapshotError> {
    match line {
        Line::Head { version, .. } if version > VERSION => return Err(SnapshotError::Version(version)),
        Line::Head { index, time, revision, .. } => {
            (state.index, state.time, state.revision) = (index, time, revision);
            state.history = History::starting_at(revision);
        }
        Line::Object(mut object) => {
            if let Object::Backup(backup) = Arc::make_mut(&mut object) {
                state.share_spec(&mut backup.status);
            }
            insert(state, &object);
        }
        Line::Fence(vm, fence) => state.fences.insert(vm, fence),
        Line::Order(task, order) => state.orders.insert(task, order),
        Line::Token(sha256, token) => state.tokens.insert(sha256, token),
        Line::Counters(counters) => state.trust.counters = counters,
        Line::Authority(authority) => Arc::make_mut(&mut state.trust.authorities).push(*authority),
        Line::Holder(who, holder) => drop(state.trust.holders.insert(who, holder)),
        Line::Password(user, hash) => state.passwords.insert(user, hash),
        Line::SecondFactor(user, factor) => state.second_factors.insert(user, factor),
        Line::LoginLink(hash, link) => state.login_links.insert(hash, link),
        Line::Bearer(hash, token) => state.bearers.insert(hash, token),
        Line::Answer(key, answer) => state.answers.insert(&key, answer),
        Line::Owners(kind, uid, own) => crate::owners::store(state, (kind, uid), own),
        Line::Sites(pool, sites) => state.sites.insert(pool, sites),
        Line::Hold(hold, owner) => state.holds.insert(hold, owner),
        Line::LastVmId(id) => *state.last_vm_id = id,
        Line::End { .. } => {}
    }
    Ok(())
}

pub(crate) fn insert(state: &mut State, object: &Arc<Object>) {
    let key = (object.kind(), object.uid());
    for host in hosts_of(object) {
        match &**object {
            Object::Vm(vm) => state.by_host.insert((host, vm.metadata.uid)),
            Object::Migration(m) => state.moves.insert((host, m.metadata.uid)),
            _ => {}
        }
    }
    if let Object::Snapshot(snapshot) = &**object {
        state.kept.insert((snapshot.spec.vm, snapshot.metadata.uid));
    }
    if is_active(object) {
        state.active.insert(key);
    }
    state.labels.follow(None, Some(object));
    addresses::follow(&mut state.macs, None, Some(object));
    crate::claims::follow(&mut state.claims, None, Some(object));
    own_names::follow(&mut state.own_names, None, Some(object));
    state.names.insert((key.0, Listed(object.name().clone())), key.1);
    state.objects.insert(key, Arc::clone(object));
    crate::lookup::follow(state, None, Some(object));
}
