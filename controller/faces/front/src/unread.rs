//! Reads the body of a request that was refused without it.
//!
//! Over HTTP/1.1 a connection with an unread body is closed. A client that sends headers and body in two writes then gets a broken
//! connection instead of the refusal.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Version;
use axum::http::header::{CONTENT_LENGTH, EXPECT};
use axum::middleware::Next;
use axum::response::Response;
use futures_util::{StreamExt as _, stream};

/// Larger bodies are files, whose clients continue after a broken connection.
const BODY_BYTES_MAX: u64 = 1 << 20;
/// How long a refusal waits for the body: several round trips of a slow network.
const BODY_TIMEOUT: Duration = Duration::from_secs(1);

/// Discards a small body that nobody has begun to read, and then responds.
pub async fn discard_unread(request: Request, next: Next) -> Response {
    let length = request.headers().get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    let is_on_its_way = !request.headers().contains_key(EXPECT) && matches!(length, Some(1..=BODY_BYTES_MAX));
    if request.version() != Version::HTTP_11 || !is_on_its_way {
        return next.run(request).await;
    }
    let (parts, body) = request.into_parts();
    let unread = Arc::new(Mutex::new(Some(body)));
    let take = move || {
        unread.lock().unwrap_or_else(PoisonError::into_inner).take().unwrap_or_default().into_data_stream()
    };
    let on_demand = stream::iter(std::iter::once_with(take.clone())).flatten();
    let response = next.run(Request::from_parts(parts, Body::from_stream(on_demand))).await;
    let _ = tokio::time::timeout(
        BODY_TIMEOUT,
        take().take_while(|data| std::future::ready(data.is_ok())).count(),
    )
    .await;
    response
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::http::StatusCode;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn a_connection_outlives_a_refusal_before_the_body() {
        let refused = Arc::new(Notify::new());
        let notify = Arc::clone(&refused);
        let refuse = move || {
            notify.notify_one();
            std::future::ready(StatusCode::BAD_REQUEST)
        };
        let router = Router::new().fallback(refuse).layer(axum::middleware::from_fn(discard_unread));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        tokio::spawn(axum::serve(listener, router).into_future());
        client.write_all(b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\n").await.unwrap();
        refused.notified().await;
        client.write_all(b"{}GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await.unwrap();
        let mut responses = String::new();
        client.read_to_string(&mut responses).await.unwrap();
        assert_eq!(responses.matches("400 Bad Request").count(), 2, "{responses}");
    }
}
