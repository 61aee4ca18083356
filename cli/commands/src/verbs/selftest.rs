//! The command `selftest`: has the leader prove the cluster with small guests, and prints each step as it ends.

use std::time::Duration;

use clap::Args;
use dunlin_client::idempotency_key;
use dunlin_model::selftest::{Selftest, SelftestOutcome, SelftestReport, SelftestStep};
use dunlin_model::task::{Act, Task, TaskPhase};
use dunlin_model::{ErrorCode, Fault, Kind, Level, Name, Object};
use tokio::time::{Instant, timeout_at};

use super::Session;
use super::shared::workflow;
use crate::args::Format;
use crate::failure::Failure;
use crate::output::{self, terminal::one_line};

/// How long the command waits for the clean-up after the last step. The task waits on, for a host that has failed.
const CLEAN_UP_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub struct SelftestArgs {
    /// Hosts to test [default: all]
    hosts: Vec<Name>,
    /// Select hosts with these labels, e.g. rack=r1; rack and zone count as labels
    #[arg(long, short = 'l', value_parser = clap::builder::NonEmptyStringValueParser::new())]
    selector: Option<String>,
    /// Test only this storage pool; repeatable
    #[arg(long = "pool", value_name = "NAME")]
    pools: Vec<Name>,
    /// Test only this network; repeatable
    #[arg(long = "network", value_name = "NAME")]
    networks: Vec<Name>,
    /// At the end, cut this empty host off for a minute, so that a highly available guest has to restart elsewhere
    #[arg(long, value_name = "HOST")]
    drill: Option<Name>,
}

pub async fn run(session: &Session, args: SelftestArgs) -> Result<(), Failure> {
    let request = Selftest {
        hosts: args.hosts.into_iter().collect(),
        selector: args.selector.unwrap_or_default(),
        pools: args.pools.into_iter().collect(),
        networks: args.networks.into_iter().collect(),
        drill: args.drill,
    };
    session.fleet.refuse_newer(Level::SELFTEST).await?;
    // Signals are caught from here on, so that none is missed while the task is started.
    let interrupted = workflow::interrupted();
    let task = session
        .fleet
        .start_task(Kind::Cluster, "", Act::Selftest(request.into()), &idempotency_key())
        .await?;
    tokio::select! {
        last = follow(session, task.clone()) => return conclude(session.format, &last?),
        () = interrupted => {}
    }
    let name = task.name().clone();
    workflow::cancel(session, task).await;
    Err(Failure::Local(format!("interrupted; task {name} deletes its guests")))
}

/// Prints the steps, and returns the task when it has ended, or only its clean-up remains.
async fn follow(session: &Session, task: Object) -> Result<Task, Failure> {
    let is_table = matches!(session.format, Format::Table | Format::Wide);
    let (mut watch, mut printed) = (session.fleet.watch_object(task), Vec::new());
    let mut complete: Option<(Instant, Task)> = None;
    loop {
        let change = match &complete {
            Some((deadline, task)) => match timeout_at(*deadline, watch.next()).await {
                Ok(change) => change?,
                Err(_) => return Ok(task.clone()),
            },
            None => watch.next().await?,
        };
        let (Object::Task(task), false) = (change.object, change.deleted) else {
            return Err(Fault::new(ErrorCode::NotFound, "the task of the self-test was deleted").into());
        };
        let report = task.status.selftest.as_deref();
        if is_table {
            print_new(report.map_or(&[], |report| &report.steps), &mut printed)?;
        }
        if task.status.phase.is_terminal() {
            return Ok(task);
        }
        let deadline = complete.map_or_else(|| Instant::now() + CLEAN_UP_LIMIT, |(deadline, _)| deadline);
        complete = report.is_some_and(SelftestReport::is_complete).then_some((deadline, task));
    }
}

fn print_new(steps: &[SelftestStep], printed: &mut Vec<SelftestStep>) -> Result<(), Failure> {
    if !steps.starts_with(printed) {
        output::remark("the controllers have a new leader, which takes all steps again");
        printed.clear();
    }
    for step in &steps[printed.len()..] {
        output::line(row(step).trim_end())?;
        if !step.remedy.is_empty() {
            output::line(&format!("{:15} -> {}", "", step.remedy))?;
        }
    }
    steps.clone_into(printed);
    Ok(())
}

fn row(step: &SelftestStep) -> String {
    let was_tried = step.outcome != SelftestOutcome::Skipped;
    let time = if was_tried {
        format!("{}.{} s", step.took_ms / 1000, step.took_ms % 1000 / 100)
    } else {
        String::new()
    };
    let what = [
        step.host.as_ref().map(Name::to_string),
        step.driver.map(|driver| driver.to_string()),
        Some(step.check.as_str().to_owned()),
        step.subject.as_ref().map(Name::to_string),
    ];
    let what = what.into_iter().flatten().collect::<Vec<_>>().join(" ");
    format!("{:7} {time:>7} {what:32} {}", step.outcome.as_str(), one_line(&step.message))
}

fn conclude(format: Format, Task { metadata, status, .. }: &Task) -> Result<(), Failure> {
    let Some(report) = status.selftest.as_deref().filter(|report| report.is_complete()) else {
        let message = format!(
            "the self-test {}: {}",
            if status.phase == TaskPhase::Cancelled { "was cancelled" } else { "has failed" },
            status.message
        );
        return Err(Fault::new(status.code.unwrap_or(ErrorCode::WrongState), message).into());
    };
    if !status.phase.is_terminal() {
        output::remark(&format!("task {} still cleans up: {}", metadata.name, status.message));
    }
    match format {
        Format::Json | Format::Yaml => output::value(format, report)?,
        Format::Table | Format::Wide if status.phase == TaskPhase::Succeeded => {
            output::line(&status.message)?;
        }
        Format::Table | Format::Wide if report.has_passed() => output::line(&report.summary())?,
        Format::Table | Format::Wide => {}
    }
    if report.has_passed() {
        Ok(())
    } else {
        Err(Failure::Sick(format!("the self-test has not passed; {}", report.summary())))
    }
}
