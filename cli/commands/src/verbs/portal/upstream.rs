//! Forwards requests and websockets to one cluster. Each has a connection of its own, to the first controller that accepts one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dunlin_client::Connection;
use dunlin_model::Secret;
use dunlin_pki::{Keyring, UnixDialer};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{AUTHORIZATION, COOKIE, ORIGIN};
use hyper::upgrade::OnUpgrade;
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tower_service::Service as _;

/// Time after which the next controller is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Upstream {
    endpoints: Vec<String>,
    /// Index of the endpoint that has last accepted a connection.
    preferred: AtomicUsize,
    keyring: Option<Arc<Keyring>>,
    token: Option<Secret>,
}

impl Upstream {
    pub(super) fn new(Connection { fleet, endpoints, own }: Connection) -> Self {
        let (keyring, token) = (own.map(|(keyring, _)| keyring), fleet.token().cloned());
        Self { endpoints, preferred: AtomicUsize::new(0), keyring, token }
    }

    pub(super) async fn forward(&self, mut request: Request<Incoming>) -> io::Result<Response<Incoming>> {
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
        Ok(response)
    }

    pub(super) async fn connect(&self) -> io::Result<SendRequest<Incoming>> {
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
