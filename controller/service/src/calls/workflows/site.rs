//! The workflows of a second site: forecast, drill and failover. All three restore the VMs with the same requests.
//!
//! ```text
//!  forecast --> what VMs refer to --> drill: copies --> they boot --> delete them
//!                                 \-> request --> the other site responds --> restore --> take --> start
//! ```

mod drill;
mod failover;
mod forecast;
mod scope;

use std::time::Duration;

use dunlin_model::recovery_plan::{SiteAction, SiteReport, SiteTask, SiteVm};
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::{ErrorCode, Fault, Kind, Name, Revision, TaskId, VmId};
use dunlin_state::command::SiteChange;
use dunlin_state::{Command, State, Write};

pub(super) use self::drill::{clean_up, is_left};
use self::scope::{Scope, unread_plan};
use super::steps::{Steps, Stop};
use crate::calls::names::find;
use crate::calls::node::Node;
use crate::calls::writes::Ask;
use crate::mint;

/// How long the record may take to get into the pool and back. Requests to a bucket are retried for longer, but nobody should wait for that.
const RECORD_LIMIT: Duration = Duration::from_secs(30);
/// How long a task waits for the list of backups. It goes on with the last one, since every second of a failover counts.
const LISTING_LIMIT: Duration = Duration::from_secs(15);
/// How long a task waits for its VMs after the last one has come up, unless disks are being written.
const START_LIMIT: Duration = Duration::from_secs(600);
/// Interval at which VMs are checked. With a watch, each write of the cluster would cost a pass over all of them.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn rehearse(node: &Node, (kind, name): (Kind, &str), request: &SiteTask) -> Result<(), Fault> {
    let view = node.replica.read();
    let uid = find(&view, kind, name)?.uid();
    match unread_plan(&view, uid, node.time.now()) {
        Some(_) => Ok(()),
        None => Scope::of(&view, (kind, uid), request).map(drop),
    }
}

pub(super) async fn run(steps: &Steps, request: &SiteTask) -> Result<String, Stop> {
    steps.check_cancelled()?;
    while unread_plan(&steps.node.replica.read(), steps.task.spec.uid, steps.node.time.now()).is_some() {
        steps.report(0, "reading the pool").await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let scope = Scope::of(&steps.node.replica.read(), (steps.task.spec.kind, steps.task.spec.uid), request)?;
    // A pool that cannot be read shows in the next steps.
    let _ = tokio::time::timeout(LISTING_LIMIT, list_backups(steps, &scope)).await;
    let (vms, done) = match request.action {
        SiteAction::Forecast => {
            let written = try_record(steps, &scope).await;
            let vms = forecast::run(steps, &scope).await?;
            store(steps, &vms).await?;
            (written.map(|()| vms)?, "can start here")
        }
        SiteAction::Drill => (Box::pin(drill::run(steps, &scope)).await?, "have passed the drill"),
        SiteAction::Planned | SiteAction::Forced => {
            try_record(steps, &scope).await?;
            (Box::pin(failover::run(steps, &scope)).await?, "are at this site")
        }
    };
    store(steps, &vms).await?;
    let good = vms.iter().filter(|vm| vm.problem.is_empty()).count();
    let summary = format!("{good} of {} VMs {done}", vms.len());
    if good == vms.len() { Ok(summary) } else { Err(Fault::new(ErrorCode::WrongState, summary).into()) }
}

async fn store(steps: &Steps, vms: &[SiteVm]) -> Result<(), Fault> {
    let report = SiteReport { vms: vms.to_vec() }.into();
    steps.propose(Command::Site(SiteChange::Report { task: steps.task.metadata.uid, report })).await
}

/// Finds the newest backups, and reads the manifests again from which VMs would start.
async fn list_backups(steps: &Steps, scope: &Scope) {
    let (pool, uid) = (&scope.pool.metadata, TaskId(mint::uuid()));
    let Ok(name) = Name::with_tail(pool.name.as_str(), &format!("list-backups-{}", mint::suffix())) else {
        return;
    };
    let spec = TaskSpec { act: Act::ListBackups, kind: Kind::Pool, uid: pool.uid.0, name: pool.name.clone() };
    let command = Command::Write { key: uid.to_string(), write: Write::CreateTask { uid, name, spec } };
    // It is refused while another check of the pool runs.
    while steps.propose(command.clone()).await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let _ = steps.until(|state| state.task(uid).is_none_or(|task| task.status.phase.is_terminal())).await;
}

/// Has this cluster's record written, which also brings in the newest ones of the others.
async fn try_record(steps: &Steps, scope: &Scope) -> Result<(), Stop> {
    let (pool, name) = (scope.pool.metadata.uid, &scope.pool.metadata.name);
    steps.propose(Command::Site(SiteChange::Rewrite { pool })).await?;
    let wanted = steps.node.replica.read().sites_in(pool).map_or(0, |sites| sites.own.sequence);
    let is_stored = |state: &State| state.sites_in(pool).is_some_and(|sites| sites.stored >= wanted);
    if tokio::time::timeout(RECORD_LIMIT, steps.until(is_stored)).await.is_ok() {
        return Ok(());
    }
    let view = steps.node.replica.read();
    let mut problems =
        view.hosts().filter_map(|host| Some(&host.status.capabilities.sites.get(name)?.problem));
    let why =
        problems.find(|problem| !problem.is_empty()).map_or("no host responds that has it", String::as_str);
    Err(Fault::new(ErrorCode::WrongState, format!("this site cannot write its claims to pool {name}: {why}"))
        .into())
}

/// Makes a write. An error that will not pass is returned as a text for the report.
async fn write(steps: &Steps, key: String, request: Ask) -> Result<Result<(), String>, Stop> {
    match steps.write(&steps.caller, key, request).await {
        Err(fault) if fault.code.retryable() => Err(fault.into()),
        result => Ok(result.map_err(|fault| fault.message)),
    }
}

/// Creates the projects, networks and security groups that are missing. What fails shows in the restores.
async fn create_missing(steps: &Steps, scope: &Scope) -> Result<(), Stop> {
    let missing = scope.missing_objects(&steps.node.replica.read());
    for object in missing {
        let _ = write(steps, mint::secret(), Ask::Create(object)).await?;
    }
    Ok(())
}

fn start(vm: VmId) -> Ask {
    Ask::SetPower { vm: vm.to_string(), power: Power::Running, revision: Revision(0) }
}

/// Starts VMs together, so that their start order counts. Each comes with the index of its row.
async fn start_all(
    steps: &Steps,
    rows: &mut [SiteVm],
    mut vms: Vec<(usize, VmId)>,
    is_up: fn(&Vm) -> bool,
) -> Result<(), Stop> {
    let view = steps.node.replica.read();
    vms.sort_by_key(|(_, vm)| {
        view.vm(*vm).and_then(|vm| vm.spec.start_order).map_or(u32::MAX, |start| start.order)
    });
    drop(view);
    for (index, vm) in &vms {
        rows[*index].problem = write(steps, mint::secret(), start(*vm)).await?.err().unwrap_or_default();
    }
    vms.retain(|(index, _)| rows[*index].problem.is_empty());
    await_starts(steps, rows, vms, is_up).await
}

/// Waits until each of these VMs is up or has failed, and notes that in its row.
async fn await_starts(
    steps: &Steps,
    rows: &mut [SiteVm],
    mut waiting: Vec<(usize, VmId)>,
    is_up: fn(&Vm) -> bool,
) -> Result<(), Stop> {
    let (all, mut last_news) = (waiting.len(), tokio::time::Instant::now());
    while !waiting.is_empty() {
        steps.check_cancelled()?;
        let (view, before) = (steps.node.replica.read(), waiting.len());
        let took_s = steps.node.time.now().millis_since(steps.task.metadata.created) / 1_000;
        let is_written = |(index, vm): &(usize, VmId)| {
            rows[*index].copy_first_mib > 0
                && view.vm(*vm).is_some_and(|vm| vm.status.phase == VmPhase::Starting)
        };
        if waiting.iter().any(is_written) {
            last_news = tokio::time::Instant::now();
        }
        waiting.retain(|(index, vm)| {
            let row = &mut rows[*index];
            match view.vm(*vm) {
                Some(vm) if is_up(vm) => (row.took_s, row.host) = (Some(took_s), vm.status.host_name.clone()),
                Some(vm)
                    if vm.status.phase == VmPhase::Failed
                        || vm.spec.power == Power::Stopped
                        || last_news.elapsed() > START_LIMIT =>
                {
                    row.problem = why_not_up(vm);
                }
                Some(_) => return true,
                None => "it was deleted".clone_into(&mut row.problem),
            }
            false
        });
        drop(view);
        if waiting.len() < before {
            last_news = tokio::time::Instant::now();
        }
        steps
            .report(
                50 + 50 * (all - waiting.len()) / all,
                &format!("{} of {all} VMs are starting", waiting.len()),
            )
            .await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn why_not_up(vm: &Vm) -> String {
    let stalled =
        vm.status.fills.values().map(|fill| &fill.progress.problem).find(|problem| !problem.is_empty());
    match (vm.status.phase, stalled) {
        (_, Some(problem)) => format!("its backup cannot be read: {problem}"),
        (VmPhase::Running, _) => "its guest agent does not respond".to_owned(),
        (phase, _) => format!("it is {phase}: {}", vm.status.message).trim_end_matches([':', ' ']).to_owned(),
    }
}
