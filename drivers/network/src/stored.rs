//! Keeps the desired state for the next agent: a file with all of it, and a journal with later changes of the leader's table.
//!
//! Most changes are those of VMs on other hosts, and only add a line. The file is consistent without the journal, which release 0.4 does
//! not read: the leader sends what its digest lacks.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use dunlin_model::network::NetworkChange;
use serde::{Deserialize, Serialize};

use crate::desired::{Desired, Report};

/// Version of the file.
const VERSION: u32 = 1;
/// How many times as large as the file the journal may grow. It is read only when an agent starts.
const JOURNAL_PER_FILE: usize = 8;

#[derive(Serialize, Deserialize)]
struct Whole<D, R> {
    version: u32,
    /// Tells its journal from one that a crash has left of an earlier file.
    #[serde(default)]
    id: u128,
    desired: D,
    report: R,
}

#[derive(Serialize, Deserialize)]
struct Line {
    id: u128,
    digest: u64,
    changes: Vec<NetworkChange>,
}

/// A journal that can be continued.
#[derive(Debug)]
pub(crate) struct Journal {
    id: u128,
    /// What the file has besides the table.
    local: Vec<u8>,
    /// The file is rewritten once this is used up.
    room_bytes: usize,
}

/// What brings the disk up to date.
#[derive(Debug)]
pub(crate) enum Write {
    Replace(Vec<u8>),
    Append(Vec<u8>),
}

impl Write {
    /// Takes the unstored changes. Also returns the journal to go on with if the write succeeds.
    pub(crate) fn of(desired: &mut Desired, report: &Report, journal: Option<Journal>) -> (Self, Journal) {
        let local = local_part(desired, report);
        if let Some((changes, journal)) = desired.unstored.replace(Vec::new()).zip(journal)
            && journal.local == local
            && journal.room_bytes > 0
        {
            let mut line = encode(&Line { id: journal.id, digest: desired.digest, changes });
            line.push(b'\n');
            let room_bytes = journal.room_bytes.saturating_sub(line.len());
            return (Self::Append(line), Journal { room_bytes, ..journal });
        }
        let id = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let content = encode(&Whole { version: VERSION, id, desired, report });
        let journal = Journal { id, local, room_bytes: content.len() * JOURNAL_PER_FILE };
        (Self::Replace(content), journal)
    }

    pub(crate) fn carry_out(&self, path: &Path) -> io::Result<()> {
        match self {
            Self::Replace(content) => {
                replace(path, content)?;
                create(&journal_of(path)).map(drop)
            }
            Self::Append(line) => {
                let mut file = File::options().append(true).open(journal_of(path))?;
                file.write_all(line)?;
                file.sync_data()
            }
        }
    }
}

/// All fields are named, so that a new one cannot be forgotten here.
fn local_part(desired: &Desired, report: &Report) -> Vec<u8> {
    let Desired {
        resolved,
        storage_addresses,
        bmc_addresses,
        mounted,
        attachments,
        floating_lan,
        floating_conflicts,
        digest: _,
        table: _,
        unstored: _,
        generation: _,
        probes: _,
        blocked: _,
        throttled: _,
    } = desired;
    encode(&(
        resolved,
        storage_addresses,
        bmc_addresses,
        mounted,
        attachments,
        floating_lan,
        floating_conflicts,
        report,
    ))
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all keys are strings")
}

fn journal_of(path: &Path) -> PathBuf {
    path.with_extension("journal")
}

/// Only its owner can read it.
fn create(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Replaces a file, completely or not at all.
pub(crate) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let partial = path.with_extension("new");
    let mut file = create(&partial)?;
    file.write_all(content)?;
    file.sync_data()?;
    std::fs::rename(partial, path)
}

/// Without a file, this host has never had a managed network. The journal counts up to its first damaged line.
pub(crate) fn load(path: &Path) -> io::Result<(Desired, Report)> {
    let Whole { version, id, mut desired, report }: Whole<Desired, Report> = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Default::default()),
        content => serde_json::from_slice(&content?)?,
    };
    if version > VERSION {
        return Err(io::Error::other("it was written by a newer release"));
    }
    let journal = std::fs::read(journal_of(path)).unwrap_or_default();
    let lines = serde_json::Deserializer::from_slice(&journal).into_iter::<Line>().map_while(Result::ok);
    for line in lines.take_while(|line| line.id == id) {
        line.changes.into_iter().for_each(|change| drop(desired.table.apply(change)));
        desired.digest = line.digest;
    }
    Ok((desired, report))
}

#[cfg(test)]
mod tests {
    use dunlin_model::network::NetworkUpdate;

    use super::*;

    struct Agent {
        folder: tempfile::TempDir,
        desired: Desired,
        journal: Option<Journal>,
    }

    impl Agent {
        fn new() -> Self {
            Self { folder: tempfile::tempdir().unwrap(), desired: Desired::default(), journal: None }
        }

        fn file(&self) -> PathBuf {
            self.folder.path().join("networks.json")
        }

        /// Stores a new group, and checks what the next agent would find. Returns whether that has only added a line.
        fn appends(&mut self, digest: u64, complete: bool) -> bool {
            let group = NetworkChange::Group {
                name: format!("g{digest}").parse().unwrap(),
                value: Some(serde_json::from_str("{}").unwrap()),
            };
            self.desired.update(NetworkUpdate { complete, changes: vec![group], digest });
            let (write, journal) = Write::of(&mut self.desired, &Report::default(), self.journal.take());
            write.carry_out(&self.file()).unwrap();
            self.journal = Some(journal);
            assert_eq!(encode(&load(&self.file()).unwrap().0), encode(&self.desired));
            matches!(write, Write::Append(_))
        }
    }

    #[test]
    fn most_changes_only_add_a_line() {
        let mut agent = Agent::new();
        let rewrites = (0..100).filter(|digest| !agent.appends(*digest, false)).count();
        assert!((2..25).contains(&rewrites), "{rewrites}");
        assert!(!agent.appends(100, true));
        agent.desired.resolved.insert("controller".to_owned(), Default::default());
        assert!(!agent.appends(101, false));
    }

    #[test]
    fn a_torn_line_and_the_journal_of_an_earlier_file_are_ignored() {
        let mut agent = Agent::new();
        assert_eq!([1, 2, 3].map(|digest| agent.appends(digest, false)), [false, true, true]);
        let (file, journal) = (agent.file(), journal_of(&agent.file()));
        let lines = std::fs::read(&journal).unwrap();
        std::fs::write(&journal, &lines[..lines.len() - 5]).unwrap();
        assert_eq!(load(&file).unwrap().0.digest, 2);
        agent.appends(4, true);
        std::fs::write(&journal, lines).unwrap();
        assert_eq!(load(&file).unwrap().0.digest, 4);
    }
}
