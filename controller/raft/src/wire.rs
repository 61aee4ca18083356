//! Connections between controllers: TLS, where both sides show the certificate of a controller.
//!
//! Each handshake runs in a task of its own, so that a silent caller keeps nobody waiting. Only controllers get past it:
//! anybody else is refused with the TLS alert that fits, before a byte of a message is read.

use std::fmt;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use dunlin_model::refusal::RefusalCause;
use dunlin_model::{Identity, Role};
use dunlin_pki::{CertificateDer, Judge, Keyring, Refusal, Verified, acceptor};
use rustix::net::Shutdown;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::task::AbortOnDropHandle;

/// How long a caller may take for its handshake: a hundred round trips of a LAN under load.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after the system refused to accept a connection, most likely for want of file descriptors.
const REFUSED_PAUSE: Duration = Duration::from_millis(50);
/// Number of connections that may wait for the server after their handshake. It takes them at once.
const DONE_MAX: usize = 16;

/// Resolves when the connection of an accepted caller must be closed.
type Out = Pin<Box<dyn Future<Output = ()> + Send>>;
/// Refuses certificates that were revoked.
type Admits = dyn Fn(&Verified) -> Result<(), Refusal> + Send + Sync;

/// Certificates for connections between controllers, and whom to trust.
#[derive(Clone)]
pub struct Wire {
    /// The certificate to show, and the trusted authorities.
    pub keyring: Arc<Keyring>,
    /// Refuses certificates that were revoked.
    pub admits: Arc<Admits>,
    /// Waits until the certificate of an accepted caller is revoked.
    pub revoked: Arc<dyn Fn(Verified) -> Out + Send + Sync>,
}

impl fmt::Debug for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wire").finish_non_exhaustive()
    }
}

impl Wire {
    fn judge(&self, chain: &[CertificateDer<'_>]) -> Result<Verified, Refusal> {
        let verified = self.keyring.judge(chain)?;
        (self.admits)(&verified)?;
        match verified.identity {
            Identity::Controller(_) => Ok(verified),
            is => Err(Refusal::Other { is, expected: "a controller".to_owned() }),
        }
    }

    async fn handshake(&self, stream: TcpStream) -> io::Result<PeerStream> {
        let judge: Judge = {
            let wire = self.clone();
            Arc::new(move |chain| wire.judge(chain))
        };
        let config = acceptor(&self.keyring.ring(), Some(judge)).map_err(io::Error::other)?;
        let handle = rustix::io::dup(&stream)?;
        let stream = TlsAcceptor::from(config).accept(stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let verified = self.judge(chain).map_err(io::Error::other)?;
        let Identity::Controller(proved) = verified.identity else {
            return Err(io::Error::other("only controllers may connect to this port"));
        };
        let revoked = (self.revoked)(verified);
        let cut = AbortOnDropHandle::new(tokio::spawn(async move {
            revoked.await;
            // The connection may be closed already.
            let _ = rustix::net::shutdown(&handle, Shutdown::Both);
        }));
        Ok(PeerStream::Proved { stream: Box::new(stream), proved: proved.0, _cut: cut })
    }
}

/// One connection of another controller.
pub(super) enum PeerStream {
    /// Without TLS: only for tests of this crate.
    Plain(TcpStream),
    /// With TLS.
    Proved { stream: Box<TlsStream<TcpStream>>, proved: u64, _cut: AbortOnDropHandle<()> },
}

impl PeerStream {
    /// The controller in the certificate that was shown. None without TLS.
    pub(super) fn proved(&self) -> Option<u64> {
        match self {
            Self::Plain(_) => None,
            Self::Proved { proved, .. } => Some(*proved),
        }
    }
}

/// Accepts connections, and returns those that have passed the handshake. Once the receiver is dropped, the task frees the port and ends.
pub(super) fn accept(
    listener: TcpListener,
    wire: Option<Wire>,
) -> (mpsc::Receiver<io::Result<PeerStream>>, JoinHandle<()>) {
    let (done, peers) = mpsc::channel(DONE_MAX);
    let task = tokio::spawn(async move {
        let refusals = Arc::new(Refusals::default());
        loop {
            let taken = tokio::select! {
                taken = listener.accept() => taken,
                () = done.closed() => return,
            };
            let (stream, from) = match taken {
                Ok(taken) => taken,
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a controller's connection");
                    tokio::time::sleep(REFUSED_PAUSE).await;
                    continue;
                }
            };
            let nodelay = stream.set_nodelay(true);
            let (done, wire, refusals) = (done.clone(), wire.clone(), Arc::clone(&refusals));
            tokio::spawn(async move {
                let peer = match (nodelay, wire) {
                    (Err(error), _) => Err(error),
                    (Ok(()), None) => Ok(PeerStream::Plain(stream)),
                    (Ok(()), Some(wire)) => tokio::time::timeout(HANDSHAKE_TIMEOUT, wire.handshake(stream))
                        .await
                        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())),
                };
                match peer {
                    // If nobody takes it, the server is stopping.
                    Ok(peer) => drop(done.send(Ok(peer)).await),
                    Err(error) => refusals.log(from, &error),
                }
            });
        }
    });
    (peers, task)
}

/// The last refusal that was logged, so that a caller who tries ten times a second is logged once.
#[derive(Default)]
struct Refusals(Mutex<String>);

impl Refusals {
    fn log(&self, from: SocketAddr, error: &io::Error) {
        let text = format!("{}: {error}", from.ip());
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if *last != text {
            let remedy =
                concerns_authority(error).then_some(RefusalCause::OtherAuthority.remedy(Role::Controller));
            tracing::warn!(from = %from.ip(), %error, remedy, "refused a connection on the controllers' port");
            *last = text;
        }
    }
}

/// Does one side not trust the authority of the other, as after a rotation that a controller has missed?
fn concerns_authority(error: &io::Error) -> bool {
    use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};
    matches!(
        error.get_ref().and_then(|cause| cause.downcast_ref()),
        Some(
            Error::AlertReceived(AlertDescription::UnknownCA)
                | Error::InvalidCertificate(CertificateError::UnknownIssuer)
        )
    )
}

impl AsyncRead for PeerStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Proved { stream, .. } => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Proved { stream, .. } => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Proved { stream, .. } => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Proved { stream, .. } => Pin::new(stream).poll_shutdown(cx),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Proved { stream, .. } => Pin::new(stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Proved { stream, .. } => stream.is_write_vectored(),
        }
    }
}
