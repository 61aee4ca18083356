//! Guests that are stopped although no user has paused them: the cause, by QEMU's run state, and how they are resumed.

use std::path::Path;
use std::time::Duration;

use dunlin_model::observed::EndCause;
use dunlin_model::vm::{Halt, HaltCause};
use serde_json::{Value, json};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, timeout_at};

use super::fault::Fault;
use super::lost_locks::{self, LockWatch};
use super::owner::Owner;
use super::qmp::QmpError;
use crate::clock::now_ms;
use crate::hypervisor::{Halted, LaunchDisk};

/// How long a resumed guest has to run until its disks are believed to work again. A failed write is repeated at
/// once, and fails again within milliseconds if there is still no space.
const TRIAL: Duration = Duration::from_secs(1);

/// What QEMU does when an I/O operation on the disk fails. `stop` for storage that other hosts reach too, and for a disk with an origin: these may be
/// unreachable for a while, and the guest is stopped until then. `None`: QEMU's default, which stops the guest only
/// if there is no space, and reports other errors to it.
pub(super) fn on_error(disk: &LaunchDisk, has_origin: bool) -> Option<&'static str> {
    (disk.shared || has_origin).then_some("stop")
}

impl Owner {
    /// Asks for QEMU's run state. Records whether vCPUs run, and what has halted them if no user has.
    pub(super) async fn status(&mut self) -> Result<String, QmpError> {
        let answer = self.qmp.run("query-status", json!({})).await?;
        let status = answer["status"].as_str().unwrap_or_default().to_owned();
        self.running = status == "running";
        let halt = match status.as_str() {
            "io-error" => {
                let blocks = self.block_devices().await?;
                Some(disk_error(&blocks, self.locks.are_lost(), |node| self.record.disk_on(node)))
            }
            other => halt_of(other),
        };
        if self.running && !self.on_trial {
            self.locks = LockWatch::default();
        }
        self.halted = halt.map(|halt| Halted::by(halt, self.halted.as_ref(), now_ms()));
        Ok(status)
    }

    /// Resumes a halted guest, if that can help.
    pub(super) async fn recover(&mut self, halted: &Halted) -> Result<(), Fault> {
        let Halt { cause, message } = &halted.halt;
        if cause.is_crash() {
            return Err(Fault::Refused(format!("{message}: {}", cause.advice())));
        }
        if *cause == HaltCause::Suspended {
            self.qmp.run("system_wakeup", json!({})).await?;
            self.status().await?;
            return Ok(());
        }
        self.on_trial = true;
        let tried = self.try_to_run().await;
        self.on_trial = false;
        tried?;
        self.watch_locks().await?;
        if let Some(again) = self.halted.take() {
            self.halted = Some(Halted::again(halted, again.halt, now_ms()));
        }
        Ok(())
    }

    /// After a trial, notes whether a disk has failed again although its NFS server answers.
    async fn watch_locks(&mut self) -> Result<(), Fault> {
        let blocks = self.block_devices().await?;
        let file = failed_disk(&blocks, "failed").and_then(file_of).filter(|_| !self.running);
        let answers = match file {
            Some(file) => lost_locks::is_readable_on_nfs(Path::new(file)).await,
            None => false,
        };
        self.locks.note_trial(answers);
        self.status().await?;
        Ok(())
    }

    /// Lets the guest run. Returns after [`TRIAL`], or as soon as it has stopped again.
    async fn try_to_run(&mut self) -> Result<(), Fault> {
        let until = Instant::now() + TRIAL;
        self.qmp.run("cont", json!({})).await?;
        self.status().await?;
        while self.running {
            match timeout_at(until, self.events.recv()).await {
                Ok(Ok(event)) => {
                    let heard = self.hear(event).await;
                    self.note(heard);
                }
                Ok(Err(RecvError::Lagged(_))) => drop(self.status().await?),
                // The owner's main loop notices that the connection was closed.
                Ok(Err(RecvError::Closed)) | Err(_) => break,
            }
        }
        Ok(())
    }

    /// The cause of the end of a guest that is killed now. If it had crashed before, it has died of that.
    pub(super) fn cause_of_kill(&self) -> (EndCause, Option<String>) {
        match &self.halted {
            Some(Halted { halt, .. }) if halt.cause.is_crash() => {
                (EndCause::Died, Some(halt.message.clone()))
            }
            _ => (EndCause::Told, None),
        }
    }
}

/// The cause by QEMU's run state. For errors of disks, see [`disk_error`].
fn halt_of(status: &str) -> Option<Halt> {
    let (cause, message) = match status {
        "internal-error" => (HaltCause::InternalError, "QEMU has stopped it with an internal error"),
        "suspended" => (HaltCause::Suspended, "the guest has suspended itself to memory"),
        _ => return None,
    };
    Some(Halt { cause, message: message.to_owned() })
}

/// The first disk with this status of its I/O, in the answer of `query-block`.
fn failed_disk<'a>(blocks: &'a Value, status: &str) -> Option<&'a Value> {
    blocks.as_array()?.iter().find(|one| one["io-status"] == status).map(|one| &one["inserted"])
}

/// The path or URL of such a disk. If QEMU has none for a file, it lists all its options here.
fn file_of(inserted: &Value) -> Option<&str> {
    inserted["file"].as_str().filter(|file| !file.starts_with("json:"))
}

/// Which disk has failed, and how, by the answer of `query-block`. `name` returns the name of the disk on a block node.
fn disk_error(blocks: &Value, are_locks_lost: bool, name: impl Fn(&str) -> Option<String>) -> Halt {
    let with = |status: &str| failed_disk(blocks, status);
    let what = |inserted: &Value| {
        let disk = inserted["node-name"].as_str().and_then(&name);
        let disk = disk.map_or_else(|| "one of its disks".to_owned(), |disk| Halt::subject(&disk));
        file_of(inserted).map_or_else(|| disk.clone(), |file| format!("{disk} ({file})"))
    };
    if let Some(full) = with("nospace") {
        let message = format!("{} cannot be written: no space left on its file system", what(full));
        return Halt { cause: HaltCause::NoSpace, message };
    }
    let what = with("failed").map_or_else(|| "one of its disks".to_owned(), what);
    if are_locks_lost {
        let message = format!(
            "{what} keeps failing although its NFS server answers: the server has dropped the locks of this host, and the VM needs a restart"
        );
        return Halt { cause: HaltCause::LocksLost, message };
    }
    Halt {
        cause: HaltCause::IoError,
        message: format!("{what} cannot be read or written: input/output error"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Run states in which a guest is halted have a cause, those in which it was paused have none, and the disk that has failed is named.
    #[test]
    fn run_states_have_causes() {
        let cause = |status| halt_of(status).map(|halt| halt.cause);
        assert_eq!(cause("internal-error"), Some(HaltCause::InternalError));
        assert_eq!(cause("suspended"), Some(HaltCause::Suspended));
        for told in ["running", "paused", "prelaunch", "postmigrate", "finish-migrate", "save-vm"] {
            assert_eq!(cause(told), None, "{told}");
        }
        let block = |node: &str, status: &str| json!({ "io-status": status, "inserted": { "node-name": node, "file": format!("/d/{node}.raw") } });
        let name = |node: &str| (node == "disk1").then(|| "data".to_owned());
        let full = disk_error(&json!([block("disk0", "ok"), block("disk1", "nospace")]), false, name);
        assert_eq!(full.cause, HaltCause::NoSpace);
        assert!(full.message.starts_with("disk data (/d/disk1.raw) cannot be written: no space"), "{full:?}");
        let failed = disk_error(&json!([block("disk0", "failed"), block("disk1", "ok")]), false, name);
        assert_eq!(failed.cause, HaltCause::IoError);
        assert!(failed.message.starts_with("one of its disks (/d/disk0.raw)"), "{failed:?}");
        let lost = disk_error(&json!([block("disk1", "failed")]), true, name);
        assert_eq!(lost.cause, HaltCause::LocksLost);
        assert!(lost.message.starts_with("disk data (/d/disk1.raw) keeps failing"), "{lost:?}");
        let lun = json!([{ "io-status": "failed", "inserted": { "node-name": "disk1", "file": "json:{}" } }]);
        assert!(disk_error(&lun, false, name).message.starts_with("disk data cannot be read or written"));
        assert_eq!(disk_error(&json!([]), false, name).cause, HaltCause::IoError);
    }
}
