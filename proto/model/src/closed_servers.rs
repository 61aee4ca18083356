//! Finds the servers that pools, hosts, sources and VMs name, and that are closed to guests.

use std::collections::BTreeSet;

use crate::Object;
use crate::bmc::Bmc;
use crate::network::{ClosedServer, ClosedService};
use crate::pool::PoolSpec;
use crate::pool_kind::PoolKind;
use crate::vm::{Disk, NetworkDisk};

impl ClosedServer {
    /// The servers that an object names.
    #[must_use]
    pub fn of(object: &Object) -> BTreeSet<Self> {
        match object {
            Object::Pool(pool) => Self::of_pool(&pool.spec),
            Object::Host(host) => host.spec.bmc.as_deref().and_then(Self::of_bmc).into_iter().collect(),
            Object::Source(source) => {
                let server = source.spec.server().into_iter();
                server.map(|(host, port)| Self::new(ClosedService::Source, &host, port)).collect()
            }
            Object::Vm(vm) => {
                // A disk that was taken out of the spec may still be in the running guest.
                let running = vm.status.built.iter().flat_map(|built| &built.disks);
                vm.spec
                    .disks
                    .iter()
                    .chain(running)
                    .filter_map(Disk::network)
                    .flat_map(Self::of_disk)
                    .collect()
            }
            _ => BTreeSet::new(),
        }
    }

    /// The server of a BMC. None if its address is malformed.
    #[must_use]
    pub fn of_bmc(bmc: &Bmc) -> Option<Self> {
        bmc.server().map(|(host, port)| Self::new(ClosedService::Bmc, host, port))
    }

    fn of_pool(spec: &PoolSpec) -> BTreeSet<Self> {
        let mounted = Self::new(ClosedService::MountedNfs, "", 0);
        match spec.kind() {
            PoolKind::Local | PoolKind::San(_) => BTreeSet::new(),
            PoolKind::Ceph(pool) => Self::of_disk(&pool.disk("")).collect(),
            // It checks signatures, not addresses, and guests may have buckets of their own there.
            PoolKind::S3(_) => BTreeSet::new(),
            PoolKind::Directory => [mounted].into(),
            // A mount keeps the address that the name had then.
            PoolKind::Nfs(share) => [Self::nfs(&share.server, &share.options), mounted].into(),
            PoolKind::Iscsi(target) => target.disk(0).iter().flat_map(Self::of_disk).collect(),
        }
    }

    fn of_disk(disk: &NetworkDisk) -> impl Iterator<Item = Self> {
        let service = match disk {
            NetworkDisk::Iscsi { .. } | NetworkDisk::Nbd { .. } => ClosedService::Disk,
            NetworkDisk::Rbd { .. } => ClosedService::Ceph,
        };
        disk.servers().iter().map(move |server| Self::new(service, &server.host, server.port))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{Kind, document};

    fn servers(kind: Kind, spec: &Value) -> Vec<String> {
        let object = document::object(kind, &json!({"metadata": {"name": "a"}, "spec": spec})).unwrap();
        let text = |server: ClosedServer| format!("{:?} {} {}", server.service, server.host, server.port);
        ClosedServer::of(&object).into_iter().map(text).collect()
    }

    #[test]
    fn pools_disks_and_sources_name_their_servers() {
        let source = json!({"product": "vsphere", "url": "https://VC/ui/", "user": "u", "password": "p"});
        assert_eq!(servers(Kind::Source, &source), ["Source vc 443"]);
        assert_eq!(servers(Kind::Pool, &json!({"path": "/srv/vms"})), ["MountedNfs  0"]);
        let nfs =
            json!({"path": "/srv/vms", "nfs": {"server": "NAS", "export": "/vms", "options": "port=3049"}});
        assert_eq!(servers(Kind::Pool, &nfs), ["Nfs nas 3049", "MountedNfs  0"]);
        let iscsi = json!({"iscsi": {"portal": "[fd00::5]", "target": "iqn.2026-01.org.example:tank"}});
        assert_eq!(servers(Kind::Pool, &iscsi), ["Disk fd00::5 3260"]);
        let disks = [("a", "nbd://nas:9/data"), ("b", "rbd://one;two:3300/vms/data"), ("c", "rbd:vms/more")]
            .map(|(name, url)| json!({"name": name, "source": {"url": url}}));
        assert_eq!(
            servers(Kind::Vm, &json!({"mem_mib": 64, "disks": disks})),
            ["Disk nas 9", "Ceph one 6789", "Ceph two 3300"]
        );
    }

    #[test]
    fn a_bmc_has_the_port_of_its_scheme() {
        for (address, host, port) in [
            ("ipmi://BMC-1", "bmc-1", 623),
            ("HTTPS://[fd00::9]/redfish/v1/Systems/1", "fd00::9", 443),
            ("http://10.0.0.9", "10.0.0.9", 80),
            ("https://10.0.0.9:8443", "10.0.0.9", 8_443),
        ] {
            let bmc = json!({"address": address, "user": "u", "password": "p", "insecure": true});
            let server = ClosedServer::of_bmc(&serde_json::from_value(bmc).unwrap()).unwrap();
            assert_eq!((server.host.as_str(), server.port), (host, port));
        }
    }
}
