//! Keeps the desired state for the next agent: a small file with what belongs to this host, and a journal of the leader's table.
//!
//! The journal begins with the whole table, and each later change adds a line. So a guest that starts rewrites only the small file. Older
//! releases have the table in the file, and only later changes in the journal. Release 0.5 reads both forms. Release 0.4 ignores the
//! journal, and gets the table from the leader.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use dunlin_model::network::NetworkChange;
use serde::{Deserialize, Serialize, Serializer};

use crate::desired::{Desired, Report};

/// Version of the file.
const VERSION: u32 = 1;
/// The ID of a journal that begins with the whole table.
const SELF_CONTAINED: u128 = 1;
/// How many times as large as its first line the journal may grow. It is read only when an agent starts.
const GROWTH_MAX: usize = 8;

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

/// What is on the disk. The default stands for files that have to be replaced.
#[derive(Debug, Default)]
pub(crate) struct Stored {
    file: Vec<u8>,
    digest: u64,
    /// The journal is rewritten once this is used up.
    room_bytes: usize,
}

/// What brings the disk up to date.
#[derive(Debug)]
pub(crate) struct Write {
    journal: Option<JournalWrite>,
    file: Option<Vec<u8>>,
}

#[derive(Debug)]
enum JournalWrite {
    Replace(Vec<u8>),
    Append(Vec<u8>),
}

impl Write {
    /// Takes the unstored changes. Also returns what is on the disk if the write succeeds.
    pub(crate) fn of(desired: &mut Desired, report: &Report, stored: &Stored) -> (Self, Stored) {
        let digest = desired.digest;
        let line = |changes| [encode(&Line { id: SELF_CONTAINED, digest, changes }), vec![b'\n']].concat();
        let journal = match desired.unstored.replace(Vec::new()).filter(|_| stored.room_bytes > 0) {
            Some(changes) if changes.is_empty() && digest == stored.digest => None,
            Some(changes) => Some(JournalWrite::Append(line(changes))),
            None => Some(JournalWrite::Replace(line(desired.table.clone().into_changes()))),
        };
        let room_bytes = match &journal {
            Some(JournalWrite::Replace(line)) => line.len() * GROWTH_MAX,
            Some(JournalWrite::Append(line)) => stored.room_bytes.saturating_sub(line.len()),
            None => stored.room_bytes,
        };
        let file = encode(&Whole { version: VERSION, id: SELF_CONTAINED, desired, report });
        (
            Self { journal, file: (file != stored.file).then(|| file.clone()) },
            Stored { file, digest, room_bytes },
        )
    }

    /// The journal comes first, because it has the rules of the NICs that the file names.
    pub(crate) fn carry_out(&self, path: &Path) -> io::Result<()> {
        match &self.journal {
            Some(JournalWrite::Replace(line)) => replace(&journal_of(path), line)?,
            Some(JournalWrite::Append(line)) => {
                let mut file = File::options().append(true).open(journal_of(path))?;
                file.write_all(line)?;
                file.sync_data()?;
            }
            None => {}
        }
        self.file.as_ref().map_or(Ok(()), |content| replace(path, content))
    }
}

/// Writes a field that is kept in the journal. Older releases refuse a file without it.
pub(crate) fn as_empty<T: Default + Serialize, S: Serializer>(
    _: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    T::default().serialize(serializer)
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
    use serde_json::json;

    use super::*;

    struct Agent {
        folder: tempfile::TempDir,
        desired: Desired,
        stored: Stored,
    }

    fn group(number: u64) -> NetworkChange {
        let value = Some(serde_json::from_str("{}").unwrap());
        NetworkChange::Group { name: format!("g{number}").parse().unwrap(), value }
    }

    impl Agent {
        fn new() -> Self {
            Self {
                folder: tempfile::tempdir().unwrap(),
                desired: Desired::default(),
                stored: Stored::default(),
            }
        }

        fn file(&self) -> PathBuf {
            self.folder.path().join("networks.json")
        }

        /// Stores the desired state, and checks what the next agent would find.
        fn store(&mut self) -> Write {
            let write;
            (write, self.stored) = Write::of(&mut self.desired, &Report::default(), &self.stored);
            write.carry_out(&self.file()).unwrap();
            let all = |desired: &Desired| encode(&(desired, desired.digest, &desired.table));
            assert_eq!(all(&load(&self.file()).unwrap().0), all(&self.desired));
            write
        }

        /// Stores a new group. Returns whether that has only added a line.
        fn appends(&mut self, digest: u64, complete: bool) -> bool {
            self.desired.update(NetworkUpdate { complete, changes: vec![group(digest)], digest });
            matches!(self.store(), Write { journal: Some(JournalWrite::Append(_)), file: None })
        }
    }

    #[test]
    fn most_changes_only_add_a_line_and_those_of_the_host_leave_the_table_alone() {
        let mut agent = Agent::new();
        let rewrites = (0..100).filter(|digest| !agent.appends(*digest, false)).count();
        assert!((2..25).contains(&rewrites), "{rewrites}");
        assert!(!agent.appends(100, true));
        agent.desired.resolved.insert("controller".to_owned(), Default::default());
        assert!(matches!(agent.store(), Write { journal: None, file: Some(_) }));
        assert!(!std::fs::read_to_string(agent.file()).unwrap().contains("g100"));
    }

    #[test]
    fn a_torn_line_is_ignored() {
        let mut agent = Agent::new();
        assert_eq!([1, 2, 3].map(|digest| agent.appends(digest, false)), [false, true, true]);
        let (file, journal) = (agent.file(), journal_of(&agent.file()));
        let lines = std::fs::read(&journal).unwrap();
        std::fs::write(&journal, &lines[..lines.len() - 5]).unwrap();
        assert_eq!(load(&file).unwrap().0.digest, 2);
    }

    #[test]
    fn the_files_of_an_older_release_are_read_and_only_with_their_own_journal() {
        let agent = Agent::new();
        let table = json!({"networks": {}, "groups": {"g1": {}}, "vms": {}, "hosts": {}, "controllers": []});
        let desired = json!({"digest": 1, "table": table, "resolved": {}, "attachments": {}});
        let whole = Whole { version: VERSION, id: 77, desired, report: Report::default() };
        std::fs::write(agent.file(), encode(&whole)).unwrap();
        for (id, groups) in [(77, 2), (SELF_CONTAINED, 1)] {
            let line = Line { id, digest: 2, changes: vec![group(2)] };
            std::fs::write(journal_of(&agent.file()), encode(&line)).unwrap();
            assert_eq!(load(&agent.file()).unwrap().0.table.groups.len(), groups);
        }
    }
}
