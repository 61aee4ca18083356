//! The cluster itself: `doctor`, its controllers, its feature level and its backup.

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use dunlin_model::{ControllerId, Invalid, Level};
use dunlin_service::calls::defaults::Adoption;
use dunlin_service::calls::members::{self, Addition, Controllers};
use dunlin_service::calls::operations::{self, Operation};
use dunlin_service::calls::support_bundle;
use dunlin_service::calls::upgrade::Raise;
use dunlin_service::calls::{CALL_DEADLINE, Question, diagnosis};
use dunlin_service::doctor::Finding;
use futures_util::{TryStreamExt as _, stream};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::blobs::BYTES;
use super::incoming::Incoming;
use super::objects::consistency;
use super::param::{DRY_RUN, UNSAFE_REMOVAL};
use super::problem::Refused;
use super::questions::answer;
use super::{Rest, Served, json};

/// What the checks of the cluster have found.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Diagnosis {
    /// The worst first.
    findings: Vec<Finding>,
}

pub(super) fn diagnose(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        Ok(json(StatusCode::OK, &Diagnosis { findings: diagnosis::diagnose(&rest.node, &call, None).await? }))
    })
}

pub(super) fn list_controllers(rest: &Rest, incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        Ok(json(StatusCode::OK, &answer::<Controllers>(rest, incoming, Question::ListControllers).await?))
    })
}

/// An operation that has ended.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct OperationReport {
    /// What was done, one sentence for each step.
    steps: Vec<String>,
}

/// Responds when the operation has ended.
async fn run(rest: &Rest, mut incoming: Incoming, operation: Operation) -> Result<Response, Refused> {
    let call = incoming.call(&rest.node, CALL_DEADLINE)?;
    let steps = operations::begin(&rest.node, &call, operation).await?.try_collect().await?;
    Ok(json(StatusCode::OK, &OperationReport { steps }))
}

/// A controller that runs with `--join`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ControllerBody {
    /// Its number, from 1.
    id: ControllerId,
    /// `https://host:port`.
    api_endpoint: String,
    /// `host:port`.
    raft_endpoint: String,
    /// The controller whose place it takes.
    #[serde(default)]
    replaces: Option<ControllerId>,
    /// Replace one that still answers.
    #[serde(default)]
    force: bool,
}

pub(super) fn add_controller(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let ControllerBody { id, api_endpoint, raft_endpoint, replaces, force } = incoming.body().await?;
        if id.0 == 0 {
            return Err(Invalid::new("id", "0 is not a controller", "1 and up").into());
        }
        let member = members::member(api_endpoint, raft_endpoint)?;
        run(rest, incoming, Operation::Add(Addition { id, member, replaces, force, learner_only: false }))
            .await
    })
}

pub(super) fn remove_controller(rest: &Rest, incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let operation =
            Operation::Remove { id: incoming.controller()?, force: incoming.flag(&UNSAFE_REMOVAL)? };
        run(rest, incoming, operation).await
    })
}

/// Who should lead.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LeadershipBody {
    /// The default is the other controller that has most of the log.
    #[serde(default)]
    to: Option<ControllerId>,
}

pub(super) fn transfer_leadership(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let LeadershipBody { to } = incoming.body().await?;
        run(rest, incoming, Operation::TransferLeadership(to)).await
    })
}

/// The feature level that the cluster should have.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct UpgradeBody {
    /// The default is the highest that any controller reads.
    #[serde(default)]
    to: Option<Level>,
    /// Raise it although some hosts are not connected.
    #[serde(default)]
    force: bool,
}

pub(super) fn upgrade(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let UpgradeBody { to, force } = incoming.body().await?;
        let raise = Raise { to, force, dry_run: incoming.flag(&DRY_RUN)? };
        run(rest, incoming, Operation::Upgrade(raise)).await
    })
}

/// Which defaults of new clusters to adopt.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DefaultsBody {
    /// Their names, as a dry run lists them. The default is all.
    #[serde(default)]
    names: Vec<String>,
}

pub(super) fn adopt_defaults(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let DefaultsBody { names } = incoming.body().await?;
        let adoption = Adoption { names, dry_run: incoming.flag(&DRY_RUN)? };
        run(rest, incoming, Operation::AdoptDefaults(adoption)).await
    })
}

pub(super) fn correct_time(rest: &Rest, incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let operation = Operation::CorrectTime { dry_run: incoming.flag(&DRY_RUN)? };
        run(rest, incoming, operation).await
    })
}

/// A warning of the doctor.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AcknowledgementBody {
    /// The `id` of the finding.
    id: String,
    /// Report it again.
    #[serde(default)]
    undo: bool,
}

pub(super) fn acknowledge(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let AcknowledgementBody { id, undo } = incoming.body().await?;
        run(rest, incoming, Operation::Acknowledge { id, undo }).await
    })
}

pub(super) fn backup(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let (consistency, call) = (consistency(&incoming)?, incoming.call(&rest.node, CALL_DEADLINE)?);
        let mut chunks = operations::backup(&rest.node, &call, consistency).await?;
        let body = Body::from_stream(stream::poll_fn(move |context| chunks.poll_recv(context)));
        Ok(([(header::CONTENT_TYPE, BYTES)], body).into_response())
    })
}

pub(super) fn support_bundle(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let hosts = incoming.text(&super::param::LOG_HOSTS);
        let hosts: Vec<_> =
            hosts.split(',').map(str::trim).filter(|host| !host.is_empty()).map(str::to_owned).collect();
        let mut chunks =
            support_bundle::collect(&rest.node, &incoming.call(&rest.node, CALL_DEADLINE)?, &hosts).await?;
        let body = Body::from_stream(stream::poll_fn(move |context| chunks.poll_recv(context)));
        let name = (header::CONTENT_DISPOSITION, "attachment; filename=\"dunlin-support.json\"");
        Ok(([(header::CONTENT_TYPE, BYTES), name], body).into_response())
    })
}
