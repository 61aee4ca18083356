//! The Operator service: the cluster's own controllers, its leadership, and its backups.

use std::sync::Arc;

use dunlin_model::{ControllerId, Fault, Invalid, Level, Timestamp};
use dunlin_proto::v1::operator_client::OperatorClient;
use dunlin_proto::v1::operator_server::{Operator, OperatorServer};
use dunlin_proto::{Answered, GrpcFault as _, OrFault as _, v1};
use futures_util::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Response};

use super::peers::mark;
use super::translate::Translate;
use super::words::controller;
use super::{Streamed, admit, streamed};
use dunlin_service::calls::defaults::Adoption;
use dunlin_service::calls::members::{self, Addition, Controllers};
use dunlin_service::calls::operations::{self, Operation, Steps};
use dunlin_service::calls::support_bundle;
use dunlin_service::calls::upgrade::Raise;
use dunlin_service::calls::{CALL_DEADLINE, Call, Consistency, Node, Question, ask, diagnosis};

#[derive(Debug)]
pub(super) struct Operations {
    node: Arc<Node>,
}

pub(super) fn service(node: Arc<Node>) -> OperatorServer<Operations> {
    OperatorServer::new(Operations { node })
}

impl Operations {
    /// Begins the operation that `read` makes of the request, and returns its steps.
    fn begin<Q: Send + 'static>(
        &self,
        request: Request<Q>,
        read: fn(Q) -> Result<Operation, Invalid>,
    ) -> Answered<'_, Streamed<v1::OperationNews>> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let operation = read(request.into_inner()).map_err(Fault::from)?;
            let steps = operations::begin(&self.node, &call, operation).await?;
            Ok(streamed(
                steps.map(|step| step.map(|text| v1::OperationNews { text }).map_err(Fault::into_status)),
            ))
        })
    }
}

/// Begins an operation at the leader. The request has no deadline, since the operation may take minutes.
pub(super) async fn forward(
    mut leader: OperatorClient<Channel>,
    call: &Call,
    operation: Operation,
) -> Result<Steps, Fault> {
    fn marked<Q>(call: &Call, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        mark(call, request.metadata_mut());
        request
    }
    let number = |id: Option<ControllerId>| id.map_or(0, |id| id.0);
    let response = match operation {
        Operation::Upgrade(Raise { to, force, dry_run }) => {
            leader
                .upgrade(marked(call, v1::UpgradeRequest { force, dry_run, to: to.map_or(0, |to| to.0) }))
                .await
        }
        Operation::Add(Addition { id, member, replaces, force, learner_only }) => {
            let (api_endpoint, raft_endpoint, replaces) = (member.api, member.raft, number(replaces));
            let request = v1::AddControllerRequest {
                id: id.0,
                api_endpoint,
                raft_endpoint,
                replaces,
                force,
                learner_only,
            };
            leader.add_controller(marked(call, request)).await
        }
        Operation::Remove { id, force } => {
            leader.remove_controller(marked(call, v1::RemoveControllerRequest { id: id.0, force })).await
        }
        Operation::AdoptDefaults(Adoption { names, dry_run }) => {
            leader.adopt_defaults(marked(call, v1::AdoptDefaultsRequest { names, dry_run })).await
        }
        Operation::CorrectTime { dry_run } => {
            leader.correct_time(marked(call, v1::CorrectTimeRequest { dry_run })).await
        }
        Operation::Acknowledge { id, undo } => {
            leader.acknowledge(marked(call, v1::AcknowledgeRequest { id, undo })).await
        }
        Operation::TransferLeadership(to) => {
            leader.transfer_leadership(marked(call, v1::TransferLeadershipRequest { to: number(to) })).await
        }
    };
    Ok(Box::pin(response.or_fault()?.into_inner().map(|step| step.map(|step| step.text).or_fault())))
}

fn given(id: u64) -> Result<ControllerId, Invalid> {
    controller(id).ok_or_else(|| Invalid::new("id", "0 is not a controller", "1 and up"))
}

impl Operations {
    #[tracing::instrument(skip_all)]
    fn inspect(&self, request: Request<v1::InspectRequest>) -> Answered<'_, v1::Inspection> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            Ok(Response::new(diagnosis::inspect(&self.node, &call)?.translate()))
        })
    }

    #[tracing::instrument(skip_all)]
    fn diagnose(&self, request: Request<v1::DiagnoseRequest>) -> Answered<'_, v1::Diagnosis> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let now = Some(request.get_ref().now_ms).filter(|now_ms| *now_ms > 0).map(Timestamp);
            let findings =
                diagnosis::diagnose(&self.node, &call, now).await?.into_iter().map(Translate::translate);
            Ok(Response::new(v1::Diagnosis { findings: findings.collect() }))
        })
    }

    #[tracing::instrument(skip_all)]
    fn upgrade(&self, request: Request<v1::UpgradeRequest>) -> Answered<'_, Streamed<v1::OperationNews>> {
        self.begin(request, |v1::UpgradeRequest { force, dry_run, to }| {
            Ok(Operation::Upgrade(Raise { to: (to > 0).then_some(Level(to)), force, dry_run }))
        })
    }

    #[tracing::instrument(skip_all)]
    fn adopt_defaults(
        &self,
        request: Request<v1::AdoptDefaultsRequest>,
    ) -> Answered<'_, Streamed<v1::OperationNews>> {
        self.begin(request, |v1::AdoptDefaultsRequest { names, dry_run }| {
            Ok(Operation::AdoptDefaults(Adoption { names, dry_run }))
        })
    }

    #[tracing::instrument(skip_all)]
    fn correct_time(
        &self,
        request: Request<v1::CorrectTimeRequest>,
    ) -> Answered<'_, Streamed<v1::OperationNews>> {
        self.begin(request, |asked| Ok(Operation::CorrectTime { dry_run: asked.dry_run }))
    }

    #[tracing::instrument(skip_all)]
    fn acknowledge(
        &self,
        request: Request<v1::AcknowledgeRequest>,
    ) -> Answered<'_, Streamed<v1::OperationNews>> {
        self.begin(request, |v1::AcknowledgeRequest { id, undo }| Ok(Operation::Acknowledge { id, undo }))
    }

    #[tracing::instrument(skip_all)]
    fn list_controllers(
        &self,
        request: Request<v1::ListControllersRequest>,
    ) -> Answered<'_, v1::ListControllersResponse> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let seen: Controllers = ask(&self.node, &call, &Question::ListControllers).await?;
            Ok(Response::new(seen.translate()))
        })
    }

    #[tracing::instrument(skip_all, fields(id = request.get_ref().id))]
    fn add_controller(
        &self,
        request: Request<v1::AddControllerRequest>,
    ) -> Answered<'_, Streamed<v1::OperationNews>> {
        self.begin(request, |asked| {
            Ok(Operation::Add(Addition {
                id: given(asked.id)?,
                member: members::member(asked.api_endpoint, asked.raft_endpoint)?,
                learner_only: asked.learner_only,
                replaces: controller(asked.replaces),
                force: asked.force,
            }))
        })
    }

    #[tracing::instrument(skip_all, fields(id = request.get_ref().id))]
    fn remove_controller(
        &self,
        request: Request<v1::RemoveControllerRequest>,
    ) -> Answered<'_, Streamed<v1::OperationNews>> {
        self.begin(request, |asked| Ok(Operation::Remove { id: given(asked.id)?, force: asked.force }))
    }

    #[tracing::instrument(skip_all, fields(to = request.get_ref().to))]
    fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> Answered<'_, Streamed<v1::OperationNews>> {
        self.begin(request, |asked| Ok(Operation::TransferLeadership(controller(asked.to))))
    }

    #[tracing::instrument(skip_all)]
    fn backup(&self, request: Request<v1::BackupRequest>) -> Answered<'_, Streamed<v1::BackupChunk>> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let stale = request.get_ref().stale;
            let consistency = if stale { Consistency::Stale } else { Consistency::Linearizable };
            Ok(file(operations::backup(&self.node, &call, consistency).await?))
        })
    }

    #[tracing::instrument(skip_all)]
    fn collect_support_bundle(
        &self,
        request: Request<v1::SupportBundleRequest>,
    ) -> Answered<'_, Streamed<v1::BackupChunk>> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            Ok(file(support_bundle::collect(&self.node, &call, &request.get_ref().hosts).await?))
        })
    }

    #[tracing::instrument(skip_all)]
    fn inspect_log(&self, request: Request<v1::InspectLogRequest>) -> Answered<'_, v1::ControllerLog> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            Ok(Response::new(v1::ControllerLog { lines: support_bundle::log(&self.node, &call).await? }))
        })
    }
}

fn file(chunks: tokio::sync::mpsc::Receiver<Result<Vec<u8>, Fault>>) -> Response<Streamed<v1::BackupChunk>> {
    let chunk =
        |data: Result<_, Fault>| data.map(|data| v1::BackupChunk { data }).map_err(Fault::into_status);
    streamed(ReceiverStream::new(chunks).map(chunk))
}

impl Operator for Operations {
    type AddControllerStream = Streamed<v1::OperationNews>;
    type RemoveControllerStream = Streamed<v1::OperationNews>;
    type TransferLeadershipStream = Streamed<v1::OperationNews>;
    type BackupStream = Streamed<v1::BackupChunk>;
    type CollectSupportBundleStream = Streamed<v1::BackupChunk>;
    type UpgradeStream = Streamed<v1::OperationNews>;
    type AdoptDefaultsStream = Streamed<v1::OperationNews>;
    type CorrectTimeStream = Streamed<v1::OperationNews>;
    type AcknowledgeStream = Streamed<v1::OperationNews>;

    dunlin_proto::rpcs! {
        inspect(v1::InspectRequest) -> v1::Inspection;
        diagnose(v1::DiagnoseRequest) -> v1::Diagnosis;
        upgrade(v1::UpgradeRequest) -> Self::UpgradeStream;
        adopt_defaults(v1::AdoptDefaultsRequest) -> Self::AdoptDefaultsStream;
        correct_time(v1::CorrectTimeRequest) -> Self::CorrectTimeStream;
        acknowledge(v1::AcknowledgeRequest) -> Self::AcknowledgeStream;
        list_controllers(v1::ListControllersRequest) -> v1::ListControllersResponse;
        add_controller(v1::AddControllerRequest) -> Self::AddControllerStream;
        remove_controller(v1::RemoveControllerRequest) -> Self::RemoveControllerStream;
        transfer_leadership(v1::TransferLeadershipRequest) -> Self::TransferLeadershipStream;
        backup(v1::BackupRequest) -> Self::BackupStream;
        collect_support_bundle(v1::SupportBundleRequest) -> Self::CollectSupportBundleStream;
        inspect_log(v1::InspectLogRequest) -> v1::ControllerLog;
    }
}
