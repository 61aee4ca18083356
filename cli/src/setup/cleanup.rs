//! The local part of `leave`: stops the services, and removes what they and the set-up have created. Other files stay.

use std::path::{Path, PathBuf};
use std::{fs, io};

use dunlin_agent::departure;
use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_commands::verbs::context;
use dunlin_pki::{Clock, write_private};
use serde::{Deserialize, Serialize};

use super::service::Service;
use super::steps;

/// The names of everything that a controller creates in its data directory.
const CONTROLLER_ENTRIES: &[&str] =
    &["tls", "raft", "blobs", "history", "audit", "admin", "libvirt-sock", "libvirt-sock-ro"];
/// The extensions that entries of the daemons may have.
const EXTENSIONS: [&str; 5] = ["pem", "json", "journal", "key", "sock"];

/// A cleanup under way. It is stored, because half-deleted data no longer shows that the checks have passed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Cleanup {
    /// Makes the names of kept folders unique.
    begun_ms: u64,
    keeps_data: bool,
}

impl Cleanup {
    pub(super) fn begin(service: &Service, keeps_data: bool) -> Result<Self, Failure> {
        let cleanup = Self { begun_ms: Clock::system().now().0, keeps_data };
        write_private(
            &record(service),
            &serde_json::to_vec(&cleanup).expect("a number and a flag are JSON"),
        )?;
        Ok(cleanup)
    }

    pub(super) fn interrupted(service: &Service) -> Result<Option<Self>, Failure> {
        let path = record(service);
        let read = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        unless_missing(read, &path)
    }

    pub(super) async fn run(
        &self,
        [controller, agent]: &[Service; 2],
        contexts: &Path,
    ) -> Result<(), Failure> {
        agent.disable()?;
        controller.disable()?;
        if let Some(host) = agent.host()? {
            for failure in departure::release(&host).await {
                output::remark(&format!("warning: {failure}; a reboot clears this"));
            }
        }
        for name in steps::contexts_of(controller, contexts)? {
            context::delete(contexts, &name)?;
            output::remark(&format!("context {name} deleted"));
        }
        self.keep_audit_log(controller)?;
        self.clear(agent, departure::ENTRIES)?;
        self.clear(controller, CONTROLLER_ENTRIES)?;
        let path = record(controller);
        unless_missing(fs::remove_file(&path), &path)
    }

    /// Copies it to the other logs: no other controller has these entries.
    fn keep_audit_log(&self, controller: &Service) -> Result<(), Failure> {
        let target = controller.log_dir().join(format!("audit-{}", self.begun_ms));
        for file in entries(&controller.data_dir.join("audit"))? {
            let copied = fs::create_dir_all(&target)
                .and_then(|()| fs::copy(file.path(), target.join(file.file_name())));
            unless_missing(copied, &target)?;
        }
        if target.exists() {
            output::remark(&format!("the audit log is kept in {}", target.display()));
        }
        Ok(())
    }

    fn clear(&self, service: &Service, names: &[&str]) -> Result<(), Failure> {
        let Service { data_dir, options_file, .. } = service;
        // Inside the data directory, which may be a mount point.
        let kept = data_dir.join(format!("left-{}", self.begun_ms));
        for entry in entries(data_dir)?.iter().filter(|entry| is_among(entry, names)) {
            let path = entry.path();
            let cleared = if self.keeps_data {
                fs::create_dir_all(&kept).and_then(|()| fs::rename(&path, kept.join(entry.file_name())))
            } else if path.is_dir() {
                fs::remove_dir_all(&path)
            } else {
                fs::remove_file(&path)
            };
            match cleared {
                // A mount point cannot be moved or removed, and is reported below.
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
                cleared => unless_missing(cleared, &path)?,
            }
        }
        if kept.exists() {
            unless_missing(fs::copy(options_file, kept.join("options.env")), options_file)?;
        }
        unless_missing(fs::remove_file(options_file), options_file)?;
        if fs::remove_dir(data_dir).is_err() {
            for entry in entries(data_dir)? {
                output::remark(&format!("kept {}", entry.path().display()));
            }
        }
        Ok(())
    }
}

fn record(service: &Service) -> PathBuf {
    service.options_file.with_file_name("leaving.json")
}

fn is_among(entry: &fs::DirEntry, names: &[&str]) -> bool {
    let name = entry.file_name().to_string_lossy().into_owned();
    let stem = name.split_once('.').filter(|(_, extension)| EXTENSIONS.contains(extension));
    names.contains(&stem.map_or(&*name, |(stem, _)| stem))
}

fn entries(folder: &Path) -> Result<Vec<fs::DirEntry>, Failure> {
    unless_missing(fs::read_dir(folder).and_then(Iterator::collect), folder)
}

fn unless_missing<T: Default>(result: io::Result<T>, path: &Path) -> Result<T, Failure> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        result => result.map_err(Failure::io(path.display().to_string())),
    }
}
