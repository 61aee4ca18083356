//! The checks of `join` that need the cluster: token, name, release, and the connections between controllers in both directions.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use dunlin_commands::failure::Failure;
use dunlin_commands::verbs::enrol::machine::{self, Consent};
use dunlin_model::{ErrorCode, Fault};
use dunlin_pki::JoinToken;

use super::checks::Checks;
use super::plan::Plan;
use super::steps;
use crate::daemon;

/// Limit for a connection to a raft port. Behind a firewall that drops packets it would take minutes to fail.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Has these controllers check the join: one for a host, and all for a controller with its API at `api`.
pub(super) async fn check(
    plan: &Plan<'_>,
    token: &JoinToken,
    controllers: &[String],
    api: SocketAddr,
    checks: &mut Checks,
) -> Result<(), Failure> {
    let service = if plan.is_controller { &plan.controller } else { &plan.agent };
    if service.has_joined() {
        return Ok(());
    }
    let agent = daemon::agent_config(plan.agent.parse(&plan.agent_options(api.ip(), &[])?)?)?;
    let host_name = (plan.is_host && !plan.agent.has_joined()).then_some(&agent.name);
    let ports = if plan.is_controller { vec![api, steps::raft_address(api)] } else { Vec::new() };
    // A port that cannot be opened has been reported.
    let Ok(_listeners) = ports.iter().map(TcpListener::bind).collect::<Result<Vec<_>, _>>() else {
        return Ok(());
    };
    let (mut consents, mut failure) = (Vec::new(), None);
    for address in controllers {
        match machine::check_join(token, address, host_name, &ports).await {
            Ok(Some(consent)) => consents.push((address, consent)),
            Ok(None) => checks.warning(
                "release",
                format!("{address} is too old to check a join in advance"),
                "upgrade it",
            ),
            Err(Failure::Fleet(fault)) if fault.code.retryable() => failure = Some(fault),
            // An interrupted join may have used up the token, and continues with the key that it has stored.
            Err(used)
                if used.code() == Some(ErrorCode::Unauthenticated)
                    && steps::pending_key(service).exists() =>
            {
                return Ok(());
            }
            Err(Failure::Fleet(fault)) => {
                refuse(fault, checks);
                return Ok(());
            }
            Err(other) => return Err(other),
        }
        if !plan.is_controller && !consents.is_empty() {
            break;
        }
    }
    match (consents.first(), failure) {
        (Some((_, consent)), _) => accept(consent, checks),
        (None, Some(fault)) => refuse(fault, checks),
        (None, None) => {}
    }
    for (address, consent) in consents.iter().filter(|_| plan.is_controller) {
        check_connections(address, consent, checks).await;
    }
    Ok(())
}

fn accept(Consent { version, .. }: &Consent, checks: &mut Checks) {
    checks.fine("token", "the token is valid, and the cluster accepts this machine");
    let own = env!("CARGO_PKG_VERSION");
    if version != own {
        checks.warning(
            "release",
            format!("the cluster runs {version}, and this machine {own}"),
            "install the same release everywhere",
        );
    }
}

fn refuse(fault: Fault, checks: &mut Checks) {
    let (check, advice) = match fault.code {
        ErrorCode::Unauthenticated | ErrorCode::Forbidden => {
            ("token", "create a new one with `dunlin token create --for host|controller|both`")
        }
        ErrorCode::AlreadyExists => ("name", steps::NAME_TAKEN),
        _ => ("cluster", "`dunlin doctor` on a controller shows the state of the cluster"),
    };
    checks.refusal(check, fault, advice);
}

async fn check_connections(address: &str, Consent { raft, unreachable, .. }: &Consent, checks: &mut Checks) {
    for problem in unreachable {
        let advice = "open that port in the firewalls, or pass an --address that the controllers can reach";
        checks.error("firewall", format!("the controller at {address} cannot connect to {problem}"), advice);
    }
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::TcpStream::connect(raft)).await;
    match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(_) if unreachable.is_empty() => {
            checks.fine("firewall", format!("{address} and this machine reach each other"));
        }
        Ok(_) => {}
        Err(error) => checks.error(
            "firewall",
            format!("cannot connect to the raft port {raft}: {error}"),
            "open that port in the firewalls",
        ),
    }
}
