//! Finds out who has made a TCP connection on this machine. Source: Documentation/networking/proc_net_tcp.rst of Linux.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use dunlin_model::isolation::GUEST_UIDS;

use crate::qemu::program;

/// The kernel's tables of TCP sockets. The second is missing without IPv6.
const TABLES: [&str; 2] = ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"];
/// How often the tables are read until a socket counts as closed. A read may miss one while others come and go.
const READS_MAX: usize = 3;

/// An open socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Socket {
    uid: u32,
    inode: u64,
}

/// Whether the client's end of this connection is open, and belongs to no QEMU.
pub(super) fn is_trusted(client: SocketAddr, server: SocketAddr) -> io::Result<bool> {
    let Some(socket) = find(client, server) else { return Ok(false) };
    if GUEST_UIDS.contains(&socket.uid) || is_open_in_qemu(socket.inode)? {
        return Ok(false);
    }
    // A guest may have sent its keystrokes and closed the socket before the search got to its process.
    Ok(find(client, server) == Some(socket))
}

fn find(local: SocketAddr, remote: SocketAddr) -> Option<Socket> {
    let tables = std::iter::repeat_n(TABLES, READS_MAX).flatten();
    tables.filter_map(|table| fs::read_to_string(table).ok()).find_map(|table| find_in(&table, local, remote))
}

fn find_in(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<Socket> {
    let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    let is_at = |text: &str, wanted| address(text).map(canonical) == Some(canonical(wanted));
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let [_, from, to, _, _, _, _, uid, _, inode, ..] = fields[..] else { return None };
        let socket = Socket { uid: uid.parse().ok()?, inode: inode.parse().ok()? };
        // A closed socket stays in the table for a while, without an inode.
        (socket.inode != 0 && is_at(from, local) && is_at(to, remote)).then_some(socket)
    })
}

/// Reads an address with its port. The address is hexadecimal words of 32 bits, in the byte order of the machine.
fn address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let word = |at: usize| Some(u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes = (0..address.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let v4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from)).ok()?;
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}

/// For QEMUs without a uid of their own: those of libvirt, of an older agent, or of an agent that is not root.
fn is_open_in_qemu(inode: u64) -> io::Result<bool> {
    let socket = format!("socket:[{inode}]");
    let has_socket = |process: &Path| {
        let descriptors = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
        descriptors.filter_map(|fd| fs::read_link(fd.path()).ok()).any(|target| target == Path::new(&socket))
    };
    let mut processes = fs::read_dir("/proc")?.flatten().map(|entry| entry.path());
    Ok(processes.any(|process| is_qemu(&process) && has_socket(&process)))
}

fn is_qemu(process: &Path) -> bool {
    let line = fs::read(process.join("cmdline")).unwrap_or_default();
    let mut arguments = line.split(|byte| *byte == 0).map(String::from_utf8_lossy);
    // The program of an agent may have any name.
    arguments.next().is_some_and(|name| program::qemu_name(&name).is_some())
        || arguments.any(|one| one == "-netdev")
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::OwnedFd;
    use std::os::unix::process::CommandExt as _;
    use std::process::Command;

    use super::*;

    /// A client is trusted over IPv4, also from a socket of IPv6, until a QEMU has its socket or it is closed.
    #[test]
    fn only_open_sockets_of_others_are_trusted() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let server = listener.local_addr().expect("an address");
        for target in ["127.0.0.1", "::ffff:127.0.0.1"] {
            let stream = TcpStream::connect((target, server.port())).expect("a connection");
            let (_accepted, client) = listener.accept().expect("a client");
            assert!(is_trusted(client, server).expect("a verdict"), "{target}");
            let mut qemu = Command::new("sleep");
            let mut child =
                qemu.arg0("qemu-kvm").arg("1000").stdin(OwnedFd::from(stream)).spawn().expect("sleep");
            drop(qemu);
            // The command line of a new process is empty for a moment.
            while !is_qemu(Path::new(&format!("/proc/{}", child.id()))) {
                std::thread::yield_now();
            }
            let is_qemu_trusted = is_trusted(client, server);
            child.kill().expect("it runs");
            child.wait().expect("it ends");
            assert!(!is_qemu_trusted.expect("a verdict") && !is_trusted(client, server).expect("a verdict"));
        }
    }
}
