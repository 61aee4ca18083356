//! The Monitor service: loads, their history, and what hosts report on request.

use std::sync::Arc;

use dunlin_model::Fault;
use dunlin_model::disk_usage::DiskUsages;
use dunlin_model::inspection::HostDetails;
use dunlin_model::load::Loads;
use dunlin_proto::v1::monitor_server::{Monitor, MonitorServer};
use dunlin_proto::{Answered, Wire as _, read, v1};
use dunlin_service::calls::{CALL_DEADLINE, Node, Question, ask, load_history};
use tonic::{Request, Response};

use super::admit;

#[derive(Debug)]
pub(super) struct Monitoring(Arc<Node>);

pub(super) fn service(node: Arc<Node>) -> MonitorServer<Monitoring> {
    MonitorServer::new(Monitoring(node))
}

impl Monitoring {
    fn list_load(&self, request: Request<v1::LoadQuery>) -> Answered<'_, v1::Loads> {
        Box::pin(async move {
            let call = admit(&self.0, &request, CALL_DEADLINE)?;
            let question = Question::ListLoad(request.into_inner().try_into().map_err(Fault::from)?);
            Ok(Response::new(ask::<Loads>(&self.0, &call, &question).await?.into()))
        })
    }

    fn inspect_host(&self, request: Request<v1::InspectHostRequest>) -> Answered<'_, v1::HostDetails> {
        Box::pin(async move {
            let call = admit(&self.0, &request, CALL_DEADLINE)?;
            let question = Question::InspectHost(request.into_inner().try_into().map_err(Fault::from)?);
            Ok(Response::new(ask::<HostDetails>(&self.0, &call, &question).await?.into()))
        })
    }

    fn get_disk_usage(&self, request: Request<v1::DiskUsageRequest>) -> Answered<'_, v1::DiskUsages> {
        Box::pin(async move {
            let call = admit(&self.0, &request, CALL_DEADLINE)?;
            let question = Question::DiskUsage(request.into_inner().try_into().map_err(Fault::from)?);
            Ok(Response::new(ask::<DiskUsages>(&self.0, &call, &question).await?.into()))
        })
    }

    fn get_load_history(&self, request: Request<v1::LoadHistoryRequest>) -> Answered<'_, v1::LoadHistory> {
        Box::pin(async move {
            let call = admit(&self.0, &request, CALL_DEADLINE)?;
            let v1::LoadHistoryRequest { kind, name, span_s } = request.into_inner();
            let kind = read(kind, "kind").map_err(Fault::from)?;
            Ok(Response::new(load_history::get(&self.0, &call, (kind, &name), span_s).await?.into()))
        })
    }

    fn list_frames(&self, request: Request<v1::ListFramesRequest>) -> Answered<'_, v1::ListFramesResponse> {
        Box::pin(async move {
            let call = admit(&self.0, &request, CALL_DEADLINE)?;
            Ok(Response::new(v1::ListFramesResponse {
                frames: load_history::list_frames(&self.0, &call).await?.to_wire(),
            }))
        })
    }

    fn get_frame(&self, request: Request<v1::FrameId>) -> Answered<'_, v1::Frame> {
        Box::pin(async move {
            let call = admit(&self.0, &request, CALL_DEADLINE)?;
            let id = request.into_inner().try_into().map_err(Fault::from)?;
            Ok(Response::new(v1::Frame { entries: load_history::export_frame(&self.0, &call, id).await? }))
        })
    }
}

impl Monitor for Monitoring {
    dunlin_proto::rpcs! {
        list_load(v1::LoadQuery) -> v1::Loads;
        inspect_host(v1::InspectHostRequest) -> v1::HostDetails;
        get_disk_usage(v1::DiskUsageRequest) -> v1::DiskUsages;
        get_load_history(v1::LoadHistoryRequest) -> v1::LoadHistory;
        list_frames(v1::ListFramesRequest) -> v1::ListFramesResponse;
        get_frame(v1::FrameId) -> v1::Frame;
    }
}
