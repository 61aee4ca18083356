//! Opens tap interfaces for QEMU, which may not open `/dev/net/tun`: it could attach to the interfaces of other VMs.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};

use dunlin_model::vm::NicModel;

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

/// The descriptors of a NIC, one for each of its queues.
#[derive(Debug, Default)]
pub(super) struct Queues<Fd> {
    /// Empty: the NIC has QEMU's NAT.
    pub(super) taps: Vec<Fd>,
    /// Empty: QEMU moves the packets itself.
    pub(super) vhosts: Vec<Fd>,
}

impl Queues<OwnedFd> {
    pub(super) fn raw(&self) -> Queues<RawFd> {
        let [taps, vhosts] =
            [&self.taps, &self.vhosts].map(|all| all.iter().map(OwnedFd::as_raw_fd).collect());
        Queues { taps, vhosts }
    }
}

impl<Fd: ToString> Queues<Fd> {
    /// The properties of QEMU's backend `tap` that name them.
    pub(super) fn properties(&self) -> impl Iterator<Item = (&'static str, String)> {
        let names = if self.taps.len() == 1 { ["fd", "vhostfd"] } else { ["fds", "vhostfds"] };
        let lists =
            [&self.taps, &self.vhosts].map(|all| all.iter().map(Fd::to_string).collect::<Vec<_>>().join(":"));
        names.into_iter().zip(lists).filter(|(_, list)| !list.is_empty())
    }
}

/// Attaches so many queues to the interface of a NIC, if it has one.
pub(super) fn open(
    nic: &LaunchNic,
    model: NicModel,
    queues: u32,
    vhost_net: bool,
) -> Result<Queues<OwnedFd>, Fault> {
    let (LaunchNic::Tap { interface, .. } | LaunchNic::Veth { interface, .. }) = nic else {
        return Ok(Queues { taps: Vec::new(), vhosts: Vec::new() });
    };
    let refused = |error| Fault::Refused(format!("cannot open the tap interface {interface}: {error}"));
    let flags = match is_multiqueue(interface) {
        true => FLAGS | libc::IFF_MULTI_QUEUE,
        false if queues == 1 => FLAGS,
        false => {
            return Err(refused(io::Error::other(format!(
                "the NIC has {queues} queues, and the tap is not multi_queue"
            ))));
        }
    };
    let taps = (0..queues).map(|_| attach(interface, flags)).collect::<Result<_, _>>().map_err(refused)?;
    let vhosts = (0..queues).filter(|_| vhost_net && model == NicModel::Virtio).map(|_| open_vhost());
    Ok(Queues { taps, vhosts: vhosts.collect::<Result<_, _>>().map_err(refused)? })
}

/// Whether a card of this model can have several queues there.
pub(super) fn takes_queues(nic: &LaunchNic, model: NicModel) -> bool {
    model == NicModel::Virtio && matches!(nic, LaunchNic::Tap { interface, .. } if is_multiqueue(interface))
}

fn is_multiqueue(interface: &str) -> bool {
    let flags = std::fs::read_to_string(format!("/sys/class/net/{interface}/tun_flags")).unwrap_or_default();
    libc::c_int::from_str_radix(flags.trim().trim_start_matches("0x"), 16)
        .is_ok_and(|flags| flags & libc::IFF_MULTI_QUEUE != 0)
}

/// Opening the device loads its module.
pub(super) fn open_vhost() -> io::Result<OwnedFd> {
    const DEVICE: &str = "/dev/vhost-net";
    let device = File::options().read(true).write(true).open(DEVICE);
    device.map(OwnedFd::from).map_err(|error| io::Error::other(format!("{DEVICE}: {error}")))
}

fn attach(interface: &str, flags: libc::c_int) -> io::Result<OwnedFd> {
    let flags = flags.try_into().map_err(io::Error::other)?;
    let mut request = Request { name: [0; libc::IFNAMSIZ], flags, rest: [0; 22] };
    let name = request.name[..libc::IFNAMSIZ - 1].get_mut(..interface.len());
    name.ok_or(io::ErrorKind::InvalidInput)?.copy_from_slice(interface.as_bytes());
    let device = File::options().read(true).write(true).open("/dev/net/tun")?;
    // SAFETY: the kernel reads and writes one `struct ifreq`. `request` has that size and alignment, and is valid whatever its bytes are.
    let status = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request) };
    if status == 0 { Ok(device.into()) } else { Err(io::Error::last_os_error()) }
}
