//! Saves the memory of a guest to a file, and restores it. A file with its final name is always complete.
//!
//! QEMU gets the open file, so its path is never part of an option or of a shell command.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use dunlin_model::causes::chain;
use dunlin_model::observed::EndCause;
use serde_json::json;

use super::fault::Fault;
use super::incoming::set_capabilities;
use super::owner::{Answer, Owner, Reply};
use super::qmp::{Qmp, QmpError};
use super::record::{RECORD_VERSION, Record, Saving};
use crate::files::{ThisMachine, rename_durably};
use crate::run_dir::RunDir;

/// How much of saved memory is read to find the name of its board, bytes.
const HEAD_BYTES: u64 = 128;
/// Marks the section with the configuration in QEMU's migration stream.
const CONFIGURATION: u8 = 7;

/// A save that is under way.
#[derive(Debug, Default)]
pub(super) struct Save {
    waiting: Vec<Reply>,
}

pub(super) fn part(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".part");
    name.into()
}

pub(super) fn failed(verb: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Fault {
    move |source| Fault::File { verb, path: path.to_owned(), source }
}

/// Gives the written file its final name, durably. Returns its length, bytes.
pub(super) fn seal(file: &Path) -> Result<u64, Fault> {
    let written = part(file);
    if !written.exists()
        && let Ok(found) = std::fs::metadata(file)
    {
        // An earlier agent did this, and died before it could record it. The file is not of an older save, because a save
        // begins by deleting that.
        return Ok(found.len());
    }
    let seal = || {
        rename_durably(&ThisMachine, &written, file)?;
        Ok(std::fs::metadata(file)?.len())
    };
    seal().map_err(failed("cannot sync", file))
}

pub(super) fn remove(file: &Path) -> Result<(), Fault> {
    match std::fs::remove_file(file) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(failed("cannot remove", file)(e)),
        _ => Ok(()),
    }
}

/// Deletes the incomplete file of a save during which the guest has ended.
pub(super) fn clear(dir: &RunDir) -> Result<(), Fault> {
    let record = dir.load::<Record>(RECORD_VERSION)?;
    let saving = record.and_then(|record| record.saving);
    saving.map_or(Ok(()), |saving| remove(&part(&saving.file)))
}

/// The board whose memory is in `file`. QEMU writes it at the beginning: magic, version, the mark of the configuration, the
/// length of the name, and the name. An older agent may have saved the guest on another board than a new start would take.
pub(super) fn board(file: &Path) -> Option<String> {
    let mut head = Vec::new();
    File::open(file).ok()?.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    let rest = head.strip_prefix(b"QEVM")?.get(4..)?.strip_prefix(&[CONFIGURATION])?;
    let (length, name) = rest.split_first_chunk::<4>()?;
    let name = name.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
    String::from_utf8(name.to_vec()).ok()
}

/// Begins to read memory from `file`.
pub(super) async fn restore(qmp: &Qmp, file: &Path) -> Result<(), Fault> {
    set_capabilities(qmp, None).await?;
    let open = File::open(file).map_err(failed("cannot open", file))?;
    with_file(qmp, "migrate-incoming", open).await
}

/// Runs a command that writes memory to an open file or reads it. QEMU accepts one as `file:` since 8.2, and no longer as `fd:` since 11.0.
async fn with_file(qmp: &Qmp, command: &str, file: File) -> Result<(), Fault> {
    let again = file.try_clone().map_err(failed("cannot hand over", Path::new("saved memory")))?;
    let (set, path) = qmp.lend(file.into()).await?;
    let run = qmp.run(command, json!({ "uri": format!("file:{path}") })).await;
    qmp.take_back(set).await?;
    let Err(by_file @ QmpError::Refused { .. }) = run else { return Ok(run.map(drop)?) };
    qmp.give("memory", again.into()).await?;
    match qmp.run(command, json!({ "uri": "fd:memory" })).await {
        Err(by_fd @ QmpError::Refused { .. }) if by_fd.to_string() != by_file.to_string() => {
            Err(Fault::Refused(format!("QEMU does not accept an open file: {by_file}; {by_fd}")))
        }
        run => Ok(run.map(drop)?),
    }
}

impl Owner {
    /// Begins a save, or waits for the one to the same file. The reply is sent when it is complete.
    pub(super) async fn save(&mut self, file: PathBuf, reply: Reply) {
        if self.record.ending == Some(EndCause::Told)
            && self.record.saving.as_ref().is_some_and(|saving| saving.file == file)
            && let Ok(sealed) = std::fs::metadata(&file)
        {
            // The save is complete, and the process is about to end.
            return self.at_end.push((reply, Answer::Bytes(sealed.len())));
        }
        let under_way = self.record.saving.as_ref().map(|saving| saving.file == file);
        let result = match (under_way, &mut self.save) {
            (Some(true), Some(save)) => return save.waiting.push(reply),
            (Some(_), _) => Err(Fault::Busy("another save is under way".to_owned())),
            (None, _) => self.begin_save(&file).await,
        };
        match (result, &mut self.save) {
            (Ok(()), Some(save)) => save.waiting.push(reply),
            (Ok(()), None) => drop(reply),
            // The caller may have given up.
            (Err(fault), _) => drop(reply.send(Err(fault.of("save")))),
        }
        self.publish();
    }

    async fn begin_save(&mut self, file: &Path) -> Result<(), Fault> {
        if self.sending.as_ref().is_some_and(|sending| sending.is_under_way() || sending.has_left()) {
            return Err(Fault::Busy("it is being migrated to another host".to_owned()));
        }
        if self.snapshot.is_some() {
            return Err(Fault::Busy("a snapshot of it is being taken".to_owned()));
        }
        if self.moves_disk() {
            return Err(Fault::Busy("one of its disks is being moved".to_owned()));
        }
        if self.record.incoming && !self.record.ever_ran {
            return Err(Fault::Refused("it has not arrived yet".to_owned()));
        }
        // QEMU cannot write memory while a disk has a filter above it, and the copies would end with the process anyway.
        self.drop_copy_before_write().await?;
        let written = part(file);
        remove(file)?;
        let open = File::create(&written).map_err(failed("cannot create", &written))?;
        self.record.saving = Some(Saving { file: file.to_owned(), was_running: self.running });
        self.store(false).await?;
        self.save = Some(Save::default());
        let begun = self.write_memory(open).await;
        if let Err(fault) = begun {
            self.break_off().await?;
            return Err(fault);
        }
        Ok(())
    }

    /// Stops the guest and begins to write its memory.
    pub(super) async fn write_memory(&mut self, file: File) -> Result<(), Fault> {
        self.qmp.run("stop", json!({})).await?;
        self.running = false;
        set_capabilities(&self.qmp, None).await?;
        self.qmp.run("migrate-set-parameters", json!({ "max-bandwidth": 0, "tls-creds": "" })).await?;
        with_file(&self.qmp, "migrate", file).await
    }

    /// Continues a save that the record contains, after a restart of the agent.
    pub(super) fn look_at_save(&mut self) {
        if self.record.saving.is_some() && self.save.is_none() {
            self.save = Some(Save::default());
        }
    }

    /// Whether QEMU has written all memory to `file`. `Refused` if it never will.
    pub(super) async fn is_memory_written(&self, file: &Path) -> Result<bool, Fault> {
        // The agent died before QEMU got the command.
        let never = || Fault::Refused("it did not start".to_owned());
        let answer = self.qmp.run("query-migrate", json!({})).await?;
        match answer["status"].as_str() {
            Some("setup" | "active" | "device" | "cancelling" | "wait-unplug") => Ok(false),
            // This may be about an earlier migration or save. Then nothing was written yet.
            Some("completed") => match std::fs::metadata(part(file)) {
                Ok(written) if written.len() == 0 => Err(never()),
                _ => Ok(true),
            },
            status => {
                let why = answer["error-desc"].as_str().or(status);
                Err(why.map_or_else(never, |why| Fault::Refused(why.to_owned())))
            }
        }
    }

    pub(super) async fn advance_save(&mut self) -> Result<(), Fault> {
        let Some(Saving { file, .. }) = self.record.saving.clone() else { return Ok(()) };
        let saved = match self.is_memory_written(&file).await {
            Ok(false) => return Ok(()),
            Ok(true) => self.complete_save(file).await,
            Err(fault @ Fault::Refused(_)) => Err(fault),
            // QEMU does not answer. The next look tries again.
            Err(fault) => return Err(fault),
        };
        let Err(fault) = saved else { return Ok(()) };
        let why = chain(&fault);
        let waiting = self.save.take().map(|save| save.waiting).unwrap_or_default();
        let resumed = self.break_off().await;
        for reply in waiting {
            // The caller may have given up.
            let _ = reply.send(Err(Fault::Refused(format!("saving failed: {why}")).of("save")));
        }
        self.publish();
        resumed
    }

    async fn complete_save(&mut self, file: PathBuf) -> Result<(), Fault> {
        let bytes = tokio::task::spawn_blocking(move || seal(&file)).await.expect("seal does not panic")?;
        let waiting = self.save.take().map(|save| save.waiting).unwrap_or_default();
        self.at_end.extend(waiting.into_iter().map(|reply| (reply, Answer::Bytes(bytes))));
        self.end(EndCause::Told).await
    }

    /// Deletes the file, and resumes the guest if it ran before.
    async fn break_off(&mut self) -> Result<(), Fault> {
        self.save = None;
        let Some(Saving { file, was_running }) = self.record.saving.take() else { return Ok(()) };
        // It does not exist if the agent died before creating it.
        let _ = std::fs::remove_file(part(&file));
        self.store(false).await?;
        if was_running {
            self.qmp.run("cont", json!({})).await?;
            self.running = true;
        } else {
            self.try_to_activate_disks().await;
        }
        Ok(())
    }
}
