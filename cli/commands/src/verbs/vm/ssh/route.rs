//! The two routes to a guest's SSH server: a tunnel through the controllers, or this machine's own network.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use dunlin_model::{ErrorCode, Fault};
use dunlin_program::{Cause, Deadline, command, run};
use dunlin_proto::OrFault as _;
use dunlin_proto::v1::ConsoleMode;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::STARTING_SSH;
use crate::args::Format;
use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;
use crate::verbs::vm::{console, display};

/// How long a connection, and then the server's banner, may take. A silent server may be waiting for the client's, so it is left to ssh.
const BANNER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long ssh may take to read its configuration, which can run commands and look up names.
const CONFIGURATION_TIMEOUT: Duration = Duration::from_secs(120);
/// Most text before the banner, such as sshd's reason for closing the connection, bytes.
const PREAMBLE_BYTES_MAX: usize = 8 << 10;

pub(super) enum Route {
    Tunnel(Box<Tunnel>),
    /// A guest on a LAN is reached like any other machine. The port is known if a server was found there.
    Direct(IpAddr, Option<u16>),
}

/// An open connection to port 22 of a guest on an overlay.
pub(super) struct Tunnel {
    stream: console::Opened,
    /// What the server has sent so far.
    received: Vec<u8>,
}

impl Tunnel {
    /// Connects, and fails if the guest closes the connection before it has sent a banner.
    pub(super) async fn open(session: &Session, vm: &str) -> Result<Self, Failure> {
        let mut stream = console::open_stream(session, vm, ConsoleMode::Ssh).await?;
        let mut received = Vec::new();
        let banner = async {
            while !has_banner(&received) && received.len() < PREAMBLE_BYTES_MAX {
                let chunk = stream.1.message().await.or_fault()?.ok_or_else(closed)?;
                received.extend(chunk.data);
            }
            Ok::<_, Failure>(())
        };
        timeout(BANNER_TIMEOUT, banner).await.unwrap_or(Ok(()))?;
        Ok(Self { stream, received })
    }

    /// Has the server sent nothing yet?
    pub(super) fn is_silent(&self) -> bool {
        self.received.is_empty()
    }

    /// Copies between the guest and a client until either closes.
    pub(super) async fn carry(
        self,
        (from_client, mut to_client): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    ) -> Result<(), Failure> {
        let written = to_client.write_all(&self.received).await.and(to_client.flush().await);
        written.map_err(Failure::io("writing to ssh"))?;
        display::carry(self.stream, (from_client, to_client)).await
    }
}

impl Route {
    /// Runs `ssh` with the options that lead it to the guest. A server that has been silent so far gets `time_left` for its banner.
    pub(super) async fn serve<T>(
        self,
        format: Format,
        time_left: Duration,
        ssh: impl AsyncFnOnce(Vec<String>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let tunnel = match self {
            Self::Tunnel(tunnel) => tunnel,
            Self::Direct(address, port) => {
                let port = port.map(|port| format!("-oPort={port}"));
                return ssh([format!("-oHostName={address}")].into_iter().chain(port).collect()).await;
            }
        };
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(Failure::io("opening a local port"))?;
        let port = listener.local_addr().map_err(Failure::io("opening a local port"))?.port();
        let mut options =
            ["-oHostName=127.0.0.1", &format!("-oPort={port}"), "-oProxyCommand=none", "-oControlPath=none"]
                .map(str::to_owned)
                .to_vec();
        if tunnel.is_silent() {
            options.push(format!("-oConnectTimeout={}", time_left.max(BANNER_TIMEOUT).as_secs()));
        }
        let relay = async move {
            let (mut stream, _) = listener.accept().await.map_err(Failure::io("waiting for ssh"))?;
            stream.set_nodelay(true).map_err(Failure::io("setting up the connection"))?;
            tunnel.carry(stream.split()).await
        };
        // ssh ends by itself when the tunnel does, and restores the terminal.
        let relay = async {
            relay.await.unwrap_or_else(|failure| output::failed(format, &failure));
            std::future::pending().await
        };
        tokio::select! {
            ended = ssh(options) => ended,
            never = relay => never,
        }
    }
}

/// Other lines may come before the banner: RFC 4253, section 4.2.
fn has_banner(received: &[u8]) -> bool {
    received.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"SSH-"))
}

fn closed() -> Failure {
    not_ready("the guest closed the connection")
}

/// The error with which an agent, too, reports a guest that it cannot reach.
fn not_ready(reason: impl Into<String>) -> Failure {
    Fault::new(ErrorCode::WrongState, reason).into()
}

/// Fails unless a server at this address sends something.
pub(super) async fn probe_server(server: SocketAddr) -> Result<(), Failure> {
    let first_byte = async { TcpStream::connect(server).await?.read(&mut [0]).await };
    match timeout(BANNER_TIMEOUT, first_byte).await {
        Ok(Ok(0)) => Err(closed()),
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(not_ready(format!("connect to {server}: {error}"))),
        Err(_) => Err(not_ready(format!("no response from {server}"))),
    }
}

/// The port to which ssh would connect, by its configuration and `arguments`. None if it would go through a proxy.
pub(super) async fn direct_port(vm: &str, arguments: &[String]) -> Result<Option<u16>, Failure> {
    match run(command("ssh").args(["-G", vm]).args(arguments), Deadline::After(CONFIGURATION_TIMEOUT)).await {
        Ok(stdout) => Ok(port_in(&String::from_utf8_lossy(&stdout))),
        // The login reports what is wrong with the arguments.
        Err(error) if matches!(error.cause, Cause::Failed { .. }) => Ok(None),
        Err(error) => Err(Failure::io(STARTING_SSH)(error.into())),
    }
}

fn port_in(configuration: &str) -> Option<u16> {
    let value = |keyword: &str| configuration.lines().find_map(|line| line.strip_prefix(keyword));
    let has_proxy = value("proxyjump ").or(value("proxycommand ")).is_some();
    value("port ").filter(|_| !has_proxy)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_on_a_lan_is_ready_once_it_sends_its_banner() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let server = listener.local_addr().unwrap();
        let probe = async |banner: &str| {
            let respond =
                async { listener.accept().await.unwrap().0.write_all(banner.as_bytes()).await.unwrap() };
            tokio::join!(probe_server(server), respond).0.map_err(|failure| failure.code())
        };
        assert_eq!(probe("").await, Err(Some(ErrorCode::WrongState)));
        assert_eq!(probe("SSH-2.0-test\r\n").await, Ok(()));
    }

    #[tokio::test]
    async fn the_port_and_proxy_are_those_of_ssh() {
        let port = async |options: &str| {
            let arguments: Vec<_> = format!("-F none {options}").split(' ').map(str::to_owned).collect();
            direct_port("web", &arguments).await.unwrap()
        };
        assert_eq!(port("uptime").await, Some(22));
        assert_eq!(port("-p 2222").await, Some(2222));
        assert_eq!(port("-J bastion").await, None);
        assert_eq!(port("-oProxyCommand=false").await, None);
    }
}
