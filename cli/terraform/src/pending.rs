//! The objects that a run of Terraform has planned, and not yet created or changed.
//!
//! Each provider block has a process of its own, and may refer to what another one plans. So the processes of a run also keep a file
//! for each object in one folder. If that cannot be written, each still knows its own.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};

use dunlin_model::{Kind, Name};

/// Index of `starttime` among the fields of `/proc/PID/stat` that follow the command.
const START_TIME_FIELD: usize = 19;

#[derive(Debug, Default)]
pub(crate) struct Pending {
    /// Tells this run from all others on the machine.
    pub(crate) run: String,
    folder: PathBuf,
    own: BTreeSet<(Kind, String)>,
}

impl Pending {
    /// Joins the run that has started this process, and removes the folders of runs that have ended.
    pub(crate) fn open(data_dir: &Path) -> Self {
        let runs = data_dir.join("dunlin-runs");
        for run in file_names(&runs) {
            if run.split_once('-').is_some_and(|(pid, _)| run_of(pid) != run) {
                let _ = fs::remove_dir_all(runs.join(run));
            }
        }
        let run = run_of(&parent_id().to_string());
        Self { folder: runs.join(&run), run, own: BTreeSet::new() }
    }

    pub(crate) fn insert(&mut self, kind: Kind, name: &str) {
        self.own.insert((kind, name.to_owned()));
        if let Some(file) = self.file(kind, name) {
            let _ = fs::create_dir_all(&self.folder).and_then(|()| fs::write(file, []));
        }
    }

    pub(crate) fn remove(&mut self, kind: Kind, name: &str) {
        self.own.remove(&(kind, name.to_owned()));
        let _ = self.file(kind, name).map(fs::remove_file);
    }

    pub(crate) fn contains(&self, kind: Kind, name: &str) -> bool {
        self.own.contains(&(kind, name.to_owned())) || self.file(kind, name).is_some_and(|file| file.exists())
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (Kind, String)> {
        let parse = |file: String| {
            let (kind, name) = file.split_once('.')?;
            Some((kind.parse().ok()?, name.to_owned()))
        };
        self.own.iter().cloned().chain(file_names(&self.folder).filter_map(parse))
    }

    /// None: the text is no name, and could lead out of the folder.
    fn file(&self, kind: Kind, name: &str) -> Option<PathBuf> {
        Some(self.folder.join(format!("{kind}.{}", name.parse::<Name>().ok()?)))
    }
}

/// The pid of Terraform with its start time, because every run in a container has the same pid.
fn run_of(pid: &str) -> String {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let started = stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(START_TIME_FIELD));
    format!("{pid}-{}", started.unwrap_or_default())
}

fn file_names(folder: &Path) -> impl Iterator<Item = String> + use<> {
    fs::read_dir(folder).into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().into_string().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_processes_of_a_run_share_their_plans() {
        let folder = tempfile::tempdir().unwrap();
        let ended = folder.path().join(format!("dunlin-runs/{}-0", parent_id()));
        fs::create_dir_all(&ended).unwrap();
        let mut first = Pending::open(folder.path());
        first.insert(Kind::SecurityGroup, "web.front");
        let second = Pending::open(folder.path());
        assert_eq!(second.all().collect::<Vec<_>>(), [(Kind::SecurityGroup, "web.front".to_owned())]);
        first.remove(Kind::SecurityGroup, "web.front");
        assert!(!second.contains(Kind::SecurityGroup, "web.front") && !ended.exists());
    }
}
