//! Runs this host's maintenance program, at most once for each task.
//!
//! The program may upgrade and restart the agent, or reboot the machine. So it runs below a shell in a process group of its own, and all
//! that is known of it is in the folder `maintenance`:
//!
//! ```text
//! run.json   the task, and the boot in which it began     status   its exit status; locked while the shell runs     log   its output
//! ```

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::TaskId;
use dunlin_model::observed::ActReport;
use dunlin_model::task::TaskPhase;
use dunlin_program::{Cause, Deadline, ProgramError};
use dunlin_storage::durable;
use rustix::fs::{Access, FlockOperation, flock};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::host::Host;

/// Pause between two checks of a program that runs.
const POLL_EVERY: Duration = Duration::from_millis(500);
/// How long systemd has to say whether the machine shuts down.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(10);
/// How much of the end of the log is searched for its last line, bytes.
const TAIL_BYTES: u64 = 300;
/// A shell reports the end of a program by a signal as this plus the number of the signal.
const SIGNALLED: u8 = 128;
/// The shell has the locked file as its standard input, which the program does not inherit.
const SCRIPT: &str = r#""$0" </dev/null; echo $? >"$1""#;

/// The content of `run.json`.
#[derive(Debug, Serialize, Deserialize)]
struct Run {
    version: u32,
    task: TaskId,
    boot_id: String,
}

/// What is known of a program that no longer runs.
#[derive(Clone, Copy, Debug)]
struct Ended {
    /// None: the shell was ended too.
    status: Option<u8>,
    has_rebooted: bool,
}

/// The program as the capabilities name it. Empty if there is none that could run.
pub(crate) fn program(host: &Host) -> String {
    let is_executable =
        |path: &&PathBuf| path.is_file() && rustix::fs::access(*path, Access::EXEC_OK).is_ok();
    let path = host.config.maintenance_program.as_ref().filter(is_executable);
    path.map(|path| path.display().to_string()).unwrap_or_default()
}

/// Follows the leader's orders for as long as the agent runs. A program whose order has ended runs on: it may be installing packages.
pub(crate) async fn run(host: Arc<Host>) {
    let mut orders = host.maintenance_order.subscribe();
    loop {
        let order = *orders.borrow_and_update();
        host.maintenance_report.send_replace(None);
        if let Some(task) = order {
            tokio::select! {
                () = carry_out(&host, task) => {}
                _ = orders.changed() => continue,
            }
        }
        if orders.changed().await.is_err() {
            return;
        }
    }
}

async fn carry_out(host: &Host, task: TaskId) {
    let report = |phase, message: String| {
        let progress_percent = if phase == TaskPhase::Succeeded { 100 } else { 0 };
        let report = ActReport {
            task,
            phase,
            progress_percent,
            message,
            size: None,
            backup: None,
            boot_entries: Default::default(),
        };
        host.maintenance_report.send_replace(Some(report));
    };
    let folder = host.config.data_dir.join("maintenance");
    report(TaskPhase::Running, "runs its program".to_owned());
    let ended = match run_once(host, &folder, task).await {
        Ok(ended) => ended,
        Err(error) => return report(TaskPhase::Failed, format!("its program cannot run: {error}")),
    };
    if !ended.has_rebooted && !ended.has_failed() && is_shutting_down().await {
        return report(TaskPhase::Running, "is rebooting".to_owned());
    }
    tracing::info!(%task, ?ended, "the maintenance program has ended");
    match ended.result() {
        Ok(message) => report(TaskPhase::Succeeded, message.to_owned()),
        Err(why) => {
            let log = folder.join("log");
            let last = last_line(&log).map(|line| format!(": {line}")).unwrap_or_default();
            report(TaskPhase::Failed, format!("its program {why}{last} (see {})", log.display()));
        }
    }
}

impl Ended {
    /// Has it failed by itself, and not by a shutdown of the machine?
    fn has_failed(self) -> bool {
        self.status.is_some_and(|status| (1..=SIGNALLED).contains(&status))
    }

    fn result(self) -> Result<&'static str, String> {
        match self.status {
            Some(status) if self.has_failed() => Err(format!("has exited with status {status}")),
            _ if self.has_rebooted => Ok("its program has rebooted it"),
            Some(0) => Ok("its program has succeeded"),
            Some(status) => Err(format!("was ended by signal {}", status - SIGNALLED)),
            None => Err("was killed".to_owned()),
        }
    }
}

/// Starts the program unless it was started for this task before, and waits for its end.
async fn run_once(host: &Host, folder: &Path, task: TaskId) -> io::Result<Ended> {
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let last = match fs::read(folder.join("run.json")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        bytes => Some(serde_json::from_slice::<Run>(&bytes?)?),
    };
    let has_rebooted = match last.filter(|last| last.task == task) {
        Some(last) => last.boot_id != boot_id,
        None => start(host, folder, &Run { version: 1, task, boot_id }).await.map(|()| false)?,
    };
    let status = folder.join("status");
    while lock(&status)?.is_none() {
        tokio::time::sleep(POLL_EVERY).await;
    }
    Ok(Ended { status: fs::read_to_string(&status)?.trim().parse().ok(), has_rebooted })
}

async fn start(host: &Host, folder: &Path, run: &Run) -> io::Result<()> {
    let program = Some(program(host)).filter(|program| !program.is_empty());
    let program = program.ok_or_else(|| io::Error::other("no executable file is configured"))?;
    fs::create_dir_all(folder)?;
    let status = std::path::absolute(folder.join("status"))?;
    let locked = lock(&status)?
        .ok_or_else(|| io::Error::other("the program from an earlier task is still running"))?;
    let (path, content) = (folder.join("run.json"), serde_json::to_vec(run)?);
    let locked = durable::off_thread(move || {
        locked.set_len(0)?;
        locked.sync_all()?;
        durable::replace(&path, &content).map(|()| locked)
    });
    let (locked, log) = (locked.await?, File::create(folder.join("log"))?);
    tracing::info!(task = %run.task, program, "starting the maintenance program");
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", SCRIPT])
        .arg(std::path::absolute(program)?)
        .arg(status)
        .current_dir("/")
        .process_group(0);
    shell.env_remove("DUNLIN_TOKEN").stdin(locked).stdout(log.try_clone()?).stderr(log);
    // Tokio reaps a child that is dropped.
    shell.spawn().map(drop)
}

/// Opens and locks a file. None if another process holds its lock.
fn lock(path: &Path) -> io::Result<Option<File>> {
    let file = File::options().create(true).append(true).read(true).open(path)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        locked => Ok(locked.map(|()| Some(file))?),
    }
}

fn last_line(log: &Path) -> Option<String> {
    let (mut file, mut tail) = (File::open(log).ok()?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(TAIL_BYTES))).ok()?;
    file.take(TAIL_BYTES).read_to_end(&mut tail).ok()?;
    let text = String::from_utf8_lossy(&tail);
    let line = text.lines().rfind(|line| !line.trim().is_empty())?;
    Some(line.trim().replace(char::is_control, " "))
}

/// `reboot` returns before the machine goes down, and the host must not get VMs in between. systemd knows of a shutdown that is scheduled,
/// one that waits for inhibitors, and one that has begun.
async fn is_shutting_down() -> bool {
    const LOGIND: &str = "org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager";
    let prints = async |line: &str, expected: &str| {
        let mut words = line.split(' ');
        let mut command = dunlin_program::command(words.next().unwrap_or_default());
        match dunlin_program::run(command.args(words), Deadline::After(SYSTEMD_TIMEOUT)).await {
            Ok(stdout) | Err(ProgramError { cause: Cause::Failed { stdout, .. }, .. }) => {
                stdout.trim_ascii() == expected.as_bytes()
            }
            Err(_) => false,
        }
    };
    Path::new("/run/systemd/shutdown/scheduled").exists()
        || prints(&format!("busctl get-property {LOGIND} PreparingForShutdown"), "b true").await
        || prints("systemctl is-system-running", "stopping").await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reboot may end the program, but does not hide its failure.
    #[test]
    fn results_of_programs() {
        let succeeds = |status, has_rebooted| Ended { status, has_rebooted }.result().is_ok();
        let statuses = [Some(0), Some(1), Some(127), Some(143), None];
        assert_eq!(statuses.map(|status| succeeds(status, false)), [true, false, false, false, false]);
        assert_eq!(statuses.map(|status| succeeds(status, true)), [true, false, false, true, true]);
    }
}
