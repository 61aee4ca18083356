//! Runs a workflow: has the leader make a clone, a template, an image or a copy of a volume, and shows the progress.
//!
//! Clusters below feature level 4 have no such tasks. For them the commands still take the steps themselves.

use std::time::Duration;

use dunlin_client::idempotency_key;
use dunlin_model::task::{Act, Task, TaskStatus};
use dunlin_model::{Fault, Kind, Level, Object};
use dunlin_proto::{Wire as _, v1};
use tokio::signal::unix::{SignalKind, signal};

use super::feature_level;
use crate::args::WaitArgs;
use crate::failure::Failure;
use crate::verbs::Session;
use crate::{output, wait};

/// A copy takes as long as its data need, and its task fails if a host stays away.
const UNTIL_DONE: WaitArgs = WaitArgs { wait: true, wait_s: 7 * 86_400, since: None };
/// How long an interrupted command waits until its task has cleaned up: a snapshot that is being taken has to end first.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether the cluster has workflows, and the user may follow them. Roles written for 0.3 need not allow reading tasks.
pub(crate) async fn is_available(session: &Session) -> bool {
    let request = v1::ListRequest { kind: Kind::Task.to_wire(), limit: 1, ..v1::ListRequest::default() };
    feature_level::level(session).await.is_some_and(|level| level >= Level::WORKFLOWS)
        && session.fleet.call(async |mut client| client.list(request.clone()).await).await.is_ok()
}

/// Returns when the workflow has succeeded. An interrupt cancels it; if the command is killed, it goes on. `undone` says what an interrupt
/// means.
pub(crate) async fn run(
    session: &Session,
    (kind, name): (Kind, &str),
    act: Act,
    undone: &str,
) -> Result<(), Failure> {
    // Signals are caught from here on, so that none is missed while the task is started.
    let interrupted = interrupted();
    let task = session.fleet.start_task(kind, name, act, &idempotency_key()).await?;
    tokio::select! {
        ended = follow(session, task.clone()) => return ended,
        () = interrupted => {}
    }
    if cancel(session, task).await { Err(Failure::Local(format!("interrupted; {undone}"))) } else { Ok(()) }
}

/// Waits for the end of a task. If it fails, the command has the exit status of the task's error.
async fn follow(session: &Session, task: Object) -> Result<(), Failure> {
    let uid = task.uid().to_string();
    let Err(failure) = wait::until(&session.fleet, UNTIL_DONE, task, wait::task_done).await else {
        return Ok(());
    };
    match session.fleet.get(Kind::Task, &uid).await {
        Ok(Object::Task(Task { status: TaskStatus { code: Some(code), message, .. }, .. })) => {
            Err(Fault::new(code, message).into())
        }
        _ => Err(failure),
    }
}

/// Returns false if the task has succeeded all the same.
pub(crate) async fn cancel(session: &Session, task: Object) -> bool {
    let request = v1::CancelRequest {
        idempotency_key: idempotency_key(),
        kind: Kind::Task.to_wire(),
        name: task.uid().to_string(),
        dry_run: false,
    };
    if let Err(fault) = session.fleet.object(async |mut client| client.cancel(request.clone()).await).await {
        output::remark(&format!("task {} was not cancelled: {fault}", task.name()));
    }
    session.fleet.wait(task, CANCEL_TIMEOUT, wait::task_done, |_, _| {}).await.is_err()
}

/// Ends when the command is interrupted, or its terminal is closed.
pub(crate) fn interrupted() -> impl Future<Output = ()> {
    let signals =
        (signal(SignalKind::interrupt()), signal(SignalKind::terminate()), signal(SignalKind::hangup()));
    async move {
        let (Ok(mut interrupt), Ok(mut terminate), Ok(mut hangup)) = signals else {
            // The signals then end the process as usual.
            return std::future::pending().await;
        };
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}
