//! Runs a task of a site, and prints its report.

use dunlin_client::idempotency_key;
use dunlin_model::recovery_plan::{DrillResult, SiteAction, SiteTask, SiteVm};
use dunlin_model::task::{Act, Task, TaskPhase};
use dunlin_model::{ErrorCode, Fault, Kind, Level, Object};

use crate::args::Format;
use crate::failure::Failure;
use crate::output::{self, Surroundings, table, terminal::one_line};
use crate::verbs::Session;
use crate::verbs::shared::workflow;

pub(super) async fn run_task(
    session: &Session,
    (kind, name): (Kind, &str),
    request: SiteTask,
) -> Result<(), Failure> {
    session.fleet.refuse_newer(Level::SITES).await?;
    let (interrupted, action) = (workflow::interrupted(), request.action);
    let task = session.fleet.start_task(kind, name, Act::Site(request.into()), &idempotency_key()).await?;
    let task = tokio::select! {
        ended = follow(session, task.clone()) => ended?,
        () = interrupted => {
            let name = task.name().clone();
            if action.takes_over() {
                return Err(Failure::Local(format!("interrupted; task {name} goes on until `dunlin task cancel {name}`")));
            }
            workflow::cancel(session, task).await;
            return Err(Failure::Local(format!("interrupted; task {name} is cancelled")));
        }
    };
    let report = task.status.site.as_deref().cloned().unwrap_or_default();
    if !matches!(session.format, Format::Table | Format::Wide) {
        output::value(session.format, &report)?;
    } else if !report.vms.is_empty() {
        let plan = if kind == Kind::RecoveryPlan { session.fleet.get(kind, name).await.ok() } else { None };
        let drill = |vm: &SiteVm| {
            if let Some(Object::RecoveryPlan(plan)) = &plan {
                plan.status.drills.get(&vm.name).cloned()
            } else {
                None
            }
        };
        let rows = report.vms.iter().map(|vm| row(vm, action, drill(vm)));
        output::line(&table::columns(&["VM", "BACKUP", "LOSS", "START", "HOST", "LAST DRILL"], rows))?;
        for vm in &report.vms {
            let problem = Some(("problem", &vm.problem)).filter(|(_, problem)| !problem.is_empty());
            for (sort, text) in problem.into_iter().chain(vm.notes.iter().map(|note| ("note", note))) {
                output::line(&format!("{sort}: {}: {}", vm.name, one_line(text)))?;
            }
        }
    }
    match task.status.phase {
        TaskPhase::Succeeded => output::remark(&task.status.message),
        _ => {
            return Err(
                Fault::new(task.status.code.unwrap_or(ErrorCode::WrongState), task.status.message).into()
            );
        }
    }
    Ok(())
}

async fn follow(session: &Session, task: Object) -> Result<Task, Failure> {
    let (mut watch, mut shown) = (session.fleet.watch_object(task), String::new());
    loop {
        let change = watch.next().await?;
        let (Object::Task(task), false) = (change.object, change.deleted) else {
            return Err(Fault::new(ErrorCode::NotFound, "the task was deleted").into());
        };
        if task.status.phase.is_terminal() {
            return Ok(task);
        }
        if std::mem::replace(&mut shown, task.status.message.clone()) != shown && !shown.is_empty() {
            output::remark(&shown);
        }
    }
}

fn row(vm: &SiteVm, action: SiteAction, drill: Option<DrillResult>) -> Vec<String> {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let start = match (vm.took_s, vm.copy_first_mib) {
        _ if !vm.problem.is_empty() => "no".to_owned(),
        (Some(took_s), _) => format!("after {took_s} s"),
        _ if vm.backup.is_none() || action != SiteAction::Forecast => "-".to_owned(),
        (None, 0) => "at once".to_owned(),
        (None, mib) => format!("after {mib} MiB"),
    };
    let drill = drill.map(|drill| {
        let result = drill.took_s.map_or_else(|| "failed".to_owned(), |took_s| format!("{took_s} s"));
        format!("{result}, {} ago", table::age(drill.at, &Surroundings::at_this_moment()))
    });
    let loss = vm.loss_s.map(|loss_s| format!("{}m{:02}s", loss_s / 60, loss_s % 60));
    let [backup, host] = [&vm.backup, &vm.host].map(|name| name.as_ref().map(ToString::to_string));
    [Some(vm.name.to_string()), backup, loss, Some(start), host, drill].map(or_dash).into()
}
