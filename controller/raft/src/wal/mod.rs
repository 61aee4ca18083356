//! The write-ahead log: records in files that are only ever appended to.
//!
//! ```text
//!   wal/00000000000000000007   Begin, the named values, then records as they come
//!   wal/00000000000000000008   ...                                           <- written to
//! ```
//! Nothing that was synced is ever written again, so a loss of power can only damage the end of the last file: it is read up to its first
//! incomplete frame. A file is begun once the one before it is synced, and deleted once all its records are purged and that is synced too.
//!
//! A damaged byte looks like such an end, and only the checks of the log store can tell them apart. So opening changes no file: the end is
//! cut off by the first write or sync, which a store that is refused never gets. What is cut off is kept in `wal/cut-off`.
//!
//! DECISION: sled rewrites pages as they fill, in places that it frees before their successors are durable, and writes large pages to files
//! that it never syncs. A log needs neither. The crate `raft-log` keeps the payloads of the current file in memory a second time, orders
//! records by term, which an engine does not know, and writes on a thread of its own behind ours.

mod frame;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use self::frame::{Frame, HEAD_BYTES, Kind};
use super::StoreError;
use super::engine::{LogEngine, MetaKey, Numbered};

/// Size at which a file is full: small enough that disk space comes back soon after a snapshot and that one file is read at
/// once, large enough that a new one is rare. One more record always fits.
const FILE_BYTES: u64 = 16 << 20;

/// The file with the bytes that were last cut off the log. Its name is no number, so no release reads it.
const CUT_OFF: &str = "cut-off";

pub(super) struct Wal {
    dir: PathBuf,
    state: Mutex<State>,
}

/// What the files contain.
#[derive(Default)]
struct State {
    /// Where each record is. No record is in an older file than one with a lower number.
    places: BTreeMap<u64, Place>,
    values: BTreeMap<MetaKey, Vec<u8>>,
    /// The oldest first; the last one is written to.
    files: VecDeque<Segment>,
    /// What is unreadable at the end of the last file, until it is cut off.
    torn: Option<Vec<u8>>,
}

#[derive(Clone)]
struct Segment {
    sequence: u64,
    file: Arc<File>,
    bytes: u64,
}

#[derive(Clone, Copy)]
struct Place {
    sequence: u64,
    offset: u64,
    bytes: usize,
}

impl Wal {
    /// Opens the log in `dir`, or begins one.
    pub(super) fn open(dir: &Path) -> Result<Self, StoreError> {
        fs::create_dir_all(dir).map_err(|source| io_error("create", dir, source))?;
        let mut state = State::default();
        let mut found = sequences(dir)?;
        while let Some(sequence) = found.pop_front() {
            let path = path_of(dir, sequence);
            if state.files.back().is_some_and(|before| before.sequence + 1 != sequence) {
                return Err(damaged(dir, format!("the file before {} is missing", path.display())));
            }
            state.load(&path, sequence, found.is_empty())?;
        }
        let this = Self { dir: dir.to_owned(), state: Mutex::new(state) };
        let mut state = this.state();
        if state.files.is_empty() {
            this.begin(&mut state, 1)?;
        }
        drop(state);
        // A process may have been killed between creating a file or this folder, and syncing its name.
        sync_dir(dir)?;
        sync_dir(&dir.join(".."))?;
        Ok(this)
    }

    /// Does the last file end in bytes that cannot be read?
    pub(super) fn is_torn(&self) -> bool {
        self.state().torn.as_ref().is_some_and(|torn| !torn.is_empty())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of this lock panics: it guards files and maps only")
    }

    /// The first frames of a file. They repeat the named values, so that older files can be deleted.
    fn head(&self, state: &State, sequence: u64) -> Result<Vec<u8>, StoreError> {
        let mut head = Vec::new();
        self.encode(Kind::Begin, sequence, &[], &mut head)?;
        for (key, value) in &state.values {
            self.encode(Kind::Value, key.number(), value, &mut head)?;
        }
        Ok(head)
    }

    /// Cuts off the unreadable end of the last file, if it has one.
    fn repair(&self, state: &mut State) -> Result<(), StoreError> {
        let Some(torn) = &state.torn else { return Ok(()) };
        let Segment { sequence, file, bytes } = state.files.back().cloned().expect("an open log has a file");
        let kept = self.dir.join(CUT_OFF);
        // The end may be torn because the disk is full, which must not prevent a start.
        if let Err(error) = fs::write(&kept, torn) {
            tracing::warn!(file = %kept.display(), %error, "could not keep what is cut off the log");
        }
        // If nothing is left, power was lost while the file was begun.
        let head = if bytes == 0 { self.head(state, sequence)? } else { Vec::new() };
        let cut = file.set_len(bytes).and_then(|()| (&*file).write_all(&head)).and_then(|()| file.sync_all());
        cut.map_err(|source| io_error("shorten", &path_of(&self.dir, sequence), source))?;
        tracing::warn!(kept = %kept.display(), "removed an incomplete record at the end of the log");
        state.files.back_mut().expect("an open log has a file").bytes += head.len() as u64;
        state.torn = None;
        Ok(())
    }

    /// Begins the next file.
    fn begin(&self, state: &mut State, sequence: u64) -> Result<(), StoreError> {
        let path = path_of(&self.dir, sequence);
        let failed = |source| io_error("create", &path, source);
        let head = self.head(state, sequence)?;
        let mut file =
            OpenOptions::new().read(true).append(true).create_new(true).open(&path).map_err(failed)?;
        file.write_all(&head).and_then(|()| file.sync_all()).map_err(failed)?;
        sync_dir(&self.dir)?;
        state.files.push_back(Segment { sequence, file: Arc::new(file), bytes: head.len() as u64 });
        Ok(())
    }

    fn encode(&self, kind: Kind, number: u64, payload: &[u8], out: &mut Vec<u8>) -> Result<(), StoreError> {
        frame::encode(kind, number, payload, out)
            .ok_or_else(|| damaged(&self.dir, format!("record {number} has {} bytes", payload.len())))
    }

    /// Appends frames to the log. Returns the file and the offset there.
    fn write(&self, state: &mut State, frames: &[u8]) -> Result<(u64, u64), StoreError> {
        self.repair(state)?;
        let last = state.files.back().expect("an open log has a file");
        if last.bytes >= FILE_BYTES {
            let sequence = last.sequence;
            last.file.sync_data().map_err(|source| self.failed(sequence, source))?;
            self.begin(state, sequence + 1)?;
        }
        let last = state.files.back_mut().expect("an open log has a file");
        let written = (&*last.file).write_all(frames);
        let (sequence, offset) = (last.sequence, last.bytes);
        written.map_err(|source| self.failed(sequence, source))?;
        last.bytes += frames.len() as u64;
        Ok((sequence, offset))
    }

    fn write_one(
        &self,
        state: &mut State,
        kind: Kind,
        number: u64,
        payload: &[u8],
    ) -> Result<(), StoreError> {
        let mut frames = Vec::new();
        self.encode(kind, number, payload, &mut frames)?;
        self.write(state, &frames).map(drop)
    }

    fn failed(&self, sequence: u64, source: io::Error) -> StoreError {
        io_error("write", &path_of(&self.dir, sequence), source)
    }
}

impl State {
    /// Reads a file. Only the last one may end with an incomplete frame, which was never synced.
    fn load(&mut self, path: &Path, sequence: u64, is_last: bool) -> Result<(), StoreError> {
        let failed = |act| move |source| io_error(act, path, source);
        let file = OpenOptions::new().read(true).append(true).open(path).map_err(failed("open"))?;
        let bytes = fs::read(path).map_err(failed("read"))?;
        let mut offset = 0;
        while let Some(frame) = frame::decode(&bytes[offset..]) {
            if (frame.kind == Kind::Begin) != (offset == 0) {
                break;
            }
            self.take(&frame, sequence, offset as u64);
            offset += HEAD_BYTES + frame.payload.len();
        }
        if offset < bytes.len() || offset == 0 {
            if !is_last {
                let what = format!("{} is unreadable from byte {offset} on", path.display());
                return Err(damaged(path, what));
            }
            tracing::warn!(file = %path.display(), offset, length = bytes.len(), "the log is unreadable from this byte on");
            self.torn = Some(bytes[offset..].to_vec());
        }
        self.files.push_back(Segment { sequence, file: Arc::new(file), bytes: offset as u64 });
        Ok(())
    }

    fn take(&mut self, frame: &Frame<'_>, sequence: u64, offset: u64) {
        let Frame { kind, number, payload } = *frame;
        match kind {
            Kind::Begin => {}
            Kind::Record => {
                self.places.insert(number, Place { sequence, offset, bytes: payload.len() });
            }
            Kind::Truncate => drop(self.places.split_off(&number)),
            Kind::Purge => self.places = self.places.split_off(&number.saturating_add(1)),
            // Values that only later releases know are ignored.
            Kind::Value => {
                if let Some(key) = MetaKey::from_number(number) {
                    self.values.insert(key, payload.to_vec());
                }
            }
        }
    }

    /// Number of files whose records are all purged.
    fn unwanted(&self) -> usize {
        let oldest = self.places.first_key_value().map_or(u64::MAX, |(_, place)| place.sequence);
        let written_to = self.files.len() - 1;
        self.files.iter().take(written_to).take_while(|file| file.sequence < oldest).count()
    }
}

impl LogEngine for Wal {
    fn append(&self, records: &[Numbered]) -> Result<(), StoreError> {
        let mut frames = Vec::new();
        for (number, record) in records {
            self.encode(Kind::Record, *number, record, &mut frames)?;
        }
        let mut state = self.state();
        let (sequence, mut offset) = self.write(&mut state, &frames)?;
        for (number, record) in records {
            state.places.insert(*number, Place { sequence, offset, bytes: record.len() });
            offset += (HEAD_BYTES + record.len()) as u64;
        }
        Ok(())
    }

    fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Numbered>, StoreError> {
        let mut bytes = 0;
        let wanted: Vec<_> = {
            let state = self.state();
            let first = state.files.front().map_or(0, |file| file.sequence);
            let fits = state.places.range(range).take_while(|(_, place)| {
                let had = bytes;
                bytes += place.bytes;
                had < max_bytes
            });
            let file = |place: &Place| {
                let at = usize::try_from(place.sequence - first).expect("a file in memory");
                Arc::clone(&state.files[at].file)
            };
            fits.map(|(number, place)| (*number, *place, file(place))).collect()
        };
        let read = |(number, place, file): (u64, Place, Arc<File>)| {
            let mut record = vec![0; place.bytes];
            let read = file.read_exact_at(&mut record, place.offset + HEAD_BYTES as u64);
            read.map_err(|source| io_error("read", &path_of(&self.dir, place.sequence), source))?;
            Ok((number, record))
        };
        wanted.into_iter().map(read).collect()
    }

    fn bounds(&self) -> Result<Option<(u64, u64)>, StoreError> {
        let state = self.state();
        let (first, last) = (state.places.first_key_value(), state.places.last_key_value());
        Ok(first.zip(last).map(|((first, _), (last, _))| (*first, *last)))
    }

    fn truncate_from(&self, first: u64) -> Result<(), StoreError> {
        let mut state = self.state();
        if state.places.range(first..).next().is_some() {
            self.write_one(&mut state, Kind::Truncate, first, &[])?;
            state.places.split_off(&first);
        }
        Ok(())
    }

    fn purge_to(&self, last: u64, limit: u64) -> Result<bool, StoreError> {
        let mut state = self.state();
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let Some(upto) = state.places.range(..=last).take(limit).last().map(|(number, _)| *number) else {
            return Ok(false);
        };
        self.write_one(&mut state, Kind::Purge, upto, &[])?;
        state.places = state.places.split_off(&(upto + 1));
        Ok(state.places.range(..=last).next().is_some())
    }

    fn put(&self, key: MetaKey, value: &[u8]) -> Result<(), StoreError> {
        let mut state = self.state();
        self.write_one(&mut state, Kind::Value, key.number(), value)?;
        state.values.insert(key, value.to_vec());
        Ok(())
    }

    fn get(&self, key: MetaKey) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.state().values.get(&key).cloned())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let (last, unwanted) = {
            let mut state = self.state();
            self.repair(&mut state)?;
            (state.files.back().cloned().expect("an open log has a file"), state.unwanted())
        };
        last.file.sync_data().map_err(|source| self.failed(last.sequence, source))?;
        // The sync has also made their purge durable.
        for _ in 0..unwanted {
            let gone = self.state().files.pop_front().expect("it was counted");
            let path = path_of(&self.dir, gone.sequence);
            fs::remove_file(&path).map_err(|source| io_error("remove", &path, source))?;
        }
        Ok(())
    }
}

/// The numbers of the files in `dir`, in their order.
fn sequences(dir: &Path) -> Result<VecDeque<u64>, StoreError> {
    let mut found = Vec::new();
    for item in fs::read_dir(dir).map_err(|source| io_error("list", dir, source))? {
        let name = item.map_err(|source| io_error("list", dir, source))?.file_name();
        found.extend(name.to_str().and_then(|name| name.parse::<u64>().ok()));
    }
    found.sort_unstable();
    Ok(found.into())
}

fn path_of(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:020}"))
}

/// A new file is durable only once its folder is synced.
fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    File::open(dir).and_then(|folder| folder.sync_all()).map_err(|source| io_error("sync", dir, source))
}

fn io_error(act: &'static str, path: &Path, source: io::Error) -> StoreError {
    StoreError::Io { act, path: path.to_owned(), source }
}

fn damaged(path: &Path, what: String) -> StoreError {
    StoreError::Damaged { path: path.to_owned(), what }
}
