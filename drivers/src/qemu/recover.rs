//! Finds the guests again that an earlier agent has started, and gives each a task that owns it.
//!
//! If the record of a process does not say `started`, it has never run a guest: it is killed, and the start is repeated.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::VmId;
use dunlin_model::causes::chain;
use dunlin_model::observed::EndCause;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::confinement::cgroup;
use super::owner::{self, State};
use super::process::Process;
use super::qmp::Qmp;
use super::record::{RECORD_VERSION, Record};
use super::shared_folder::SharedFolder;
use super::start::{PendingOwner, pending_in};
use super::view::{self, ending};
use super::{DEATH_DEADLINE, Handle, Site, tls};
use crate::run_dir::{RecordError, RunDir};

/// How long the monitor of a found process may take to answer. If another agent is still connected to it, it would never answer.
pub(super) const ADOPT_DEADLINE: Duration = Duration::from_secs(10);
/// Pause between searches for a process that was forked, but has not got its command line yet.
const FIND_EVERY: Duration = Duration::from_millis(5);

/// Takes over all guests that have a folder.
pub(super) async fn adopt_all(site: &Arc<Site>) -> Result<Vec<(VmId, Handle)>, RecordError> {
    cgroup::remove_empty();
    let folders = RunDir::all(&site.config.dir)?;
    let adopted = join_all(folders.into_iter().map(|dir| adopt(site, dir))).await;
    let known = adopted.into_iter().filter_map(|adopted| match adopted {
        Ok(adopted) => adopted,
        Err(e) => {
            tracing::error!(error = %chain(&e), "ignoring a guest whose folder cannot be read");
            None
        }
    });
    Ok(known.collect())
}

async fn adopt(site: &Arc<Site>, dir: RunDir) -> Result<Option<(VmId, Handle)>, RecordError> {
    let Some(mut record) = dir.load::<Record>(RECORD_VERSION)? else {
        // Without a record, no process was forked.
        dir.remove()?;
        return Ok(None);
    };
    tls::clear(&SharedFolder::of(&dir, &record));
    let process = find(&dir, &record).await?;
    if !record.started {
        if let Some(process) = process {
            process.kill();
            let _ = timeout(DEATH_DEADLINE, process.gone()).await;
        }
        tracing::info!(vm = %record.vm, "removed what an interrupted start left");
        dir.remove()?;
        return Ok(None);
    }
    let vm = record.vm;
    let (handle, pending) = pending_in(site, dir.clone(), record.incarnation)?;
    let Some(process) = process else {
        if record.ended.is_none() {
            let message = ending(&record, "it ended while the agent was not running", &dir);
            record.ended = Some((record.ending.unwrap_or(EndCause::Died), message));
            dir.store(&record, true)?;
        }
        pending.state.send_replace(State::Up(Box::new(view::ended(&record))));
        return Ok(Some((vm, handle)));
    };
    // An agent of release 0.4 drops the uid from the record of a confined guest.
    if record.uid.is_none() && record.adopted.is_none() {
        record.uid = confined_uid(process.id.pid);
    }
    let process = Arc::new(process);
    let _ = pending.process.set(Arc::clone(&process));
    let (mut up, state) = (pending.state.subscribe(), pending.state.clone());
    let presumed = view::presumed(&record, process.id.pid);
    tokio::spawn(take_over(pending, record, process));
    // The state of the guest is known once QEMU has answered.
    if timeout(ADOPT_DEADLINE, up.wait_for(|state| !matches!(state, State::Coming))).await.is_err() {
        state.send_if_modified(|state| {
            let is_unknown = matches!(state, State::Coming);
            if is_unknown {
                *state = State::Up(Box::new(presumed));
            }
            is_unknown
        });
    }
    Ok(Some((vm, handle)))
}

/// The process of a record, if it lives. If the record does not name it yet, the lock in the folder tells whether
/// one was forked, and its command line identifies it.
async fn find(dir: &RunDir, record: &Record) -> Result<Option<Process>, RecordError> {
    if let Some(id) = &record.process
        && let Some(process) = Process::adopt(id, &record.token)
    {
        return Ok(Some(process));
    }
    let deadline = Instant::now() + ADOPT_DEADLINE;
    while dir.lock()?.is_none() && Instant::now() < deadline {
        if let Some(process) = Process::find(&record.token) {
            return Ok(Some(process));
        }
        sleep(FIND_EVERY).await;
    }
    Ok(None)
}

/// Connects to the monitor of a found process, and runs its owner.
async fn take_over(pending: PendingOwner, record: Record, process: Arc<Process>) {
    let monitor = pending.monitor();
    let wire = loop {
        let connected = tokio::select! {
            end = process.gone() => {
                let mut record = record;
                let message = ending(&record, &end, &pending.dir);
                record.ended = Some((record.ending.unwrap_or(EndCause::Died), message));
                if let Err(e) = pending.dir.store(&record, true) {
                    tracing::warn!(vm = %record.vm, error = %chain(&e), "could not store the end of a guest");
                }
                pending.state.send_replace(State::Up(Box::new(view::ended(&record))));
                return;
            }
            connected = Qmp::connect(&monitor, Instant::now() + ADOPT_DEADLINE) => connected,
        };
        match connected {
            Ok(wire) => break wire,
            Err(e) => tracing::warn!(vm = %record.vm, error = %e, "the guest's monitor does not answer"),
        }
        if pending.asks.is_closed() {
            return;
        }
        sleep(owner::RECONNECT_EVERY).await;
    };
    let mut owner = pending.taken_by(record, process, wire);
    owner.stand_anew();
    let reopened = owner.reopen_display_port().await;
    owner.note(reopened);
    if let Err(e) = owner.look().await {
        tracing::warn!(vm = %owner.record.vm, error = %chain(&e), "could not read the state of a running guest");
    }
    owner.publish();
    owner.run().await;
}

/// The uid of a process, if it is one of those that confined guests get.
fn confined_uid(pid: u32) -> Option<u32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let real = status.lines().find_map(|line| line.strip_prefix("Uid:"))?.split_whitespace().next()?;
    real.parse().ok().filter(|uid| dunlin_model::isolation::GUEST_UIDS.contains(uid))
}
