//! The serial console, the display and the log of a VM.

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use dunlin_model::Invalid;
use dunlin_model::console::ConsoleMode;
use dunlin_service::calls::CALL_DEADLINE;
use dunlin_service::calls::consoles::{self, ConsoleRequest};
use futures_util::{TryStreamExt as _, stream};

use super::blobs::BYTES;
use super::incoming::Incoming;
use super::param::FOLLOW;
use super::problem::Refused;
use super::{Rest, Served, websocket};

pub(super) fn serial(rest: &Rest, incoming: Incoming) -> Served<'_> {
    connect(rest, incoming, ConsoleMode::Interactive)
}

pub(super) fn display(rest: &Rest, incoming: Incoming) -> Served<'_> {
    connect(rest, incoming, ConsoleMode::Display)
}

pub(super) fn ssh(rest: &Rest, incoming: Incoming) -> Served<'_> {
    connect(rest, incoming, ConsoleMode::Ssh)
}

fn connect(rest: &Rest, mut incoming: Incoming, mode: ConsoleMode) -> Served<'_> {
    Box::pin(async move {
        let request = ConsoleRequest { vm: incoming.name(), mode, places: Vec::new() };
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        let Some(upgrade) = incoming.websocket().await else {
            // Browsers hide why a handshake has failed, so a page sends a plain request to find out.
            consoles::check(&rest.node, &call, &request).await?;
            let invalid = Invalid::new(
                "Upgrade",
                "the request is not a websocket upgrade",
                "a websocket over HTTP/1.1",
            );
            return Err(Refused::new(StatusCode::UPGRADE_REQUIRED, invalid.into()));
        };
        let (input, typed) = websocket::input();
        Ok(websocket::serve(upgrade, input, consoles::open(&rest.node, &call, request, typed).await?))
    })
}

pub(super) fn log(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let mode = if incoming.flag(&FOLLOW)? { ConsoleMode::LogFollow } else { ConsoleMode::Log };
        let request = ConsoleRequest { vm: incoming.name(), mode, places: Vec::new() };
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        let parts = consoles::open(&rest.node, &call, request, Box::pin(stream::empty())).await?;
        // A guest writes these bytes, so no browser may take them for a page.
        let headers = [(header::CONTENT_TYPE, BYTES), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
        Ok((headers, Body::from_stream(parts.map_ok(|part| part.data))).into_response())
    })
}
