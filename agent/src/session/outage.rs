//! Logs why this host has no session, and what helps.

use std::time::Duration;

use dunlin_model::refusal::RefusalCause;
use dunlin_model::{Fault, Role};
use dunlin_pki::{ClockAhead, NotOurs, Refusal};
use tokio::time::Instant;

/// Time without a session before it is logged: longer than an election.
const FIRST_WARNING_AFTER: Duration = Duration::from_secs(5);
/// Time between further warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The attempts since the last session.
pub(super) struct Outage {
    next_warning: Instant,
    /// Why each controller gave no session in this round.
    failures: Vec<String>,
}

impl Outage {
    pub(super) fn new() -> Self {
        Self { next_warning: Instant::now() + FIRST_WARNING_AFTER, failures: Vec::new() }
    }

    pub(super) fn note(&mut self, endpoint: &str, cause: &str) {
        self.failures.push(format!("{endpoint}: {cause}"));
    }

    /// Ends a round in which no controller gave a session.
    pub(super) fn end_round(&mut self) {
        let causes = std::mem::take(&mut self.failures).join("; ");
        if Instant::now() < self.next_warning {
            return;
        }
        self.next_warning = Instant::now() + WARNING_INTERVAL;
        let remedy =
            remedy_for(&causes).unwrap_or("run `dunlin doctor`, and check the network and --controller");
        tracing::warn!(causes, remedy, "no controller gives this host a session; its VMs keep running");
    }
}

/// What helps with a refusal. Controllers of every release tell their causes apart only by the message.
pub(super) fn remedy(refusal: &Fault) -> Option<&'static str> {
    remedy_for(&refusal.message)
}

fn remedy_for(message: &str) -> Option<&'static str> {
    let causes = [
        (RefusalCause::NewerState.problem().to_owned(), RefusalCause::NewerState),
        (RefusalCause::NotInBackup.problem().to_owned(), RefusalCause::NotInBackup),
        (ClockAhead.to_string(), RefusalCause::ClockAhead),
        (Refusal::Expired.to_string(), RefusalCause::Expired),
        (NotOurs.to_string(), RefusalCause::OtherAuthority),
        (Refusal::Foreign.to_string(), RefusalCause::OtherAuthority),
        ("was revoked".to_owned(), RefusalCause::Revoked),
    ];
    causes.into_iter().find(|(text, _)| message.contains(text)).map(|(_, cause)| cause.remedy(Role::Host))
}
