//! Consoles as streams of chunks: those of clients, and those that are passed on to the leader.

use std::sync::Arc;

use dunlin_model::{Fault, Invalid};
use dunlin_proto::v1::fleet_client::FleetClient;
use dunlin_proto::{GrpcFault as _, OrFault as _, Wire as _, read, v1};
use futures_util::{Stream, StreamExt as _, stream};
use tonic::transport::Channel;
use tonic::{Request, Streaming};

use super::peers::mark;
use super::{Streamed, cut_short};
use dunlin_service::calls::consoles::{self, ConsoleRequest};
use dunlin_service::calls::{Call, Node};
use dunlin_service::hosts::{ConsolePart, ConsoleParts, Typed};

/// Connects a client with the console that its first chunk names.
pub(super) async fn open(
    node: &Arc<Node>,
    call: &Call,
    mut client: Streaming<v1::ConsoleChunk>,
) -> Result<Streamed<v1::ConsoleChunk>, Fault> {
    let first = call.within(async { client.message().await.or_fault() }).await?;
    let open = first.ok_or_else(|| cut_short("it named a VM"))?.open;
    let v1::ConsoleOpen { vm, mode, places } =
        open.ok_or_else(|| Invalid::new("open", "is missing in the first chunk", "the VM and the mode"))?;
    let request = ConsoleRequest { vm, mode: read(mode, "open.mode")?, places: read(places, "open.places")? };
    // After an error the client is gone, and its response is dropped.
    let typed = client.scan((), |(), chunk| std::future::ready(chunk.ok().map(|chunk| chunk.data)));
    let parts = consoles::open(node, call, request, Box::pin(typed)).await?;
    let chunk =
        |ConsolePart { data, place }| v1::ConsoleChunk { open: None, data, place: place.map(Into::into) };
    Ok(Box::pin(parts.map(move |part| part.map(chunk).map_err(Fault::into_status))))
}

/// Opens a console at the leader.
pub(super) async fn forward(
    mut leader: FleetClient<Channel>,
    call: &Call,
    ConsoleRequest { vm, mode, places }: ConsoleRequest,
    typed: Typed,
) -> Result<ConsoleParts, Fault> {
    let open = Some(v1::ConsoleOpen { vm, mode: mode.to_wire(), places: places.to_wire() });
    let first = v1::ConsoleChunk { open, ..v1::ConsoleChunk::default() };
    let mut request = Request::new(messages(first, typed));
    mark(call, request.metadata_mut());
    let chunks = leader.console(request).await.or_fault()?.into_inner();
    Ok(Box::pin(chunks.map(|chunk| {
        let v1::ConsoleChunk { data, place, .. } = chunk.or_fault()?;
        Ok(ConsolePart { data, place: read(place, "place")? })
    })))
}

fn messages(first: v1::ConsoleChunk, typed: Typed) -> impl Stream<Item = v1::ConsoleChunk> + Send + 'static {
    stream::iter([first]).chain(typed.map(|data| v1::ConsoleChunk { data, ..v1::ConsoleChunk::default() }))
}
