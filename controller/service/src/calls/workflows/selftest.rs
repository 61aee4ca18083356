//! The workflow that proves a cluster with small guests, by the writes that a user would make.
//!
//! ```text
//!  plan --> project and images --> hosts side by side, one guest at a time --> the drill --> clean up
//! ```
//! A new leader deletes the guests of the one before, and takes all steps again.

mod checks;
mod drill;
mod guest;
mod objects;
mod plan;
mod verdict;

use std::time::Duration;

use dunlin_model::host::HostPhase;
use dunlin_model::selftest::SelftestOutcome::{Failed, Skipped};
use dunlin_model::selftest::{Selftest, SelftestReport, SelftestStep};
use dunlin_model::task::TaskPhase;
use dunlin_model::{ErrorCode, Fault};
use dunlin_state::{Command, State};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::watch;
use tokio::time::Instant;

use self::guest::Guest;
pub(super) use self::objects::{clean_up, is_left};
use self::plan::{Job, Plan, Step, Suite};
use self::verdict::Verdict;
use super::steps::{Steps, Stop};
use crate::calls::node::Node;

/// Hosts and networks that are tested at once. Each guest in a pool is a load on storage that other VMs share.
const SUITES_MAX: usize = 16;
/// Least time between two writes of the report.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// An agent that was refused tries again within this time.
const RETURN_LIMIT: Duration = Duration::from_secs(30);

pub(super) async fn rehearse(node: &Node, request: &Selftest) -> Result<(), Fault> {
    let view = node.replica.read();
    let plan = Plan::new(&view, request)?;
    if let Some(Verdict { message, .. }) =
        plan.last.iter().flat_map(|job| &job.steps).find_map(|step| step.known.as_ref())
    {
        return Err(Fault::new(ErrorCode::WrongState, format!("no drill is possible: {message}")));
    }
    request.drill.iter().try_for_each(|_| drill::refuse_suspension(node))?;
    objects::find_guests(node, &plan).await.map(drop)
}

pub(super) async fn run(steps: &Steps, request: &Selftest) -> Result<String, Stop> {
    steps.check_cancelled()?;
    let stored =
        steps.node.replica.read().task(steps.task.metadata.uid).and_then(|task| task.status.selftest.clone());
    let report = match stored.filter(|report| report.is_complete()) {
        Some(report) => report.into_inner(),
        None => test(steps, request).await?,
    };
    match report.has_passed() {
        true => Ok(report.summary()),
        false => Err(Fault::new(ErrorCode::WrongState, report.summary()).into()),
    }
}

pub(super) async fn end(steps: &Steps, result: &Result<String, Stop>) -> Result<(), Fault> {
    let left = objects::leftovers(steps);
    match result {
        Ok(summary) => steps.end(&Ok(format!("{summary}{left}"))).await,
        Err(Stop::Failed(fault)) => {
            steps.end(&Err(Fault::new(fault.code, format!("{}{left}", fault.message)).into())).await
        }
        Err(Stop::Cancelled) => {
            steps.progress(TaskPhase::Cancelled, 0, &format!("the test was stopped{left}")).await
        }
    }
}

async fn test(steps: &Steps, request: &Selftest) -> Result<SelftestReport, Stop> {
    objects::delete_guests(steps).await?;
    // The leader before may have cut that host off.
    let is_back = |state: &State| {
        request
            .drill
            .iter()
            .filter_map(|name| state.host_named(name))
            .all(|host| host.status.phase == HostPhase::Up)
    };
    let _ = tokio::time::timeout(RETURN_LIMIT, steps.until(is_back)).await;
    let plan = Plan::new(&steps.node.replica.read(), request)?;
    objects::prepare(steps, &plan).await?;
    let report = watch::Sender::new(SelftestReport { planned: plan.count(), steps: Vec::new() });
    let (changes, run) = (report.subscribe(), Run { steps, report });
    let (tested, ()) = tokio::join!(Box::pin(run.all(&plan)), publish(steps, changes));
    tested
}

/// Stores the steps as they end, until the test is over.
async fn publish(steps: &Steps, mut changes: watch::Receiver<SelftestReport>) {
    let mut kept = 0;
    loop {
        let SelftestReport { planned, steps: all } = changes.borrow_and_update().clone();
        let (task, count) = (steps.task.metadata.uid, u32::try_from(all.len()).unwrap_or(u32::MAX));
        let new = SelftestReport { planned, steps: all.into_iter().skip(kept as usize).collect() };
        let is_stored = steps.propose(Command::SelftestSteps { task, kept, new }).await.is_ok();
        kept = if is_stored { count } else { kept };
        tokio::time::sleep(REPORT_INTERVAL).await;
        if is_stored && changes.changed().await.is_err() {
            return;
        }
    }
}

struct Run<'a> {
    steps: &'a Steps,
    report: watch::Sender<SelftestReport>,
}

impl Run<'_> {
    /// A suite is never dropped half way: one of its writes might be committed after the clean-up.
    async fn all(self, plan: &Plan) -> Result<SelftestReport, Stop> {
        let suites: Vec<_> = plan.suites.iter().map(|suite| self.suite(suite)).collect();
        let ended: Vec<_> = stream::iter(suites).buffer_unordered(SUITES_MAX).collect().await;
        stream::iter(ended).try_collect::<()>().await?;
        self.suite(&plan.last).await?;
        Ok(self.report.borrow().clone())
    }

    async fn suite(&self, suite: &Suite) -> Result<(), Stop> {
        let mut broken = None;
        for job in suite {
            let driver = job.guest.as_ref().map(|spec| spec.driver);
            if broken.is_some() && broken == driver {
                job.steps.iter().for_each(|step| {
                    self.note(step, Verdict::skipped("no guest has started"), Instant::now());
                });
            } else if !self.job(job).await? && job.is_first {
                broken = driver;
            }
        }
        Ok(())
    }

    /// Returns whether its first step has worked. The others need the guest that it starts.
    async fn job(&self, job: &Job) -> Result<bool, Stop> {
        let (mut guest, mut first) = (None, None);
        for step in &job.steps {
            self.steps.check_cancelled()?;
            let (begun, withdrawn) = (Instant::now(), || step.withdrawn(&self.steps.node.replica.read()));
            let verdict = match step.known.clone().or_else(withdrawn) {
                Some(verdict) => verdict,
                None if matches!(first, Some(Failed | Skipped)) => Verdict::skipped("no guest has started"),
                None => match Box::pin(self.step(job, step, &mut guest)).await {
                    Ok(verdict) => verdict,
                    Err(Stop::Failed(fault)) => {
                        withdrawn().unwrap_or_else(|| verdict::of_fault(step.check, step.names(), &fault))
                    }
                    Err(cancelled) => return Err(cancelled),
                },
            };
            first.get_or_insert(verdict.outcome);
            self.note(step, verdict, begun);
        }
        if let Some(guest) = guest {
            guest.delete().await;
        }
        Ok(first != Some(Failed))
    }

    async fn step<'a>(
        &'a self,
        job: &Job,
        step: &'a Step,
        guest: &mut Option<Guest<'a>>,
    ) -> Result<Verdict, Stop> {
        let Some(spec) = &job.guest else { return checks::links(self.steps, step).await };
        let guest = match guest {
            Some(guest) => guest,
            None => guest.insert(Guest::create(self.steps, spec, step).await?),
        };
        guest.step = step;
        guest.until_running().await?;
        checks::run(guest, step).await
    }

    fn note(&self, step: &Step, Verdict { outcome, message, remedy }: Verdict, begun: Instant) {
        let Step { check, host, driver, subject, .. } = step.clone();
        let took_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        let ended = SelftestStep { check, host, driver, subject, outcome, took_ms, message, remedy };
        self.report.send_modify(|report| report.steps.push(ended));
    }
}
