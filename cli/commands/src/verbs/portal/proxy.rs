//! Forwards the browser's requests and websockets. Each has a connection of its own, to the first controller that accepts one.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dunlin_model::{ErrorCode, Secret};
use dunlin_pki::{Keyring, UnixDialer};
use http_body_util::{Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{
    AUTHORIZATION, CONTENT_TYPE, COOKIE, HeaderName, HeaderValue, LOCATION, ORIGIN, SET_COOKIE,
};
use hyper::server::conn::http1::Builder;
use hyper::upgrade::OnUpgrade;
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tower_service::Service as _;

use super::guard::{Guard, Verdict};
use crate::verbs::Session;

/// Connections at once. A browser has six, and one for each console.
const CONNECTIONS_MAX: usize = 256;
/// Time after which the next controller is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

type Reply = Response<Either<Incoming, Full<Bytes>>>;

pub(super) struct Proxy {
    guard: Guard,
    endpoints: Vec<String>,
    /// Index of the endpoint that has last accepted a connection.
    preferred: AtomicUsize,
    keyring: Option<Arc<Keyring>>,
    token: Option<Secret>,
}

impl Proxy {
    pub(super) fn new(session: &Session, guard: Guard) -> Self {
        Self {
            guard,
            endpoints: session.endpoints.clone(),
            preferred: AtomicUsize::new(0),
            keyring: session.own.as_ref().map(|(keyring, _)| Arc::clone(keyring)),
            token: session.fleet.token().cloned(),
        }
    }

    pub(super) async fn serve(self: Arc<Self>, listener: TcpListener) -> io::Result<()> {
        let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        while let Ok(permit) = Arc::clone(&room).acquire_owned().await {
            let (stream, _) = listener.accept().await?;
            let proxy = Arc::clone(&self);
            tokio::spawn(async move {
                let _ = stream.set_nodelay(true);
                let service = hyper::service::service_fn(|request| async {
                    Ok::<_, Infallible>(proxy.respond(request).await)
                });
                let connection =
                    Builder::new().timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service);
                // Browsers drop connections all the time.
                let _ = connection.with_upgrades().await;
                drop(permit);
            });
        }
        Ok(())
    }

    async fn respond(&self, request: Request<Incoming>) -> Reply {
        match self.guard.judge(request.uri().path(), request.headers()) {
            Verdict::Forward => self.forward(request).await.unwrap_or_else(|error| {
                problem(ErrorCode::Unavailable, &format!("no controller can be reached: {error}"))
            }),
            Verdict::LogIn(cookie) => {
                reply(StatusCode::SEE_OTHER, &[(LOCATION, "/"), (SET_COOKIE, &cookie)], String::new())
            }
            Verdict::Refuse(why) if request.uri().path().starts_with("/v1/") => {
                problem(ErrorCode::Unauthenticated, why)
            }
            Verdict::Refuse(why) => {
                reply(StatusCode::FORBIDDEN, &[(CONTENT_TYPE, "text/plain")], why.to_owned())
            }
        }
    }

    async fn forward(&self, mut request: Request<Incoming>) -> io::Result<Reply> {
        let headers = request.headers_mut();
        for name in [AUTHORIZATION, COOKIE, ORIGIN] {
            headers.remove(name);
        }
        if let Some(token) = &self.token {
            headers.insert(
                AUTHORIZATION,
                format!("Bearer {}", token.expose()).parse().map_err(io::Error::other)?,
            );
        }
        let browser = hyper::upgrade::on(&mut request);
        let mut response = self.connect().await?.send_request(request).await.map_err(io::Error::other)?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            tokio::spawn(relay(browser, hyper::upgrade::on(&mut response)));
        }
        Ok(response.map(Either::Left))
    }

    async fn connect(&self) -> io::Result<SendRequest<Incoming>> {
        let (first, count) = (self.preferred.load(Ordering::Relaxed), self.endpoints.len());
        let mut last = io::Error::other("the context has no endpoint");
        for index in (first..count).chain(0..first) {
            match tokio::time::timeout(CONNECT_TIMEOUT, self.connect_to(&self.endpoints[index])).await {
                Ok(Ok(sender)) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(sender);
                }
                Ok(Err(error)) => last = error,
                Err(late) => last = late.into(),
            }
        }
        Err(last)
    }

    /// Speaks HTTP/1.1, which websockets need. Controllers recognize it by its first bytes, whatever the TLS handshake has agreed on.
    async fn connect_to(&self, endpoint: &str) -> io::Result<SendRequest<Incoming>> {
        if let Some(path) = endpoint.strip_prefix("unix:") {
            return begin(UnixDialer::new(path).call(Uri::default()).await?).await;
        }
        let keyring =
            self.keyring.as_ref().ok_or_else(|| io::Error::other("the context has no certificate"))?;
        begin(keyring.dialer().call(endpoint.parse().map_err(io::Error::other)?).await?).await
    }
}

async fn begin<S>(stream: S) -> io::Result<SendRequest<Incoming>>
where
    S: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
{
    let (sender, connection) = handshake(stream).await.map_err(io::Error::other)?;
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}

/// Ends with either side, which is how the other one learns of it.
async fn relay(browser: OnUpgrade, controller: OnUpgrade) {
    if let Ok((browser, controller)) = tokio::try_join!(browser, controller) {
        let _ =
            tokio::io::copy_bidirectional(&mut TokioIo::new(browser), &mut TokioIo::new(controller)).await;
    }
}

/// An error as the API has them, so that the portal can show it.
fn problem(code: ErrorCode, detail: &str) -> Reply {
    let status = StatusCode::from_u16(code.http()).unwrap_or(StatusCode::BAD_GATEWAY);
    let body = json!({"status": code.http(), "code": code, "detail": detail, "retryable": code.retryable()});
    reply(status, &[(CONTENT_TYPE, "application/problem+json")], body.to_string())
}

fn reply(status: StatusCode, headers: &[(HeaderName, &str)], body: String) -> Reply {
    let mut response = Response::new(Either::Right(Full::from(body)));
    *response.status_mut() = status;
    let headers =
        headers.iter().filter_map(|(name, value)| Some((name.clone(), HeaderValue::from_str(value).ok()?)));
    response.headers_mut().extend(headers);
    response
}
