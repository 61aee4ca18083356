//! Moves and copies between projects, and the command lines that only seem to ask for one.
//!
//! `--project` selects a project in most commands, and names the destination in a few.

use std::collections::BTreeSet;

use clap::Args;
use dunlin_client::idempotency_key;
use dunlin_model::vm::Vm;
use dunlin_model::{Invalid, Kind, Level, Name, Object};
use dunlin_proto::v1;

use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;

#[derive(Debug, Args)]
pub struct TransferArgs {
    /// Project to move it to
    #[arg(long, value_name = "PROJECT")]
    pub(crate) to: Name,
    /// Only check the transfer, and show what it would take along
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn transfer(
    session: &Session,
    kind: Kind,
    name: &str,
    args: &TransferArgs,
) -> Result<(), Failure> {
    let TransferArgs { to, dry_run } = args;
    session.fleet.refuse_newer(Level::TRANSFERS).await?;
    let before = session.fleet.get(kind, name).await?;
    let Some(from) = before.project().filter(|from| *from != to) else {
        return output::done(session.format, &format!("is already in project {to}"), &before);
    };
    let request = v1::TransferRequest {
        idempotency_key: idempotency_key(),
        kind: v1::Kind::from(kind).into(),
        name: before.uid().to_string(),
        project: to.to_string(),
        dry_run: *dry_run,
    };
    let moved = session.fleet.object(async |mut client| client.transfer(request.clone()).await).await?;
    let verb = if *dry_run { "would be moved" } else { "moved" };
    output::done(session.format, &format!("{verb} from project {from} to {to}"), &moved)
}

/// Objects to a move of VMs that a selector has found in several projects.
pub(crate) async fn check_selection(session: &Session, vms: &[Vm], to: &Name) -> Result<(), Failure> {
    let projects: BTreeSet<&str> = vms.iter().map(|vm| vm.spec.project.as_str()).collect();
    if projects.len() < 2 {
        return Ok(());
    }
    let problem = format!("moves VMs of several projects ({}) to {to}", Vec::from_iter(projects).join(", "));
    refuse_or_warn(
        session,
        Invalid::new("the selector", problem, "VMs of one project, which --in-project selects"),
    )
    .await
}

/// Objects to a copy of another project's object, if the destination has one of its own by that bare name.
pub(crate) async fn check_source(
    session: &Session,
    kind: Kind,
    name: &str,
    to: Option<&Name>,
) -> Result<(), Failure> {
    let Some(to) = to.filter(|_| !name.contains('/')) else { return Ok(()) };
    let source = session.fleet.get(kind, name).await?;
    let Some(from) = source.project().filter(|from| *from != to) else { return Ok(()) };
    if session.fleet.get(kind, &format!("{to}/{name}")).await.is_ok_and(|own| own.project() == Some(to)) {
        let problem = format!("means that of project {from}, although {to} has its own");
        return refuse_or_warn(session, Invalid::new(name, problem, format!("{from}/{name} or {to}/{name}")))
            .await;
    }
    Ok(())
}

/// Scripts in upgraded clusters may rely on what release 0.5 did.
async fn refuse_or_warn(session: &Session, mistake: Invalid) -> Result<(), Failure> {
    if matches!(session.fleet.get(Kind::Cluster, "").await, Ok(Object::Cluster(cluster)) if cluster.spec.strict_projects)
    {
        return Err(mistake.into());
    }
    output::remark(&format!("warning: {} {}", mistake.field, mistake.problem));
    Ok(())
}
