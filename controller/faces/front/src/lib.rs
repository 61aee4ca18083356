//! The one port of a controller: accepts connections and passes them to the services.
//!
//! Speaks HTTP/2, which gRPC needs, and HTTP/1.1, for browsers, webhooks and consoles, on the same port and always under TLS. The handshake
//! proves that a caller owns his certificate. Then the certificate is checked, and the result is added to every request as an `Arrival`. If
//! it is revoked later, the connection ends. The local socket is for callers on the same machine.
//!
//! ```text
//!  connection, headers --gate, authenticate--> `Caller` in the request's extensions --arrived--> the call, for every face alike
//! ```
//! Knows connections and who calls, but not what is asked for.

pub mod anonymous;
mod arrived;
mod authenticate;
pub mod browser;
mod gate;
pub mod listen;
mod local;
mod stamped;
mod unread;

use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use dunlin_model::Identity;
use dunlin_model::refusal::RefusalCause;
use dunlin_pki::Refusal;
use futures_util::future::BoxFuture;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::rustls::{AlertDescription, Error as TlsError};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tonic::transport::server::TcpConnectInfo;

use anonymous::Anonymous;
pub use arrived::{TRACEPARENT, arrived, caller};
pub use authenticate::authenticate;
use gate::Arrival;
pub use gate::is_open;
pub use local::{Local, LocalError};
use stamped::Stamped;
pub use unread::discard_unread;

use dunlin_service::metrics;
use dunlin_service::trust::Keys;

/// How often a quiet connection is tested: a client or agent whose host has lost its power must not hold its streams for ever.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
/// How long the answer to that test may take; a busy client is not cut off for being slow.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a TLS handshake may take: a thousand agents that come back at once are through in seconds.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client may take for its first request, and for the headers of any request over HTTP/1.1: one that sends nothing, or a byte a
/// minute, must not hold a connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the running calls of a revoked caller may take to end. No new ones are let in.
const REVOKED_GRACE: Duration = Duration::from_millis(250);
/// Connections at once: a thousand agents, their consoles, and as many clients; each takes a few KiB. Further ones wait.
const CONNECTIONS_MAX: usize = 8_192;

/// Calls and streams at once on one connection: as many as a controller takes of both, since a client may send all of them over one
/// connection. What exceeds their own limits is refused (`service::call`, `service::streams`); what exceeded this one would wait without an
/// answer.
const STREAMS_MAX: u32 = 8_192;

/// Serves until `closing`. After that, calls that are under way may end, for as long as the caller polls this future. Boxed, so that the
/// code for connections is compiled here, and not again where this is spawned. The connections of hosts are served on `hosts`.
pub fn serve(
    router: Router,
    listener: TcpListener,
    keys: Arc<Keys>,
    hosts: Handle,
    closing: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(take_all(router, listener, keys, hosts, closing))
}

async fn take_all(
    router: Router,
    listener: TcpListener,
    keys: Arc<Keys>,
    hosts: Handle,
    closing: CancellationToken,
) {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let anonymous = Anonymous::default();
    let connections = TaskTracker::new();
    while let Some((stream, permit)) = listen::next(&listener, &room, &closing).await {
        let connection = arrive(
            router.clone(),
            stream,
            Arc::clone(&keys),
            anonymous.clone(),
            hosts.clone(),
            closing.clone(),
        );
        let held = metrics::API_CONNECTIONS.held();
        connections.spawn(async move {
            connection.await;
            drop((permit, held));
        });
    }
    connections.close();
    connections.wait().await;
}

/// Shows the operator's certificate to clients that ask for one of its names, and the cluster's own to all others.
async fn handshake(stream: TcpStream, keys: &Keys, from: IpAddr) -> std::io::Result<TlsStream<TcpStream>> {
    let begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    // Browsers and curl offer HTTP/1.1 as well.
    let is_daemon = begun.client_hello().alpn().is_some_and(|offered| offered.eq([&b"h2"[..]]));
    let public = keys.public.as_ref().and_then(|public| public.server_for(&begun.client_hello()));
    let config = public.or_else(|| keys.keyring.server());
    let config = config.ok_or_else(|| std::io::Error::other("this controller has no certificate"))?;
    begun.into_stream(config).await.inspect_err(|error| {
        if let Some(cause) = callers_objection(error).filter(|_| is_daemon) {
            keys.refusals.note(None, from.to_string(), cause);
        }
    })
}

/// Why the caller has refused this controller's certificate, if that is what ended the handshake.
fn callers_objection(error: &std::io::Error) -> Option<RefusalCause> {
    match error.get_ref()?.downcast_ref()? {
        TlsError::AlertReceived(AlertDescription::UnknownCA) => Some(RefusalCause::OtherAuthority),
        TlsError::AlertReceived(AlertDescription::CertificateExpired) => Some(RefusalCause::ClockAhead),
        _ => None,
    }
}

/// Serves one connection from the network, from its handshake to its end.
async fn arrive(
    router: Router,
    stream: TcpStream,
    keys: Arc<Keys>,
    anonymous: Anonymous,
    hosts: Handle,
    closing: CancellationToken,
) {
    let info = TcpConnectInfo { local_addr: stream.local_addr().ok(), remote_addr: stream.peer_addr().ok() };
    let from = info.remote_addr.map_or(IpAddr::from([0, 0, 0, 0]), |from| from.ip());
    let mut stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(stream, &keys, from)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            tracing::debug!(from = ?info.remote_addr, %error, "a handshake failed");
            return;
        }
        Err(_) => return,
    };
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    // A caller who was revoked before is unknown, and told so with each request. One who is revoked later is cut off.
    let proved = keys.judge(&chain).and_then(|peer| keys.admit(&peer).map(|()| peer));
    let proved = proved.inspect_err(|refusal| keys.note_refusal(&chain, refusal, from));
    let arrival = proved.map_or_else(Arrival::Nobody, Arrival::Proved);
    let place = matches!(arrival, Arrival::Nobody(_)).then(|| anonymous.admit(from));
    if matches!(place, Some(None)) {
        metrics::API_SHED.inc(&["connections without a certificate"]);
        return;
    }
    let services = Stamped { router, arrival: arrival.clone(), info: Some(info), spoke: Arc::default() };
    let is_host = matches!(&arrival, Arrival::Proved(peer) if matches!(peer.identity, Identity::Host(_)));
    let revoked = async move {
        match &arrival {
            Arrival::Proved(peer) => keys.revoked(peer).await,
            Arrival::Nobody(Refusal::Expired) => keys.valid_again(&chain).await,
            Arrival::Nobody(_) | Arrival::Local => std::future::pending().await,
        }
    };
    if is_host && move_socket(stream.get_mut().0, &hosts).is_ok() {
        drop(AbortOnDropHandle::new(hosts.spawn(serve_connection(services, stream, revoked, closing))).await);
    } else {
        serve_connection(services, stream, revoked, closing).await;
    }
}

/// Has another runtime wait for this socket. A TLS stream cannot be taken apart and put together again, so its descriptor is replaced.
fn move_socket(socket: &mut TcpStream, to: &Handle) -> std::io::Result<()> {
    let _inside = to.enter();
    *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
    Ok(())
}

/// Serves the requests on one connection, until either side closes it, the controller stops, or its certificate has to be judged anew.
async fn serve_connection<S>(
    services: Stamped,
    stream: S,
    revoked: impl Future<Output = ()>,
    closing: CancellationToken,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut server = auto::Builder::new(TokioExecutor::new());
    server.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    server
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .keep_alive_interval(KEEPALIVE_EVERY)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    let spoke = Arc::clone(&services.spoke);
    let service = TowerToHyperService::new(services);
    let connection = server.serve_connection_with_upgrades(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let silent = async {
        tokio::time::sleep(HEAD_TIMEOUT).await;
        if spoke.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
    };
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = silent => return,
        () = closing.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        () = revoked => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(REVOKED_GRACE, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection broke");
    }
}
