//! The Setup service, for the calls of machines on their own behalf.

use std::sync::Arc;

use dunlin_model::cluster::RestoreMark;
use dunlin_model::{Fault, Incarnation, Invalid, Level, Secret};
use dunlin_proto::v1::setup_server::{Setup, SetupServer};
use dunlin_proto::{Answered, read, v1};
use tonic::{Request, Response};

use super::admit;
use dunlin_service::calls::setup::{self, Candidate};
use dunlin_service::calls::succession::{self, Announcement};
use dunlin_service::calls::{CALL_DEADLINE, Node};

/// Largest request, bytes: a token, a name and two addresses. Anybody may send one.
const REQUEST_BYTES_MAX: usize = 1 << 10;

#[derive(Debug)]
pub(super) struct Machines {
    node: Arc<Node>,
}

pub(super) fn service(node: Arc<Node>) -> SetupServer<Machines> {
    SetupServer::new(Machines { node }).max_decoding_message_size(REQUEST_BYTES_MAX)
}

impl Machines {
    fn check_join(&self, request: Request<v1::CheckJoinRequest>) -> Answered<'_, v1::CheckJoinResponse> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let candidate = candidate(request.into_inner()).map_err(Fault::from)?;
            Ok(Response::new(v1::CheckJoinResponse {
                unreachable: call.within(setup::check_join(&self.node, &call.caller, &candidate)).await?,
                version: env!("CARGO_PKG_VERSION").to_owned(),
                raft_endpoint: self.node.config.raft_endpoint.clone(),
            }))
        })
    }

    fn leave(&self, request: Request<v1::LeaveRequest>) -> Answered<'_, v1::LeaveResponse> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            call.within(setup::leave(&self.node, &call.caller, request.get_ref().dry_run)).await?;
            Ok(Response::new(v1::LeaveResponse {}))
        })
    }

    fn report_copy(&self, request: Request<v1::ReportCopyRequest>) -> Answered<'_, v1::ReportCopyResponse> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            setup::report_copy(&self.node, &call.caller, &request.get_ref().address)?;
            Ok(Response::new(v1::ReportCopyResponse {}))
        })
    }

    fn announce_restore(
        &self,
        request: Request<v1::AnnounceRestoreRequest>,
    ) -> Answered<'_, v1::AnnounceRestoreResponse> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let v1::AnnounceRestoreRequest { cluster_uid, restored_at, hosts, endpoint } =
                request.into_inner();
            let cluster = read(cluster_uid, "cluster_uid").map_err(Fault::from)?;
            let mark = RestoreMark { cluster, restored_at: Incarnation(restored_at) };
            let announcement =
                Announcement { mark, hosts: usize::try_from(hosts).unwrap_or_default(), endpoint };
            let goes_on = succession::receive(&self.node, &call.caller, announcement).await?;
            Ok(Response::new(v1::AnnounceRestoreResponse { goes_on }))
        })
    }
}

impl Setup for Machines {
    dunlin_proto::rpcs! {
        check_join(v1::CheckJoinRequest) -> v1::CheckJoinResponse;
        leave(v1::LeaveRequest) -> v1::LeaveResponse;
        report_copy(v1::ReportCopyRequest) -> v1::ReportCopyResponse;
        announce_restore(v1::AnnounceRestoreRequest) -> v1::AnnounceRestoreResponse;
    }
}

fn candidate(request: v1::CheckJoinRequest) -> Result<Candidate, Invalid> {
    let listeners = match request.listeners.iter().map(|text| text.parse()).collect::<Vec<_>>()[..] {
        [] => None,
        [Ok(api), Ok(raft)] => Some([api, raft]),
        _ => {
            return Err(Invalid::new(
                "listeners",
                "are not two addresses",
                "IP:PORT for the API and for raft",
            ));
        }
    };
    let host_name = request.host_name.map(|name| name.parse()).transpose();
    Ok(Candidate {
        token: Secret::new(request.token),
        role: read(request.role, "role")?,
        host_name: host_name.map_err(|invalid| Invalid { field: "host_name".to_owned(), ..invalid })?,
        level: Level(request.level),
        listeners,
    })
}
