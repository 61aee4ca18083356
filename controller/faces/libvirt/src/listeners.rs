//! The TLS port and the local sockets, and who is at the other end of a connection.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use dunlin_front::anonymous::Anonymous;
use dunlin_front::{HANDSHAKE_TIMEOUT, Local, LocalError, listen};
use dunlin_model::{Identity, Role};
use dunlin_service::caller::{Caller, LOCAL_ADMIN, Peer};
use dunlin_service::calls::callers::{Shown, note_refusal};
use dunlin_service::config::Config;
use futures_util::future::join_all;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio_rustls::TlsAcceptor;

use crate::connection::{self, Input};
use crate::outbox::Output;
use crate::server::Server;
use crate::session::Client;

/// File name of the socket, in the data directory and in [`SYSTEM_DIR`].
pub(crate) const SOCKET: &str = "libvirt-sock";
/// Where clients look for `qemu:///system`.
const SYSTEM_DIR: &str = "/run/libvirt";
/// The socket there for read-only connections.
const READ_ONLY_SOCKET: &str = "libvirt-sock-ro";
/// The socket of libvirt's modular daemon, which clients prefer.
const MODULAR_SOCKET: &str = "virtqemud-sock";
/// What a server sends after the TLS handshake, to say that it accepts the client's certificate.
const CONFIRMATION: u8 = 1;

/// A port or socket cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error("cannot listen for libvirt clients on {0}")]
    Port(SocketAddr, #[source] io::Error),
    #[error("cannot create {SYSTEM_DIR}")]
    Directory(#[source] io::Error),
    #[error(transparent)]
    Socket(#[from] LocalError),
}

/// What a controller listens on for libvirt's clients.
#[derive(Debug)]
pub struct Listeners {
    tls: Option<TcpListener>,
    sockets: Vec<Local>,
}

impl Listeners {
    pub async fn open(config: &Config) -> Result<Self, ListenError> {
        let tls = match config.libvirt.listen {
            Some(address) => {
                Some(TcpListener::bind(address).await.map_err(|e| ListenError::Port(address, e))?)
            }
            None => None,
        };
        let mut sockets = vec![Local::open_named(&config.data_dir, SOCKET)?];
        if config.libvirt.system_socket {
            sockets.extend(system_sockets().await?);
        }
        Ok(Self { tls, sockets })
    }

    pub(crate) fn tls_port(&self) -> Option<u16> {
        Some(self.tls.as_ref()?.local_addr().ok()?.port())
    }

    pub(crate) async fn serve(self, server: Arc<Server>) {
        let tls = join_all(self.tls.iter().map(|listener| accept_tls(&server, listener)));
        tokio::join!(tls, join_all(self.sockets.iter().map(|socket| accept_local(&server, socket))));
    }
}

/// Opens the sockets of `qemu:///system`, unless a daemon has them.
async fn system_sockets() -> Result<Vec<Local>, ListenError> {
    let dir = Path::new(SYSTEM_DIR);
    for name in [SOCKET, READ_ONLY_SOCKET, MODULAR_SOCKET] {
        let refusal = UnixStream::connect(dir.join(name)).await.err().map(|error| error.kind());
        if !matches!(refusal, Some(io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)) {
            tracing::warn!(
                socket = name,
                "another daemon answers qemu:///system, so --libvirt-system has no effect"
            );
            return Ok(Vec::new());
        }
    }
    std::fs::create_dir_all(dir).map_err(ListenError::Directory)?;
    Ok(vec![Local::open_named(dir, SOCKET)?, Local::open_named(dir, READ_ONLY_SOCKET)?])
}

fn holder(peer: Option<Peer>, address: String) -> Caller {
    Shown { peer, address, bearer: None, tried: false, correlation: None }.by_certificate()
}

async fn accept_local(server: &Arc<Server>, socket: &Local) {
    while let Some(stream) = server.node.closing.run_until_cancelled(socket.accept()).await {
        let Ok(permit) = Arc::clone(&server.room).try_acquire_owned() else { continue };
        let identity = Identity::Admin(LOCAL_ADMIN.parse().expect("a word is a name"));
        let caller = Arc::new(holder(Some(Peer { identity, serial: 0, via: None }), "local".to_owned()));
        let client = Client {
            caller,
            address: Ipv4Addr::LOCALHOST.into(),
            dialled: Ipv4Addr::LOCALHOST.into(),
            takes_fds: true,
            _permit: permit,
        };
        let (input, output) = stream.into_split();
        tokio::spawn(connection::serve(Arc::clone(server), client, Box::new(input), Output::Unix(output)));
    }
}

async fn accept_tls(server: &Arc<Server>, listener: &TcpListener) {
    let anonymous = Anonymous::default();
    while let Some((stream, permit)) = listen::next(listener, &server.room, &server.node.closing).await {
        let (Ok(from), Ok(to)) = (stream.peer_addr(), stream.local_addr()) else { continue };
        let Some(place) = anonymous.admit(from.ip()) else { continue };
        let server = Arc::clone(server);
        tokio::spawn(async move {
            match Box::pin(tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(&server, stream)))
                .await
                .unwrap_or_else(|late| Err(late.into()))
            {
                Ok((caller, input, output)) => {
                    let _place = caller.subject.is_err().then_some(place);
                    let client = Client {
                        caller: Arc::new(caller),
                        address: from.ip(),
                        dialled: to.ip(),
                        takes_fds: false,
                        _permit: permit,
                    };
                    connection::serve(server, client, input, output).await;
                }
                Err(error) => tracing::debug!(%from, %error, "the handshake of a libvirt client failed"),
            }
        });
    }
}

/// A client without the valid certificate of an admin is nobody, and has to log in.
async fn handshake(Server { node, .. }: &Server, stream: TcpStream) -> io::Result<(Caller, Input, Output)> {
    // Clients without an event loop answer no pings.
    rustix::net::sockopt::set_socket_keepalive(&stream, true)?;
    let address = stream.peer_addr()?.ip().to_string();
    let config =
        node.keys.keyring.server().ok_or_else(|| io::Error::other("this controller has no certificate"))?;
    let mut stream = TlsAcceptor::from(config).accept(stream).await?;
    let chain = stream.get_ref().1.peer_certificates();
    let admin = chain
        .and_then(|chain| node.keys.judge(chain).ok())
        .filter(|peer| peer.identity.role() == Role::Admin && node.keys.admit(peer).is_ok());
    let caller =
        holder(admin.map(|peer| Peer { identity: peer.identity, serial: peer.serial, via: None }), address);
    if let (Some(_), Err(fault)) = (chain, &caller.subject) {
        note_refusal(node, &caller, "authenticate", "libvirt", fault.code.as_str());
    }
    stream.write_u8(CONFIRMATION).await?;
    stream.flush().await?;
    let (input, output) = tokio::io::split(stream);
    Ok((caller, Box::new(input), Output::Other(Box::new(output))))
}
