//! The leader's work with BMCs: tasks that read or switch the power, regular checks, and cutting the power of a silent host.
//!
//! The power counts as off only when the BMC reports it twice, and the agent of the host does not answer in between.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_model::bmc::{BmcProblem, PowerAction};
use dunlin_model::host::Host;
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::{Generation, HostId, Level, TaskId};
use dunlin_service::bmc::{BmcError, Power, PowerRequest, PowerSwitch};
use dunlin_service::calls::{Node, members};
use dunlin_service::{metrics, mint};
use dunlin_state::protection::has_credible_bmc;
use dunlin_state::{Command, HaChange, State};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use thiserror::Error;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

/// How often new tasks and due checks are looked for.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How often a BMC is checked. Their passwords and addresses change without anybody thinking of the cluster.
const CHECK_EVERY: Duration = Duration::from_secs(600);
/// The same for one that has failed its check. Not more often: many lock a user out after some wrong passwords.
const RECHECK_EVERY: Duration = Duration::from_secs(120);
/// Most tasks and checks at once. Each may be a process.
const UNDER_WAY_MAX: usize = 32;
/// How long a BMC may take to switch the power.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an operating system may take to shut down before its power is cut.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(300);
/// How often a cut is requested before it counts as failed. A BMC that acts after that leaves its host off.
const CUT_TRIES_MAX: usize = 3;
/// Pause between two readings meanwhile.
const POLL_EVERY: Duration = Duration::from_millis(250);

/// Carries out tasks about power and checks BMCs for as long as this controller leads in `term`: the caller drops it when that ends.
pub(crate) async fn run(node: &Node, term: u64) {
    let mut under_way: FuturesUnordered<BoxFuture<'_, Option<TaskId>>> = FuturesUnordered::new();
    let (mut begun, mut checked) = (BTreeSet::new(), BTreeMap::new());
    let mut looks = interval(LOOK_EVERY);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some(ended) = under_way.next() => begun.retain(|task| Some(*task) != ended),
            _ = looks.tick() => {
                let view = node.replica.read();
                for (task, host, action, cause) in tasks(&view) {
                    if under_way.len() < UNDER_WAY_MAX && begun.insert(task) {
                        under_way.push(Box::pin(carry_out(Job { node, term, host, cause }, task, action)));
                    }
                }
                // Checks leave half of the room to tasks.
                for host in due_checks(&view, &mut checked, (UNDER_WAY_MAX / 2).saturating_sub(under_way.len())) {
                    under_way.push(Box::pin(async move {
                        // The result is stored with the host.
                        let _ = Job { node, term, host, cause: Cause::Task }.perform(PowerAction::Status).await;
                        None
                    }));
                }
            }
        }
    }
}

/// Cuts the power of a host whose lease is revoked, and switches it on again. Not if it has come back by the time that its BMC answers.
pub(crate) async fn fence(node: &Node, term: u64, host: HostId) {
    if let Err(error) = (Job { node, term, host, cause: Cause::Silence }).perform(PowerAction::Fence).await {
        tracing::warn!(%host, %error, "could not cut the power of a silent host");
    }
}

fn tasks(state: &State) -> Vec<(TaskId, HostId, PowerAction, Cause)> {
    let of_power = state.active_tasks().filter_map(|task| match task.spec.act {
        Act::Power { action, force } => Some((
            task.metadata.uid,
            HostId(task.spec.uid),
            action,
            if force { Cause::ForcedTask } else { Cause::Task },
        )),
        _ => None,
    });
    of_power.collect()
}

/// Hosts whose BMC is to be checked now, which are noted in `checked`.
fn due_checks(
    state: &State,
    checked: &mut BTreeMap<HostId, (Instant, Generation)>,
    most: usize,
) -> Vec<HostId> {
    checked.retain(|host, _| state.host(*host).is_some());
    let is_due = |host: &&Host| {
        let Some((at, generation)) = checked.get(&host.metadata.uid) else { return true };
        match &host.status.bmc {
            None if *generation != host.metadata.generation => true,
            Some(status) if status.problem.is_none() => at.elapsed() >= CHECK_EVERY,
            _ => at.elapsed() >= RECHECK_EVERY,
        }
    };
    let due: Vec<&Host> =
        state.hosts().filter(|host| host.spec.bmc.is_some()).filter(is_due).take(most).collect();
    checked.extend(due.iter().map(|host| (host.metadata.uid, (Instant::now(), host.metadata.generation))));
    due.into_iter().map(|host| host.metadata.uid).collect()
}

async fn carry_out(job: Job<'_>, task: TaskId, action: PowerAction) -> Option<TaskId> {
    let progress = |phase, progress_percent, message| Command::Progress {
        task,
        phase,
        progress_percent,
        message,
        drain: None,
    };
    job.propose(&progress(TaskPhase::Running, 0, "asking the BMC".to_owned())).await;
    let end = match job.perform(action).await {
        Ok(power) => progress(TaskPhase::Succeeded, 100, format!("the power is {}", power.as_str())),
        Err(error) => progress(TaskPhase::Failed, 0, error.to_string()),
    };
    job.propose(&end).await;
    Some(task)
}

/// Why the leader works with a BMC.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Task,
    /// A task that may cost the controllers their quorum.
    ForcedTask,
    /// The lease of the host is revoked.
    Silence,
}

/// Why the power was not read or switched.
#[derive(Debug, Error)]
enum Error {
    #[error("BMC: {0}")]
    Bmc(#[from] BmcError),
    #[error(
        "the controllers would lose quorum without this machine; bring the others back first, or use --force"
    )]
    Quorum,
}

/// Work with the BMC of one host.
#[derive(Clone, Copy)]
struct Job<'a> {
    node: &'a Node,
    term: u64,
    host: HostId,
    cause: Cause,
}

impl Job<'_> {
    /// Does the action, unless that would take a controller that the quorum needs.
    async fn perform(self, action: PowerAction) -> Result<Power, Error> {
        let host = self.current()?;
        if action.switches_off()
            && self.cause != Cause::ForcedTask
            && members::need_for_quorum(self.node, &host).await
        {
            return Err(Error::Quorum);
        }
        Ok(self.use_bmc(&host, action).await?)
    }

    /// Does the action, and stores what that has shown about the BMC.
    async fn use_bmc(self, host: &Host, action: PowerAction) -> Result<Power, BmcError> {
        let result = async {
            let switch = PowerSwitch::of(host).await?;
            match (action, self.read(&switch).await?) {
                (PowerAction::On, Power::Off | Power::Changing) => switch_to(&switch, PowerRequest::On).await,
                (PowerAction::Shutdown, power) => self.shut_down(&switch, power).await,
                (PowerAction::Off | PowerAction::Fence, power) if self.is_wanted_off()? => {
                    self.cut(&switch, power).await
                }
                (_, power) => Ok(power),
            }
        };
        let result = result.await;
        let problem = result.as_ref().err().map(|error| error.problem);
        let is_known = host.status.bmc.as_ref().is_some_and(|status| status.problem == problem);
        // Only a BMC that reports a running machine as on is believed again.
        if !is_known && (has_credible_bmc(host) || result == Ok(Power::On)) {
            let (generation, detail) = (
                host.metadata.generation,
                result.as_ref().err().map(ToString::to_string).unwrap_or_default(),
            );
            self.propose(&Command::Ha(HaChange::BmcChecked { host: self.host, generation, problem, detail }))
                .await;
        }
        result
    }

    async fn shut_down(self, switch: &PowerSwitch, mut power: Power) -> Result<Power, BmcError> {
        if power != Power::Off {
            power = switch_to(switch, PowerRequest::Shutdown).await.unwrap_or_else(|error| {
                tracing::warn!(host = %self.host, %error, "the host has not shut down, so its power is cut");
                Power::On
            });
        }
        self.cut(switch, power).await
    }

    fn is_wanted_off(self) -> Result<bool, BmcError> {
        let host = self.current()?;
        Ok(self.cause != Cause::Silence || host.status.lease.is_revoked() && has_credible_bmc(&host))
    }

    /// A request that has timed out may still be carried out. A later fence would take that for an admin's doing, and leave the host off.
    async fn switch_off(self, switch: &PowerSwitch) -> Result<Power, BmcError> {
        let mut result = switch_to(switch, PowerRequest::Off).await;
        for _ in 1..CUT_TRIES_MAX {
            if result.is_ok() || self.cause != Cause::Silence {
                break;
            }
            result = match switch.read().await {
                Ok(Power::Off) => Ok(Power::Off),
                _ if self.is_wanted_off()? => switch_to(switch, PowerRequest::Off).await,
                _ => break,
            };
        }
        result
    }

    async fn cut(self, switch: &PowerSwitch, power: Power) -> Result<Power, BmcError> {
        if power != Power::Off {
            self.switch_off(switch).await?;
        }
        // A session that begins after this is of a machine that was switched on again, and the proposal is then refused.
        let session = self.current()?.status.session;
        if self.read(switch).await? != Power::Off {
            return Err(BmcError::failed("the power has not stayed off"));
        }
        // Whoever has switched a host off before this may be working on it.
        let is_own_cut = self.cause == Cause::Silence && power != Power::Off;
        let change = if is_own_cut && self.node.replica.read().level() >= Level::CAREFUL_FENCING {
            HaChange::PowerCycle { host: self.host, session, task: TaskId(mint::random_uuid()) }
        } else {
            HaChange::PoweredOff { host: self.host, session }
        };
        if !self.propose(&Command::Ha(change)).await {
            return Err(BmcError::failed(
                "it has reported that the power is off, but the host is back or the leader has changed",
            ));
        }
        metrics::HA_STEPS.inc(&["power_off"]);
        Ok(Power::Off)
    }

    /// The power, unless the agent proves the BMC wrong.
    async fn read(self, switch: &PowerSwitch) -> Result<Power, BmcError> {
        let power = switch.read().await?;
        if power == Power::Off && self.node.sessions.answers(self.host).await {
            return Err(BmcError::new(
                BmcProblem::WrongPower,
                "it reports that the power is off, but the agent is still responding",
            ));
        }
        Ok(power)
    }

    fn current(self) -> Result<Box<Host>, BmcError> {
        self.node
            .replica
            .read()
            .host(self.host)
            .cloned()
            .map(Box::new)
            .ok_or_else(|| BmcError::failed("the host was removed"))
    }

    /// Returns whether the command was accepted.
    async fn propose(self, command: &Command) -> bool {
        matches!(self.node.replica.propose_in_term(self.term, command).await, Ok(Ok(_)))
    }
}

/// Switches the power, and waits until the BMC reports that. Some do not answer meanwhile.
async fn switch_to(switch: &PowerSwitch, request: PowerRequest) -> Result<Power, BmcError> {
    let (wanted, timeout) = match request {
        PowerRequest::On => (Power::On, SWITCH_TIMEOUT),
        PowerRequest::Off => (Power::Off, SWITCH_TIMEOUT),
        PowerRequest::Shutdown => (Power::Off, SHUTDOWN_TIMEOUT),
    };
    switch.request(request).await?;
    let deadline = Instant::now() + timeout;
    loop {
        let read = switch.read().await;
        if read == Ok(wanted) {
            return read;
        }
        if Instant::now() > deadline {
            let power = read?.as_str();
            return Err(BmcError::failed(format!(
                "it has accepted the request, but the power is {power} after {} s",
                timeout.as_secs()
            )));
        }
        sleep(POLL_EVERY).await;
    }
}
