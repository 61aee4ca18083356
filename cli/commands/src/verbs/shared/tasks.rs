//! Starts tasks, and waits for them.

use dunlin_client::idempotency_key;
use dunlin_model::task::Act;
use dunlin_model::{Kind, Object};

use crate::args::WaitArgs;
use crate::failure::Failure;
use crate::verbs::Session;
use crate::{output, wait};

/// Starts a task, and waits for it if `wait` says so.
pub(crate) async fn start_task(
    session: &Session,
    kind: Kind,
    name: String,
    act: Act,
    wait: WaitArgs,
) -> Result<(), Failure> {
    let what = act.as_str();
    let task = session.fleet.start_task(kind, &name, act, &idempotency_key()).await?;
    follow_task(session, task, what, wait).await
}

/// Waits for the end of a task if `wait` says so, and prints what was done.
pub(crate) async fn follow_task(
    session: &Session,
    task: Object,
    what: &str,
    wait: WaitArgs,
) -> Result<(), Failure> {
    if !wait.wait {
        return output::done(session.format, &format!("({what}) started"), &task);
    }
    let task = wait::until(&session.fleet, wait, task, wait::task_done).await?;
    output::done(session.format, &format!("({what}) done"), &task)
}
