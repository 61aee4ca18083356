//! Opens tap interfaces for QEMU, which may not open `/dev/net/tun`: it could attach to the interfaces of other VMs.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use super::fault::Fault;
use crate::hypervisor::LaunchNic;

/// The flags with which QEMU opens a tap itself (its net/tap-linux.c).
const FLAGS: libc::c_int = libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR;

/// `struct ifreq` of netdevice(7), with the flags of its union.
#[repr(C, align(8))]
struct Request {
    name: [u8; libc::IFNAMSIZ],
    flags: libc::c_short,
    rest: [u8; 22],
}

const _: () = assert!(size_of::<Request>() == size_of::<libc::ifreq>());

/// Attaches to the interface of a NIC. `None`: it has none.
pub(super) fn open(nic: &LaunchNic) -> Result<Option<OwnedFd>, Fault> {
    let (LaunchNic::Tap { interface, .. } | LaunchNic::Veth { interface, .. }) = nic else { return Ok(None) };
    let refused = |error| Fault::Refused(format!("cannot open the tap interface {interface}: {error}"));
    attach(interface).map(Some).map_err(refused)
}

fn attach(interface: &str) -> io::Result<OwnedFd> {
    let flags = FLAGS.try_into().map_err(io::Error::other)?;
    let mut request = Request { name: [0; libc::IFNAMSIZ], flags, rest: [0; 22] };
    let name = request.name[..libc::IFNAMSIZ - 1].get_mut(..interface.len());
    name.ok_or(io::ErrorKind::InvalidInput)?.copy_from_slice(interface.as_bytes());
    let device = File::options().read(true).write(true).open("/dev/net/tun")?;
    // SAFETY: the kernel reads and writes one `struct ifreq`. `request` has that size and alignment, and is valid whatever its bytes are.
    let status = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request) };
    if status == 0 { Ok(device.into()) } else { Err(io::Error::last_os_error()) }
}
