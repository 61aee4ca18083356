//! Carries a console over a websocket (RFC 6455): its bytes in both directions, and in the close frame why it has ended.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::WebSocketUpgrade;
use axum::extract::ws::{CloseFrame, Message, WebSocket, close_code};
use axum::response::Response;
use dunlin_model::Fault;
use dunlin_service::hosts::{ConsoleParts, Typed};
use futures_util::stream::{self, SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Largest message of a client, bytes: keys and pasted text are far shorter.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// How often a client is pinged, so that proxies keep a quiet connection open.
const PING_INTERVAL: Duration = Duration::from_secs(15);
/// A client that takes no output or answers no ping for so long is disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(45);
/// Longest reason in a close frame, bytes (RFC 6455, 5.5).
const REASON_BYTES_MAX: usize = 123;
/// Close codes from here on are for applications. The HTTP status of the error is added.
const OWN_CLOSE_CODES: u16 = 4000;

/// The two ends of what a client types. One message waits between them.
pub(super) fn input() -> (mpsc::Sender<Vec<u8>>, Typed) {
    let (sender, mut receiver) = mpsc::channel(1);
    (sender, Box::pin(stream::poll_fn(move |context| receiver.poll_recv(context))))
}

/// Completes the handshake, and serves the console until either side ends it.
pub(super) fn serve(
    upgrade: WebSocketUpgrade,
    input: mpsc::Sender<Vec<u8>>,
    output: ConsoleParts,
) -> Response {
    // Older versions of noVNC, and tools made from them, ask for this subprotocol.
    let upgrade =
        upgrade.protocols(["binary"]).max_message_size(MESSAGE_BYTES_MAX).max_frame_size(MESSAGE_BYTES_MAX);
    upgrade.on_upgrade(async |socket| {
        let (sink, messages) = socket.split();
        tokio::select! {
            () = receive(messages, input) => {}
            () = send(sink, output) => {}
        }
    })
}

async fn receive(mut messages: SplitStream<WebSocket>, input: mpsc::Sender<Vec<u8>>) {
    // After a close frame the stream ends, once the library has answered it.
    while let Ok(Some(Ok(message))) = timeout(STALL_TIMEOUT, messages.next()).await {
        if matches!(message, Message::Binary(_) | Message::Text(_)) {
            // If the console has ended, `send` tells the client why.
            let _ = input.send(message.into_data().into()).await;
        }
    }
}

async fn send(mut sink: SplitSink<WebSocket, Message>, mut output: ConsoleParts) {
    let mut pings = tokio::time::interval(PING_INTERVAL);
    loop {
        let message = tokio::select! {
            _ = pings.tick() => Message::Ping(Bytes::new()),
            part = output.next() => match part.transpose() {
                Ok(Some(part)) if part.data.is_empty() => continue,
                Ok(Some(part)) => Message::Binary(part.data.into()),
                end => Message::Close(Some(close_frame(end.err()))),
            },
        };
        let is_last = matches!(message, Message::Close(_));
        if !matches!(timeout(STALL_TIMEOUT, sink.send(message)).await, Ok(Ok(()))) || is_last {
            return;
        }
    }
}

fn close_frame(fault: Option<Fault>) -> CloseFrame {
    let Some(fault) = fault else { return CloseFrame { code: close_code::NORMAL, reason: "".into() } };
    let mut reason = format!("{}: {}", fault.code, fault.message);
    while reason.len() > REASON_BYTES_MAX {
        reason.pop();
    }
    CloseFrame { code: OWN_CLOSE_CODES + fault.code.http(), reason: reason.into() }
}
