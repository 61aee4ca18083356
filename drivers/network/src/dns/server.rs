//! Serves DNS on a gateway address, by UDP and TCP, and forwards what is not about the network. Also relays it between
//! network namespaces.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::Name;
use dunlin_model::network::Transport;
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Resolution, resolve, server_failure};
use crate::desired::Desired;

const PORT: u16 = 53;
/// Where a gateway listens, so that a DNS server of the host can have port 53 on all addresses. The firewall translates between the two.
pub(crate) const GATEWAY_PORT: u16 = 7_453;
/// The largest message by UDP that clients ask for (RFC 6891, 6.2.5).
const DATAGRAM_BYTES_MAX: usize = 4_096;
/// Forwarded queries and TCP connections at a time. Each holds a socket.
const PENDING_MAX: usize = 512;
/// The share of one guest in those, so that it cannot lock the others out.
const PENDING_OF_ONE_MAX: usize = 64;
/// Connections that wait to be accepted. Few queries need TCP.
const BACKLOG_MAX: i32 = 64;
/// Time for one resolver: a second one is tried before the guest gives up after five seconds.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(2);
/// Most resolvers that are tried, as in resolv.conf(5).
const UPSTREAMS_MAX: usize = 3;
/// How long a TCP connection may last.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failure to accept, which repeats while the process has no free descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Server {
    role: Role,
    udp: UdpSocket,
    tcp: TcpListener,
}

#[derive(Debug)]
enum Role {
    Gateway {
        network: Name,
        desired: watch::Receiver<Desired>,
        resolv_conf: PathBuf,
    },
    /// Passes every query on to this resolver.
    Relay(IpAddr),
}

impl Server {
    /// Listens on the bridge alone, so that the names of a network stay in it.
    pub(crate) fn bind(
        (bridge, address): (&str, IpAddr),
        network: Name,
        desired: watch::Receiver<Desired>,
        resolv_conf: PathBuf,
    ) -> io::Result<Self> {
        Self::new(
            Role::Gateway { network, desired, resolv_conf },
            listen(Some(bridge), address, GATEWAY_PORT)?,
        )
    }

    /// Listens in another network namespace, on the address that a resolver has in this one.
    pub(crate) fn relay(namespace: &Path, resolver: IpAddr) -> io::Result<Self> {
        let namespace = std::fs::File::open(namespace)?;
        let inside = || {
            rustix::thread::move_into_link_name_space(namespace.as_fd(), None)?;
            listen(None, resolver, PORT)
        };
        let sockets = std::thread::scope(|scope| scope.spawn(inside).join());
        Self::new(Role::Relay(resolver), sockets.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
    }

    fn new(role: Role, [udp, tcp]: [Socket; 2]) -> io::Result<Self> {
        Ok(Self { role, udp: UdpSocket::from_std(udp.into())?, tcp: TcpListener::from_std(tcp.into())? })
    }

    pub(crate) async fn run(self: Arc<Self>) {
        let (mut pending, mut buffer) = (Pending::default(), vec![0; DATAGRAM_BYTES_MAX]);
        loop {
            tokio::select! {
                received = self.udp.recv_from(&mut buffer) => {
                    if let Ok((count, client)) = received {
                        self.serve_datagram(&mut pending, &buffer[..count], client).await;
                    }
                }
                accepted = self.tcp.accept() => match accepted {
                    Ok((stream, client)) => pending.spawn(client, Arc::clone(&self).serve_connection(stream)),
                    Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
                },
            }
        }
    }

    fn resolve(&self, request: &[u8], client: SocketAddr) -> Option<Resolution> {
        match &self.role {
            Role::Gateway { network, desired, .. } => {
                resolve(&desired.borrow().table, (network, client.ip()), request)
            }
            Role::Relay(_) => Some(Resolution::Forward { failure: server_failure(request)? }),
        }
    }

    async fn serve_datagram(self: &Arc<Self>, pending: &mut Pending, request: &[u8], client: SocketAddr) {
        match self.resolve(request, client) {
            Some(Resolution::Respond(response)) => drop(self.udp.send_to(&response, client).await),
            Some(Resolution::Forward { failure }) => {
                let (server, request) = (Arc::clone(self), request.to_vec());
                pending.spawn(client, async move {
                    let response = server.forward(Transport::Udp, &request).await.unwrap_or(failure);
                    server.udp.send_to(&response, client).await.map(drop)
                });
            }
            None => {}
        }
    }

    async fn serve_connection(self: Arc<Self>, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let request = read_message(&mut stream).await?;
            let response =
                match self.resolve(&request, stream.peer_addr()?).ok_or(io::ErrorKind::InvalidData)? {
                    Resolution::Respond(response) => response,
                    Resolution::Forward { failure } => {
                        self.forward(Transport::Tcp, &request).await.unwrap_or(failure)
                    }
                };
            write_message(&mut stream, &response).await?;
        }
    }

    async fn forward(&self, transport: Transport, request: &[u8]) -> Option<Vec<u8>> {
        let resolvers = match &self.role {
            Role::Gateway { resolv_conf, .. } => resolvers(resolv_conf).await,
            Role::Relay(resolver) => vec![*resolver],
        };
        for resolver in resolvers {
            if let Ok(Ok(response)) = timeout(UPSTREAM_TIMEOUT, exchange(transport, resolver, request)).await
            {
                return Some(response);
            }
        }
        None
    }
}

/// The file is read each time, because a laptop changes it with every network.
pub(crate) async fn resolvers(resolv_conf: &Path) -> Vec<IpAddr> {
    let text = tokio::fs::read_to_string(resolv_conf).await.unwrap_or_default();
    let resolver = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok();
    text.lines().filter_map(resolver).take(UPSTREAMS_MAX).collect()
}

/// The sockets for UDP and TCP. Only the first can share port 53 with a server on all addresses.
fn listen(interface: Option<&str>, address: IpAddr, udp_port: u16) -> io::Result<[Socket; 2]> {
    let bound = |kind: Type, port| {
        let address = SocketAddr::new(address, port);
        let socket = Socket::new(Domain::for_address(address), kind.nonblocking(), None)?;
        socket.set_reuse_address(true)?;
        // An IPv6 address cannot be bound otherwise until the bridge has a carrier.
        socket.set_freebind_v4(true)?;
        socket.bind_device(interface.map(str::as_bytes))?;
        socket.bind(&address.into()).map(|()| socket)
    };
    let (udp, tcp) = (bound(Type::DGRAM, udp_port)?, bound(Type::STREAM, GATEWAY_PORT)?);
    tcp.listen(BACKLOG_MAX)?;
    Ok([udp, tcp])
}

/// The tasks of one server, counted for each guest.
#[derive(Default)]
struct Pending {
    tasks: JoinSet<IpAddr>,
    counts: BTreeMap<IpAddr, usize>,
}

impl Pending {
    /// Drops the task if there is no room for it. The guest repeats a query that has failed.
    fn spawn(&mut self, client: SocketAddr, task: impl Future<Output = io::Result<()>> + Send + 'static) {
        while let Some(Ok(served)) = self.tasks.try_join_next() {
            let left = self.counts.remove(&served).filter(|count| *count > 1);
            self.counts.extend(left.map(|count| (served, count - 1)));
        }
        let (client, count) = (client.ip(), self.counts.get(&client.ip()).copied().unwrap_or(0));
        if self.tasks.len() < PENDING_MAX && count < PENDING_OF_ONE_MAX {
            self.counts.insert(client, count + 1);
            self.tasks.spawn(async move {
                drop(timeout(CONNECTION_TIMEOUT, task).await);
                client
            });
        }
    }
}

async fn exchange(transport: Transport, resolver: IpAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    if transport == Transport::Tcp {
        let mut stream = TcpStream::connect((resolver, PORT)).await?;
        write_message(&mut stream, request).await?;
        return read_message(&mut stream).await;
    }
    let any: IpAddr =
        if resolver.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect((resolver, PORT)).await?;
    socket.send(request).await?;
    let mut response = Vec::with_capacity(DATAGRAM_BYTES_MAX);
    socket.recv_buf(&mut response).await?;
    Ok(response)
}

async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}
