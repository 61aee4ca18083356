//! Adds, replaces and removes controllers, and transfers the leadership. Runs on the leader.
//!
//! Owns the order of the steps, and refuses what would cost the cluster its quorum. Every step can be repeated: a command that is run again
//! after an interruption continues from there.
//!
//! ```text
//!  add:     reach it -> learner -> close behind -> voter -> endpoints announced
//!  replace: the same, and the lost one leaves in the step in which the new one gets its vote
//!  remove:  enough of the others answer? -> voter no more -> endpoints announced
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_model::host::Host;
use dunlin_model::rights::Verb;
use dunlin_model::{ControllerId, ErrorCode, Fault, Identity, Invalid, Kind, Level};
use dunlin_raft::Member;
use dunlin_state::rights::Scope;
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;

use super::node::Node;
use super::{access, founding};
use crate::caller::Caller;
use crate::config::{CONTROLLERS_MAX, validate_endpoint};
use crate::fault::not_changed;

/// How often it is checked how far a new controller has caught up.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often that is reported to the user.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// A new controller that catches up no further for so long is given up: its disk or the network has to be checked.
const STALL: Duration = Duration::from_secs(30);

/// Takes messages about the progress, one sentence each.
pub type Progress<'a> = &'a (dyn Fn(String) + Send + Sync);

/// A controller to add.
#[derive(Clone, Debug)]
pub struct Addition {
    pub id: ControllerId,
    pub member: Member,
    /// The controller that it replaces.
    pub replaces: Option<ControllerId>,
    pub force: bool,
    /// Stop once it has caught up, before the quorum depends on it.
    pub learner_only: bool,
}

/// A controller as the leader sees it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "ControllerState")]
pub struct Seen {
    pub id: ControllerId,
    /// Where clients and agents reach it.
    pub api_endpoint: String,
    /// Where the other controllers reach it.
    pub raft_endpoint: String,
    pub votes: bool,
    pub behind: Option<u64>,
    pub answers: bool,
}

/// Every controller, and who leads in which term.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Controllers {
    #[serde(rename = "controllers")]
    pub seen: Vec<Seen>,
    pub leader: Option<ControllerId>,
    pub term: u64,
}

pub(super) async fn list_here(node: &Node, caller: &Caller) -> Result<Controllers, Fault> {
    let right = (Verb::Read, Kind::Cluster, Scope::Fleet);
    access::authorise(node, caller, &node.replica.read(), right, "controllers")?;
    let now = node.replica.leadership().borrow().clone();
    let leader = now.leader.map(|leader| leader.id);
    Ok(Controllers { seen: list(node).await, leader, term: now.term })
}

/// All controllers. Each is asked whether it answers.
pub async fn list(node: &Node) -> Vec<Seen> {
    let metrics = node.replica.metrics();
    let endpoints: BTreeMap<_, _> =
        node.controllers().into_iter().map(|known| (known.id, known.endpoint)).collect();
    let ask = metrics.members.into_iter().map(|(id, mut member)| {
        if let Some(endpoint) = endpoints.get(&id) {
            member.api.clone_from(endpoint);
        }
        let (votes, behind) = (metrics.voters.contains(&id), node.replica.behind(id));
        async move {
            let answers = id == node.config.id || node.others.cluster_of(&member.api).await.is_some();
            let behind = if id == node.config.id { None } else { behind };
            Seen { id, api_endpoint: member.api, raft_endpoint: member.raft, votes, behind, answers }
        }
    });
    join_all(ask).await
}

/// The controllers that do not answer now, on the port of the API or on that of the log.
pub async fn silent(node: &Node) -> Vec<ControllerId> {
    let (all, cut_off) = (list(node).await, node.replica.cut_off());
    all.into_iter().filter(|seen| !seen.answers || cut_off.contains(&seen.id)).map(|seen| seen.id).collect()
}

/// Would the controllers lose their quorum if the machine of this host went off now?
pub async fn need_for_quorum(node: &Node, host: &Host) -> bool {
    let view = node.replica.read();
    let own: Vec<ControllerId> = view.controllers_on(host).collect();
    // Its own are not asked: if the machine is dead, that would only delay its fence.
    let others = node.controllers().into_iter().filter(|known| !own.is_empty() && !own.contains(&known.id));
    let probes = others.map(|known| async move {
        let answers = known.id == node.config.id || node.others.cluster_of(&known.endpoint).await.is_some();
        (!answers).then_some(known.id)
    });
    let mut down: Vec<ControllerId> = join_all(probes).await.into_iter().flatten().collect();
    let cut_off = node.replica.cut_off();
    down.extend(view.down_controllers().filter(|id| cut_off.contains(id)));
    down.extend(node.replica.read().departing_controllers());
    view.needs_for_quorum(host, &down)
}

/// The number for a controller that joins with this key: the one that it got before, or the next that was never used.
pub(super) fn number_for(node: &Node, key_sha256: &str) -> Result<ControllerId, Fault> {
    let (view, raft) = (node.replica.read(), node.replica.metrics());
    let trust = view.trust();
    let certified = || {
        trust.holders().filter_map(|(identity, _)| match identity {
            Identity::Controller(id) => Some(*id),
            Identity::Host(_) | Identity::Admin(_) => None,
        })
    };
    if let Some(id) = certified().find(|id| trust.issued(&Identity::Controller(*id), key_sha256).is_some()) {
        return Ok(id);
    }
    refuse_full(&raft.voters)?;
    let last = certified().chain(raft.members.into_keys()).max();
    Ok(ControllerId(last.map_or(0, |id| id.0).saturating_add(1)))
}

fn refuse_full(voters: &[ControllerId]) -> Result<(), Fault> {
    if voters.len() < CONTROLLERS_MAX {
        return Ok(());
    }
    let message = format!(
        "the cluster has {CONTROLLERS_MAX} controllers, the maximum: remove one, or join this machine as a host"
    );
    Err(Fault::new(ErrorCode::WrongState, message))
}

/// Refuses a new controller if the cluster has no room for it, or a member at its raft address.
pub(super) fn check_vacancy(node: &Node, address: &str) -> Result<(), Fault> {
    let raft = node.replica.metrics();
    if let Some((id, _)) = raft.members.iter().find(|(_, member)| member.raft == address) {
        let message = format!(
            "controller {id} already has the address {address}: if it is lost, run `dunlin controller remove {id}`"
        );
        return Err(Fault::new(ErrorCode::WrongState, message));
    }
    refuse_full(&raft.voters)
}

/// Adds a controller, in place of another one if the request says so.
pub async fn add(node: &Node, term: u64, asked: Addition, report: Progress<'_>) -> Result<(), Fault> {
    let Addition { id, member, replaces, force, learner_only } = asked;
    if replaces == Some(id) {
        let problem = format!("controller {id} would replace itself");
        return Err(Invalid::new("id", problem, "a number that was never used").into());
    }
    let seen = list(node).await;
    let known = seen.iter().find(|one| one.id == id);
    if let Some(known) = known {
        refuse_other(known, &member)?;
    }
    let leaves = replaces.is_some_and(|lost| seen.iter().any(|one| one.id == lost && one.votes));
    if known.is_some_and(|known| known.votes) && !leaves && !node.replica.metrics().changing {
        report(format!("controller {id} is already a voter"));
        founding::found(node, term).await;
        return Ok(());
    }
    refuse_older(node, id, &member).await?;
    voters_after(&seen, id, replaces, node.config.id, force)?;
    if known.is_none() {
        let _turn = node.voter_change.acquire().await;
        report(format!("adding controller {id} at {} as a learner", member.raft));
        node.replica.add_learner(id, member.clone()).await.map_err(|e| not_changed(&e))?;
    }
    catch_up(node, id, &member, report).await?;
    if learner_only {
        return Ok(());
    }
    report(format!("controller {id} has caught up and becomes a voter"));
    // Counted again: another controller may have got its vote meanwhile, and would lose it.
    let turn = node.voter_change.acquire().await;
    let voters = voters_after(&list(node).await, id, replaces, node.config.id, force)?;
    node.replica.change_membership(&voters).await.map_err(|e| not_changed(&e))?;
    drop(turn);
    founding::found(node, term).await;
    report(voting(&voters));
    Ok(())
}

/// Refuses a new controller that has the number of a member at another address.
fn refuse_other(known: &Seen, member: &Member) -> Result<(), Fault> {
    if known.raft_endpoint == member.raft {
        return Ok(());
    }
    let message = format!(
        "controller {} is already a member, at {}: give the new one a different ID",
        known.id, known.raft_endpoint
    );
    Err(Fault::new(ErrorCode::AlreadyExists, message))
}

/// Refuses a controller that cannot read what the cluster writes at its feature level.
async fn refuse_older(node: &Node, id: ControllerId, member: &Member) -> Result<(), Fault> {
    let (version, reads) = reached(node, id, member).await?;
    let level = node.replica.read().level();
    if reads >= level {
        return Ok(());
    }
    let message = format!(
        "controller {id} runs release {version} and supports feature levels up to {reads}, but the cluster uses level \
         {level}: install the same release as the other controllers"
    );
    Err(Fault::new(ErrorCode::WrongState, message))
}

/// The release of a new controller, and the highest feature level that it reads. Waits for its answer: on a busy machine, a controller that
/// was just started takes a moment.
async fn reached(node: &Node, id: ControllerId, member: &Member) -> Result<(String, Level), Fault> {
    let begun = Instant::now();
    loop {
        if let Some(found) = node.others.reads_level(&member.api).await {
            return Ok(found);
        }
        if begun.elapsed() > STALL {
            let message = format!(
                "controller {id} does not answer at {}: check that it was started with --join",
                member.api
            );
            return Err(Fault::new(ErrorCode::Deadline, message));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The voters after `id` has become one, or why it cannot.
fn voters_after(
    seen: &[Seen],
    id: ControllerId,
    replaces: Option<ControllerId>,
    me: ControllerId,
    force: bool,
) -> Result<Vec<ControllerId>, Fault> {
    let mut voters: Vec<_> = seen.iter().filter(|one| one.votes).map(|one| one.id).collect();
    if let Some(lost) = replaces {
        let Some(old) = seen.iter().find(|one| one.id == lost && one.votes) else {
            return Err(Fault::new(ErrorCode::NotFound, format!("controller {lost} is not a voter")));
        };
        if lost == me {
            return Err(leads(lost));
        }
        if old.answers && !force {
            let message = format!("controller {lost} is still responding: stop it first, or use --force");
            return Err(Fault::new(ErrorCode::WrongState, message));
        }
        voters.retain(|voter| *voter != lost);
    }
    voters.push(id);
    voters.sort_unstable();
    // After an interruption the new controller may be a voter already.
    voters.dedup();
    if voters.len() > CONTROLLERS_MAX {
        let problem = format!("there would be {} voters", voters.len());
        return Err(Invalid::new("id", problem, format!("at most {CONTROLLERS_MAX} controllers")).into());
    }
    let alive = seen.iter().filter(|one| one.answers && one.id != id && voters.contains(&one.id)).count() + 1;
    enough(&voters, alive, "with", id, force)?;
    Ok(voters)
}

/// Refuses a change after which too few voters would answer for a quorum, unless `force` is set.
fn enough(
    voters: &[ControllerId],
    alive: usize,
    with: &str,
    id: ControllerId,
    force: bool,
) -> Result<(), Fault> {
    let need = voters.len() / 2 + 1;
    if alive >= need || force {
        return Ok(());
    }
    let message = format!(
        "{with} controller {id} there are {} voters: {need} must answer, but only {alive} do, and the cluster would lose its \
         quorum; bring the others back first, or use --force",
        voters.len()
    );
    Err(Fault::new(ErrorCode::WrongState, message))
}

/// Waits until the learner has nearly the whole log, and reports the progress.
async fn catch_up(node: &Node, id: ControllerId, member: &Member, report: Progress<'_>) -> Result<(), Fault> {
    let (mut best, mut better_at) = (None, Instant::now());
    let mut reported_at = Instant::now();
    loop {
        let behind = node.replica.behind(id);
        if behind.is_some_and(dunlin_raft::fleet::Replica::is_close) {
            return Ok(());
        }
        if node.leading().is_none() {
            let message =
                "another controller became the leader; run the command again to continue".to_owned();
            return Err(Fault::new(ErrorCode::Unavailable, message));
        }
        if best.is_none_or(|best| behind.is_some_and(|behind| behind < best)) && behind.is_some() {
            (best, better_at) = (behind, Instant::now());
        }
        if better_at.elapsed() > STALL {
            let how = behind.map_or_else(
                || format!("cannot be reached at {} (check that it was started with --join)", member.raft),
                |behind| format!("is still {behind} entries behind"),
            );
            let message = format!(
                "controller {id} {how}; it did not become a voter: run the command again to continue, or remove it"
            );
            return Err(Fault::new(ErrorCode::Deadline, message));
        }
        if reported_at.elapsed() > REPORT_EVERY {
            reported_at = Instant::now();
            report(behind.map_or_else(
                || format!("controller {id} has not answered yet"),
                |behind| format!("controller {id} is {behind} entries behind"),
            ));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Removes a controller.
pub async fn remove(
    node: &Node,
    term: u64,
    id: ControllerId,
    force: bool,
    report: Progress<'_>,
) -> Result<(), Fault> {
    let _turn = node.voter_change.acquire().await;
    let seen = list(node).await;
    let Some(old) = seen.iter().find(|one| one.id == id) else {
        return Err(Fault::new(ErrorCode::NotFound, format!("there is no controller {id}")));
    };
    if id == node.config.id {
        return Err(leads(id));
    }
    let rest: Vec<_> = seen.iter().filter(|one| one.votes && one.id != id).collect();
    let voters: Vec<_> = rest.iter().map(|one| one.id).collect();
    if old.votes {
        let alive = rest.iter().filter(|one| one.answers).count();
        enough(&voters, alive, "without", id, force)?;
        report(format!("removing controller {id} from the voters"));
        node.replica.change_membership(&voters).await.map_err(|e| not_changed(&e))?;
    } else {
        node.replica.remove_learners(&[id]).await.map_err(|e| not_changed(&e))?;
    }
    founding::found(node, term).await;
    report(voting(&voters));
    if voters.len().is_multiple_of(2) {
        let spare = (voters.len() - 1) / 2;
        report(format!(
            "there are {} voters, of which {spare} may fail: an odd number is better",
            voters.len()
        ));
    }
    report(dunlin_model::cluster::removal_advice(id));
    Ok(())
}

/// Transfers the leadership to `to`, or to the controller that lacks the least of the log.
pub async fn transfer(node: &Node, to: Option<ControllerId>, report: Progress<'_>) -> Result<(), Fault> {
    if to == Some(node.config.id) {
        report(format!("controller {} is already the leader", node.config.id));
        return Ok(());
    }
    let seen = list(node).await;
    let mut able: Vec<_> =
        seen.iter().filter(|one| one.votes && one.answers && one.id != node.config.id).collect();
    able.sort_by_key(|one| (one.behind.unwrap_or(u64::MAX), one.id));
    let next = match to {
        Some(to) => able.iter().find(|one| one.id == to),
        None => able.first(),
    };
    let Some(next) = next.filter(|next| next.behind.is_some_and(dunlin_raft::fleet::Replica::is_close))
    else {
        let who = to.map_or_else(|| "no other controller".to_owned(), |to| format!("controller {to}"));
        let verb = if to.is_some() {
            "cannot lead: it is not a voter, is not responding, or is"
        } else {
            "can lead: each is not a voter, is not responding, or is"
        };
        return Err(Fault::new(ErrorCode::WrongState, format!("{who} {verb} far behind")));
    };
    report(format!("transferring the leadership to controller {}", next.id));
    let leader = node.replica.hand_over(next.id).await.map_err(|e| not_changed(&e))?;
    report(format!("controller {leader} is the leader"));
    Ok(())
}

fn leads(id: ControllerId) -> Fault {
    let message =
        format!("controller {id} is the leader: transfer the leadership first (dunlin controller transfer)");
    Fault::new(ErrorCode::WrongState, message)
}

fn voting(voters: &[ControllerId]) -> String {
    let names: Vec<_> = voters.iter().map(ToString::to_string).collect();
    format!("voters: {}", names.join(", "))
}

/// Refuses endpoints that are not valid.
pub fn member(api: String, raft: String) -> Result<Member, Invalid> {
    validate_endpoint("api_endpoint", &api)?;
    match raft.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) => {
            Ok(Member { raft, api, store: None })
        }
        _ => Err(Invalid::new("raft_endpoint", format!("{raft:?} is not an address"), "host:port")),
    }
}
