//! A network namespace that ends with the test, and traffic between two of them.

use std::io::{self, Read as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Limit for what has to happen, also on an emulated machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);
/// How long a packet that must not arrive is waited for. Between namespaces it arrives within the call that sends it.
pub(crate) const SILENCE: Duration = Duration::from_millis(300);

pub(crate) struct Namespace(Child);

impl Namespace {
    pub(crate) fn new() -> Self {
        let script =
            "ip link set lo up; echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad; echo; read -r end";
        let mut holder = Self(
            Command::new("unshare")
                .args(["-n", "sh", "-c", script])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap(),
        );
        holder.0.stdout.take().unwrap().read_exact(&mut [0]).expect("namespaces need root");
        holder
    }

    pub(crate) fn pid(&self) -> u32 {
        self.0.id()
    }

    /// Sockets, threads and processes that `work` makes stay in the namespace.
    pub(crate) fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let file = std::fs::File::open(format!("/proc/{}/ns/net", self.pid())).unwrap();
        let inside =
            || rustix::thread::move_into_link_name_space(file.as_fd(), None).map(|()| work()).unwrap();
        std::thread::scope(|scope| scope.spawn(inside).join().unwrap())
    }

    pub(crate) fn sh(&self, script: &str) -> String {
        let output = self.enter(|| Command::new("sh").args(["-ec", script]).output().unwrap());
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert!(output.status.success(), "{script}: {stdout}{stderr}");
        stdout
    }

    /// Runs commands of `ip`, separated by semicolons, in one process.
    pub(crate) fn ip(&self, commands: &str) {
        self.sh(&format!("echo '{}' | ip -batch -", commands.replace(';', "\n")));
    }

    /// Binding is repeated: a process that another thread is starting has a copy of each socket for a moment.
    pub(crate) fn udp(&self, address: &str) -> UdpSocket {
        self.enter(|| eventually(address, || UdpSocket::bind(address).ok()))
    }

    /// One attempt to connect to a server in another namespace, which listens on `port`. Returns both ends.
    fn try_connect(&self, to: SocketAddr, (server, port): (&Self, u16)) -> io::Result<[TcpStream; 2]> {
        let listener = server.enter(|| eventually("a free port", || TcpListener::bind(("::", port)).ok()));
        rustix::net::sockopt::set_socket_timeout(
            &listener,
            rustix::net::sockopt::Timeout::Recv,
            Some(LIMIT),
        )?;
        let client = self.enter(|| TcpStream::connect_timeout(&to, SILENCE))?;
        client.set_read_timeout(Some(LIMIT))?;
        Ok([client, listener.accept()?.0])
    }

    /// Connects as soon as that works.
    #[track_caller]
    pub(crate) fn connect(&self, to: &str, server: &Self) -> [TcpStream; 2] {
        self.connect_through(to, (server, to.parse::<SocketAddr>().unwrap().port()))
    }

    #[track_caller]
    pub(crate) fn connect_through(&self, to: &str, server: (&Self, u16)) -> [TcpStream; 2] {
        eventually(to, || self.try_connect(to.parse().unwrap(), server).ok())
    }

    pub(crate) fn reaches(&self, to: &str, server: &Self) -> bool {
        let to: SocketAddr = to.parse().unwrap();
        self.try_connect(to, (server, to.port())).is_ok()
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// Does a datagram get from one socket to the other?
pub(crate) fn arrives(from: &UdpSocket, to: &UdpSocket) -> bool {
    from.send_to(b"x", to.local_addr().unwrap()).unwrap();
    received(to) > 0
}

/// The number of datagrams that have arrived.
pub(crate) fn received(socket: &UdpSocket) -> usize {
    socket.set_read_timeout(Some(SILENCE)).unwrap();
    std::iter::from_fn(|| socket.recv(&mut [0]).ok()).count()
}

#[track_caller]
pub(crate) fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + LIMIT;
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        assert!(Instant::now() < deadline, "{what}: not in time");
        std::thread::sleep(Duration::from_millis(50));
    }
}
