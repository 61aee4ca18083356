//! The files of the audit log. Lines are only appended; a large file is followed by a new one, and the oldest files are deleted.
//!
//! ```text
//!  data_dir/audit/00000000000000000001.jsonl   named by the number of its first line
//!                 00000000000000020417.jsonl
//!                 head                         number and hash of the last line known to be on disk
//!                 unwritten                    empty; there while entries wait because the log cannot be written
//! ```

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use dunlin_model::{Timestamp, VmId};

use super::Entry;
use super::chain::{BEGINNING, Head, Line, follows, open, seal};
use super::unwritten::{self, MISSING};
use crate::clock;

/// Size from which on a new file is begun, bytes; some 30,000 lines.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// Lines are collected up to this many bytes and written at once: a system call takes longer than to format a line.
const WRITE_BYTES: usize = 64 << 10;
/// Files kept: 128 MiB in all, half a million lines.
const FILES_MAX: usize = 16;
/// Tells whoever opens the log next that entries were lost with the process that kept them. It is empty: a full disk has room for it.
const UNWRITTEN: &str = "unwritten";

/// Why the audit log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    #[error("cannot use the audit log {path}")]
    Io {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

/// The audit log of one controller, opened for writing.
#[derive(Debug)]
pub struct Files {
    dir: PathBuf,
    controller: u64,
    head: Head,
    current: Option<(File, u64)>,
    /// Part of a line may be behind the last whole one of the current file.
    torn: bool,
    unsynced: bool,
    waiting: VecDeque<Entry>,
    /// The file [`UNWRITTEN`] is there.
    marked: bool,
}

fn at(path: &Path) -> impl FnOnce(std::io::Error) -> AuditError {
    let path = path.to_owned();
    move |source| AuditError::Io { path, source }
}

/// Cuts off what is behind the whole lines, and goes on there.
fn cut(file: &mut File, size: u64) -> std::io::Result<()> {
    file.set_len(size)?;
    file.seek(SeekFrom::Start(size)).map(drop)
}

/// The paths of all log files, the oldest first.
fn files(dir: &Path) -> Result<Vec<PathBuf>, AuditError> {
    let entries = std::fs::read_dir(dir).map_err(at(dir))?;
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "jsonl"));
    files.sort();
    Ok(files)
}

/// The complete lines of one file, and how many bytes they take. Leaves out an incomplete last line, which a crash may leave. Does not
/// check the lines.
fn lines(path: &Path) -> Result<(Vec<String>, u64), AuditError> {
    let bytes = std::fs::read(path).map_err(at(path))?;
    let whole = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let text = String::from_utf8_lossy(&bytes[..whole]);
    Ok((text.split_terminator('\n').map(str::to_owned).collect(), whole as u64))
}

impl Files {
    /// Opens the log in a data directory, to continue after its last complete line. Cuts off an incomplete line after that.
    pub fn open(data_dir: &Path, controller: u64) -> Result<Self, AuditError> {
        let dir = data_dir.join("audit");
        std::fs::create_dir_all(&dir).map_err(at(&dir))?;
        let beginning = Head { seq: 0, hash: BEGINNING.to_owned() };
        let mut log = Self {
            dir,
            controller,
            head: beginning,
            current: None,
            torn: false,
            unsynced: false,
            waiting: VecDeque::new(),
            marked: false,
        };
        if let Ok(since) = std::fs::metadata(log.dir.join(UNWRITTEN)).and_then(|mark| mark.modified()) {
            log.marked = true;
            log.waiting.push_back(unwritten::missing(clock::at(since), None));
        }
        if let Some(newest) = files(&log.dir)?.pop() {
            let (whole, kept) = lines(&newest)?;
            let mut file = OpenOptions::new().write(true).open(&newest).map_err(at(&newest))?;
            let size = file.metadata().map_err(at(&newest))?.len();
            if size > kept {
                tracing::warn!(bytes = size - kept, "removed an incomplete last line from the audit log");
                file.set_len(kept).map_err(at(&newest))?;
            }
            file.seek(SeekFrom::End(0)).map_err(at(&newest))?;
            log.current = Some((file, kept));
            log.head = log.last_head(&newest, whole.last())?;
        }
        Ok(log)
    }

    /// The head that the next line continues. If the last line is missing or damaged, it is the one noted on disk, so that the log goes on;
    /// `verify` reports the damage.
    fn last_head(&self, newest: &Path, last: Option<&String>) -> Result<Head, AuditError> {
        if let Some((line, hash)) = last.and_then(|text| open(text).ok()) {
            return Ok(Head { seq: line.seq, hash });
        }
        let noted = read_head(&self.dir)?;
        let first =
            newest.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| stem.parse::<u64>().ok());
        let before = Head { seq: first.unwrap_or(1) - 1, hash: BEGINNING.to_owned() };
        Ok(noted.unwrap_or(before))
    }

    /// Adds lines. They are with the kernel when it returns, and on disk after [`Files::sync`].
    /// What cannot be written is kept, and comes first the next time.
    pub(super) fn append(&mut self, entries: impl IntoIterator<Item = Entry>) -> Result<(), AuditError> {
        // Those that wait go first: the new ones may need their place.
        let before = self.write_waiting();
        entries.into_iter().for_each(|entry| unwritten::add(&mut self.waiting, entry));
        let result = before.and_then(|()| self.write_waiting());
        if result.is_err() && !self.marked {
            self.marked = File::create_new(self.dir.join(UNWRITTEN)).is_ok();
        }
        result
    }

    /// Entries that could not be written yet.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    fn write_waiting(&mut self) -> Result<(), AuditError> {
        while !self.waiting.is_empty() {
            let (mut text, mut head) = (String::new(), self.head.clone());
            let mut count = 0;
            for entry in &self.waiting {
                let line;
                (line, head) = seal(&head, self.controller, entry);
                text.push_str(&line);
                count += 1;
                if text.len() >= WRITE_BYTES {
                    break;
                }
            }
            self.write(&text, &head)?;
            self.waiting.drain(..count);
        }
        Ok(())
    }

    /// Appends complete lines, all or none. `head` is that of the last one.
    fn write(&mut self, lines: &str, head: &Head) -> Result<(), AuditError> {
        let (dir, first) = (self.dir.clone(), self.head.seq + 1);
        let (file, size) = self.writable(first)?;
        if let Err(error) = file.write_all(lines.as_bytes()) {
            // A part of them may be there. Where it cannot be cut off now, it is before the next write.
            self.torn = cut(file, *size).is_err();
            return Err(at(&dir)(error));
        }
        *size += lines.len() as u64;
        self.head = head.clone();
        self.unsynced = true;
        Ok(())
    }

    fn writable(&mut self, seq: u64) -> Result<&mut (File, u64), AuditError> {
        if self.current.as_ref().is_some_and(|(_, size)| *size >= FILE_BYTES_MAX) {
            self.sync()?;
            self.current = None;
        }
        if self.current.is_none() {
            let path = self.dir.join(format!("{seq:020}.jsonl"));
            let file = OpenOptions::new().append(true).create(true).open(&path).map_err(at(&path))?;
            let mut old = files(&self.dir)?;
            old.truncate(old.len().saturating_sub(FILES_MAX));
            for path in old {
                std::fs::remove_file(&path).map_err(at(&path))?;
            }
            self.current = Some((file, 0));
        }
        let current = self.current.as_mut().expect("it was opened right above");
        if self.torn {
            cut(&mut current.0, current.1).map_err(at(&self.dir))?;
            self.torn = false;
        }
        Ok(current)
    }

    /// Syncs all lines to disk, and then the head, so that the head is never ahead of them. A sync that failed is repeated.
    pub(super) fn sync(&mut self) -> Result<(), AuditError> {
        if !self.unsynced {
            return Ok(());
        }
        if let Some((file, _)) = &self.current {
            file.sync_data().map_err(at(&self.dir))?;
        }
        if self.marked && self.waiting.is_empty() {
            // Nothing can be lost any more, even if the head finds no room yet.
            let mark = self.dir.join(UNWRITTEN);
            // One that stays is tried again with the next lines.
            let _ = std::fs::remove_file(&mark);
            self.marked = mark.exists();
        }
        let (path, fresh) = (self.dir.join("head"), self.dir.join("head.new"));
        let text = serde_json::to_vec(&self.head).expect("a head is JSON");
        // The directory is not synced: if a power cut loses the new file, the previous head is still right.
        let mut file = File::create(&fresh).map_err(at(&fresh))?;
        file.write_all(&text).and_then(|()| file.sync_data()).map_err(at(&fresh))?;
        std::fs::rename(&fresh, &path).map_err(at(&path))?;
        self.unsynced = false;
        Ok(())
    }
}

fn read_head(dir: &Path) -> Result<Option<Head>, AuditError> {
    let path = dir.join("head");
    match std::fs::read(&path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(at(&path)(error)),
    }
}

/// A filter for lines. Empty texts match everything.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    pub user: String,
    pub verb: String,
    pub outcome: String,
    /// Name of a VM, or `PROJECT/NAME` of a deleted one.
    pub vm: String,
    /// The VM that has this name now. Its lines match whatever it was called then.
    pub vm_uid: Option<VmId>,
    pub since_ms: u64,
    pub limit: usize,
    /// The oldest lines after this number. None: the newest lines.
    pub after: Option<u64>,
}

impl Wanted {
    fn takes(&self, line: &Line) -> bool {
        let is = |wanted: &str, is: &str| wanted.is_empty() || wanted == is;
        let Line { seq, entry, .. } = line;
        // The name in a certificate begins with its role: `admin/ada`.
        let without_role = entry.who.split_once('/').map_or(entry.who.as_str(), |(_, name)| name);
        (is(&self.user, &entry.who) || self.user == without_role)
            && (is(&self.verb, &entry.verb) || self.verb == entry.act)
            && is(&self.outcome, &entry.outcome)
            && (self.vm.is_empty() || self.is_of_vm(entry))
            && entry.at.0 >= self.since_ms
            && self.after.is_none_or(|after| *seq > after)
    }

    fn is_of_vm(&self, entry: &Entry) -> bool {
        if let Some((wanted, about)) = self.vm_uid.zip(entry.vm) {
            return wanted == about;
        }
        // The VM is gone, or the line is no write, or is from an older release.
        let is_named = |name: &str| match self.vm.split_once('/') {
            Some((project, short)) => {
                entry.project.as_deref() == Some(project)
                    && (name == short || name == format!("{project}.{short}"))
            }
            None => name == self.vm,
        };
        let is_in_detail = entry.detail.strip_prefix("vm ").is_some_and(is_named)
            || entry.act == "create" && entry.detail.split(", ").any(is_named);
        is_in_detail || entry.kind == "Vm" && is_named(&entry.name)
    }
}

/// The matching lines of the log in a data directory, oldest first, each with its time, ms. Lines that cannot be read are left out.
pub fn list(data_dir: &Path, wanted: &Wanted) -> Result<Vec<(u64, String)>, AuditError> {
    let mut found = Vec::new();
    let mut all = files(&data_dir.join("audit"))?;
    let newest_first = wanted.after.is_none();
    if newest_first {
        all.reverse();
    }
    for path in all {
        let (mut lines, _) = lines(&path)?;
        if newest_first {
            lines.reverse();
        }
        for text in lines {
            if let Ok((line, _)) = open(&text)
                && wanted.takes(&line)
            {
                found.push((line.entry.at.0, text));
            }
            if found.len() >= wanted.limit {
                break;
            }
        }
        if found.len() >= wanted.limit {
            break;
        }
    }
    if newest_first {
        found.reverse();
    }
    Ok(found)
}

/// What a check of the log has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    pub lines: u64,
    /// What is wrong with the lines, when anything is.
    pub broken: Option<String>,
    /// At least so many entries have no line, because the log could not be written.
    pub missing: u64,
    /// The time of the first of them.
    pub missing_since: Timestamp,
}

impl Checked {
    fn count(&mut self, entry: &Entry) {
        self.lines += 1;
        if entry.outcome == MISSING {
            if self.missing == 0 {
                self.missing_since = entry.at;
            }
            self.missing = self.missing.saturating_add(entry.unwritten);
        }
    }
}

/// Checks every line that is kept.
pub fn verify(data_dir: &Path) -> Result<Checked, AuditError> {
    let dir = data_dir.join("audit");
    let noted = read_head(&dir)?;
    let (mut head, mut found) = (None::<Head>, Checked::default());
    for path in files(&dir)? {
        for (number, text) in (1..).zip(lines(&path)?.0) {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let checked = open(&text).and_then(|(line, hash)| {
                if let Some(head) = &head {
                    follows(&line, head)?;
                } else if line.seq == 1 && line.prev != BEGINNING {
                    return Err("line 1 continues an earlier line".to_owned());
                }
                found.count(&line.entry);
                Ok(Head { seq: line.seq, hash })
            });
            match checked {
                Ok(next) => head = Some(next),
                Err(broken) => {
                    found.broken = Some(format!("{name}, line {number}: {broken}"));
                    return Ok(found);
                }
            }
        }
    }
    let last = head.as_ref().map_or(0, |head| head.seq);
    found.broken = match noted {
        Some(noted) if noted.seq > last => Some(format!(
            "it ends with line {last}, but line {} was written: lines are missing at the end",
            noted.seq
        )),
        Some(noted) if noted.seq == last && head.is_some_and(|head| head.hash != noted.hash) => {
            Some(format!("line {last} is not the one that was written"))
        }
        _ => None,
    };
    Ok(found)
}
