//! The addresses and ports that are closed to guests, from the servers in the table. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use dunlin_model::bmc::IPMI_PORT;
use dunlin_model::network::{ClosedServer, ClosedService};

use crate::desired::Desired;

/// What an NFS server has beside its own port: rpcbind, NFS on the usual port, and mountd.
const NFS_PORTS: [u16; 3] = [111, 2_049, 20_048];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Closed {
    /// BMCs, with all their ports.
    pub(crate) addresses: BTreeSet<IpAddr>,
    /// Ports that no QEMU needs.
    pub(crate) ports: BTreeSet<(IpAddr, u16)>,
    /// Ports to which QEMU connects for its disks.
    pub(crate) disk_ports: BTreeSet<(IpAddr, u16)>,
    /// Machines with a monitor of Ceph. They often have other daemons of it too.
    pub(crate) ceph: BTreeSet<IpAddr>,
    /// Names of storage servers that this host has failed to look up.
    pub(crate) unknown: BTreeSet<String>,
}

impl Closed {
    /// `machines` are addresses that are more than a BMC, whatever a host's spec says: a BMC there is an emulator or a proxy.
    pub(crate) fn of(desired: &Desired, machines: impl Fn(IpAddr) -> bool) -> Self {
        let (mut closed, mut storage) = (Self::default(), BTreeSet::new());
        let servers = || desired.table.closed.iter().chain(&desired.mounted);
        for server in servers().filter(|server| server.service != ClosedService::Bmc) {
            let looked_up = desired.storage_addresses.get(&server.host);
            closed.unknown.extend(looked_up.filter(|found| found.is_empty()).map(|_| server.host.clone()));
            for address in addresses(desired, server, looked_up) {
                storage.insert(address);
                if server.service == ClosedService::Nfs {
                    closed
                        .ports
                        .extend(NFS_PORTS.into_iter().chain([server.port]).map(|port| (address, port)));
                } else if server.service == ClosedService::Source {
                    closed.ports.insert((address, server.port));
                } else {
                    closed.disk_ports.insert((address, server.port));
                    closed.ceph.extend((server.service == ClosedService::Ceph).then_some(address));
                }
            }
        }
        for server in servers().filter(|server| server.service == ClosedService::Bmc) {
            for address in addresses(desired, server, desired.bmc_addresses.get(&server.host)) {
                if address.is_loopback() || machines(address) || storage.contains(&address) {
                    closed.ports.extend([(address, server.port), (address, IPMI_PORT)]);
                } else {
                    closed.addresses.insert(address);
                }
            }
        }
        closed
    }

    /// Is there nothing to close?
    pub(crate) fn is_empty(&self) -> bool {
        self.addresses.is_empty() && self.ports.is_empty() && self.disk_ports.is_empty()
    }
}

/// Those of a server that no admin has opened.
fn addresses<'a>(
    desired: &'a Desired,
    server: &ClosedServer,
    looked_up: Option<&'a BTreeSet<IpAddr>>,
) -> impl Iterator<Item = IpAddr> + use<'a> {
    let all = server.address().into_iter().chain(looked_up.into_iter().flatten().copied());
    let is_open = |address: &IpAddr| desired.table.open_to_guests.iter().any(|open| open.contains(*address));
    all.map(|address| address.to_canonical()).filter(move |address| !is_open(address))
}

/// The NFS servers in a mount table in the format of fstab(5), by the addresses that the kernel uses.
#[must_use]
pub fn mounted_servers(table: &str) -> BTreeSet<ClosedServer> {
    let server = |line: &str| {
        let [_, _, "nfs" | "nfs4", options, ..] = line.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let address = options.split(',').find_map(|option| option.strip_prefix("addr="))?;
        // A link-local address is followed by its interface.
        let address: IpAddr = address.split('%').next()?.parse().ok()?;
        Some(ClosedServer::nfs(&address.to_string(), options))
    };
    table.lines().filter_map(server).collect()
}

#[cfg(test)]
mod tests {
    use dunlin_model::network::{NetworkChange, NetworkUpdate};

    use super::*;

    fn server(service: ClosedService, host: &str, port: u16) -> ClosedServer {
        ClosedServer { service, host: host.to_owned(), port }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_bmc_is_closed_whole_unless_its_address_has_other_work() {
        let mut desired = Desired::default();
        let bmcs = ["10.0.0.1", "10.0.0.5", "127.0.0.1", "::ffff:10.0.9.1", "10.0.8.1"];
        desired.table.closed.extend(bmcs.map(|host| server(ClosedService::Bmc, host, 8_443)));
        desired
            .table
            .closed
            .extend(["nas", "gone", "new"].map(|host| server(ClosedService::Disk, host, 3_260)));
        desired.table.open_to_guests.insert("10.0.8.0/24".parse().unwrap());
        desired.storage_addresses =
            [("nas".into(), [ip("10.0.0.5")].into()), ("gone".into(), [].into())].into();
        let closed = Closed::of(&desired, |address| address == ip("10.0.0.1"));
        assert_eq!(closed.addresses, [ip("10.0.9.1")].into());
        let shared = bmcs[..3].iter().flat_map(|host| [(ip(host), 623), (ip(host), 8_443)]);
        assert_eq!(closed.ports, shared.collect());
        assert_eq!(closed.disk_ports, [(ip("10.0.0.5"), 3_260)].into());
        assert_eq!(closed.unknown, ["gone".to_owned()].into());
    }

    #[test]
    fn a_bmc_stays_closed_while_a_new_leader_lacks_its_address() {
        let mut desired = Desired::default();
        let mut closed_after = |changes: &[&NetworkChange]| {
            let changes = changes.iter().copied().cloned().collect();
            desired.update(NetworkUpdate { complete: true, changes, digest: 1 });
            Closed::of(&desired, |_| false).addresses
        };
        let bmc = NetworkChange::Closed { server: server(ClosedService::Bmc, "bmc", 623), value: true };
        let found = NetworkChange::BmcAddresses { name: "bmc".to_owned(), value: [ip("fd00::9")].into() };
        assert_eq!(closed_after(&[&bmc, &found]), [ip("fd00::9")].into());
        assert_eq!(closed_after(&[&bmc]), [ip("fd00::9")].into());
        assert!(closed_after(&[]).is_empty() && closed_after(&[&bmc]).is_empty());
    }

    #[test]
    fn the_mount_table_names_nfs_servers() {
        let table = "proc /proc proc rw 0 0\n\
            nas:/vms /srv/a\\040b nfs4 rw,vers=4.2,proto=tcp,clientaddr=10.0.0.1,addr=10.0.0.5 0 0\n\
            [fe80::5%eth0]:/old /srv/old nfs rw,vers=3,port=3049,mountport=9,addr=fe80::5%eth0 0 0\n\
            //nas/files /srv/files cifs rw,addr=10.0.0.6 0 0\n\
            nas:/cut /srv/cut nfs4";
        let expected = [("10.0.0.5", 2_049), ("fe80::5", 3_049)];
        assert_eq!(
            mounted_servers(table),
            expected.map(|(host, port)| server(ClosedService::Nfs, host, port)).into()
        );
    }
}
