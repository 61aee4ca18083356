//! Sets the cluster's time to that of the leader's clock, on an admin's word that the clock is right.

use dunlin_model::{ErrorCode, Fault};
use dunlin_state::Command;

use super::call::{CALL_DEADLINE, Call};
use super::diagnosis;
use super::members::Progress;
use super::node::Node;
use crate::doctor::{Finding, Grade};
use crate::fault;

pub(super) async fn correct(
    node: &Node,
    term: u64,
    dry_run: bool,
    report: Progress<'_>,
) -> Result<(), Fault> {
    let findings = diagnosis::diagnose(node, &Call::own(node.keys.me(), CALL_DEADLINE), None).await?;
    let leader = format!("controller {}", node.config.id);
    let is_wrong = |one: &&Finding| one.check == "clock" && one.grade == Grade::Error && one.about == leader;
    if let Some(Finding { found, .. }) = findings.iter().find(is_wrong) {
        return Err(Fault::new(
            ErrorCode::WrongState,
            format!("{leader} leads, and {found}: correct that first"),
        ));
    }
    let (time, clock) = (node.time.now(), node.config.clock.now());
    if !node.time.is_in_doubt() {
        report(format!("the cluster's time is {time}, and agrees with the leader's clock"));
        return Ok(());
    }
    if dry_run {
        report(format!("the cluster's time is {time}, and would be set to {clock}"));
        return Ok(());
    }
    if time < clock {
        node.time.set(clock);
    } else {
        let command = Command::SetTimeBack { total_ms: node.time.set_back_ms() + time.millis_since(clock) };
        let proposed = node.replica.propose_in_term(term, &command).await;
        proposed.map_err(|error| fault::not_proposed(&error))?.map_err(fault::rejected)?;
    }
    report(format!("the cluster's time was {time}, and is set to {clock}"));
    Ok(())
}
