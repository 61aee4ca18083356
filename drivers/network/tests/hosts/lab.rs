//! Two hosts on a switch, and the table that a leader would send them.

use std::sync::Arc;

use dunlin_model::network::{
    HostNetworking, NetworkOrder, NetworkPeer, NetworkTable, NetworkUpdate, VmPorts,
};
use dunlin_model::vm::{Nic, NicNetwork};
use dunlin_model::{HostId, VmId};
use dunlin_network::{Config, Mode, Networks};
use serde_json::{Value, from_value, json};
use tokio::runtime::{Builder, Runtime};
use uuid::Uuid;

use crate::namespace::{Namespace, eventually};

pub(crate) struct Lab {
    /// They have 192.0.2.1 and .2 on `eth0`, and no address on `eth1`.
    pub(crate) hosts: [Host; 2],
    /// It is the outside too, with 192.0.2.100 and 2001:db8::100, and a controller at 192.0.2.200.
    pub(crate) switch: Namespace,
    pub(crate) table: NetworkTable,
    _files: tempfile::TempDir,
}

pub(crate) struct Host {
    pub(crate) namespace: Namespace,
    pub(crate) config: Config,
    pub(crate) agent: Option<(Runtime, Arc<Networks>)>,
}

pub(crate) const fn vm(number: u8) -> VmId {
    VmId(Uuid::from_u128(number as u128))
}

impl Host {
    pub(crate) fn start(&mut self) {
        let runtime = self
            .namespace
            .enter(|| Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());
        let networks = Arc::new(Networks::open(self.config.clone()).unwrap());
        let own = Arc::clone(&networks);
        runtime.spawn(async move { own.run().await });
        self.agent = Some((runtime, networks));
    }

    pub(crate) fn call<T: Send>(&self, call: impl AsyncFnOnce(&Networks) -> T + Send) -> T {
        let (runtime, networks) = self.agent.as_ref().unwrap();
        self.namespace.enter(|| runtime.block_on(call(networks)))
    }

    /// Waits until the report on a network contains this text.
    #[track_caller]
    pub(crate) fn reports(&self, network: &str, text: &str) {
        let report = self.call(async |networks| networks.report());
        eventually(text, || {
            format!("{:?}", report.borrow().networks.get(&network.parse().unwrap())?)
                .contains(text)
                .then_some(())
        });
    }
}

impl Lab {
    pub(crate) fn new() -> Self {
        let (switch, files) = (Namespace::new(), tempfile::tempdir().unwrap());
        let mut table =
            NetworkTable { controllers: vec!["192.0.2.200:7400".to_owned()], ..NetworkTable::default() };
        let resolv_conf = files.path().join("resolv.conf");
        std::fs::write(&resolv_conf, "nameserver 192.0.2.100\n").unwrap();
        switch.ip(
            "link add sw0 up type bridge; link add sw1 up type bridge; address add 192.0.2.100/24 dev sw0; \
            address add 192.0.2.200/24 dev sw0; address add 2001:db8::100/64 dev sw0 nodad",
        );
        let hosts = [1_u8, 2].map(|n| {
            let (namespace, address) = (Namespace::new(), [192, 0, 2, n].into());
            switch.ip(&[0, 1]
                .map(|i| {
                    format!(
                        "link add h{n}e{i} up master sw{i} type veth peer name eth{i} netns {}",
                        namespace.pid()
                    )
                })
                .join(";"));
            namespace.ip(&format!(
                "link set eth0 up; address add {address}/24 dev eth0; address add 2001:db8::{n}/64 dev eth0 nodad"
            ));
            let other_addresses = [format!("2001:db8::{n}").parse().unwrap()].into();
            table.hosts.insert(
                HostId(vm(n).0),
                NetworkPeer {
                    address,
                    other_addresses,
                    networks: [].into(),
                    networking: Default::default(),
                    floating: [].into(),
                },
            );
            let config = Config {
                file: files.path().join(n.to_string()),
                address,
                mode: Mode::Kernel,
                reserved: [].into(),
                resolv_conf: resolv_conf.clone(),
                mount_table: files.path().join(format!("mounts-{n}")),
            };
            let mut host = Host { namespace, config, agent: None };
            host.start();
            host
        });
        Self { hosts, switch, table, _files: files }
    }

    /// Sends the table to the hosts whose agents run.
    pub(crate) fn send(&self) {
        for (_, networks) in self.hosts.iter().filter_map(|host| host.agent.as_ref()) {
            networks.update(NetworkUpdate {
                complete: true,
                changes: self.table.clone().into_changes(),
                digest: 1,
            });
        }
    }

    /// Passes on what a host reports, as soon as that is complete.
    pub(crate) fn relay(&mut self, host: usize, is_complete: fn(&HostNetworking) -> bool) {
        let report = self.hosts[host].call(async |networks| networks.report());
        self.table.hosts.values_mut().nth(host).unwrap().networking =
            eventually("a report", || Some(report.borrow().networking.clone()).filter(is_complete));
        self.send();
    }

    pub(crate) fn network(&mut self, name: &str, spec: Value) {
        let vni = u32::try_from(self.table.networks.len()).unwrap() + 1;
        self.table
            .networks
            .insert(name.parse().unwrap(), NetworkOrder { vni, spec: from_value(spec).unwrap() });
        self.table.hosts.values_mut().for_each(|host| host.networks.extend(name.parse()));
        self.send();
    }

    pub(crate) fn group(&mut self, name: &str, rules: &[&str]) {
        let rules: Vec<dunlin_model::network::SecurityRule> =
            rules.iter().map(|rule| rule.parse().unwrap()).collect();
        self.table.groups.insert(name.parse().unwrap(), from_value(json!({ "rules": rules })).unwrap());
        self.send();
    }

    /// Sets the port of the VM `vmNUMBER`.
    pub(crate) fn port(&mut self, number: u8, mut port: Value) {
        port["mac"] = json!(format!("52:54:00:00:00:{number:02x}"));
        self.table.vms.insert(
            vm(number),
            VmPorts {
                has_project_domain: true,
                name: format!("vm{number}").parse().unwrap(),
                name_in_project: None,
                ports: vec![from_value(port).unwrap()],
                project: None,
            },
        );
        self.send();
    }

    /// A guest that has the addresses of its port on `eth0`. Its interface on the host is `tapNUMBER`.
    pub(crate) fn guest(&mut self, number: u8, host: usize, port: Value) -> Namespace {
        self.port(number, port);
        let (guest, port) = (Namespace::new(), &self.table.vms[&vm(number)].ports[0]);
        let spec = &self.table.networks[&port.network].spec;
        let mut commands = vec![format!(
            "link add eth0 up address {} mtu 1450 type veth peer name tap{number} netns {}",
            port.mac,
            self.hosts[host].namespace.pid()
        )];
        commands.extend(
            port.addresses().map(|ip| {
                format!("address add dev eth0 {ip}/{}", if ip.is_ipv4() { "24" } else { "64 nodad" })
            }),
        );
        commands.extend(spec.router().map(|router| format!("route add default via {router}")));
        guest.ip(&commands.join(";"));
        self.attach(number, host);
        guest
    }

    pub(crate) fn attach(&self, number: u8, host: usize) {
        let port = &self.table.vms[&vm(number)].ports[0];
        let nic =
            Nic { mac: Some(port.mac), network: NicNetwork::Network(port.network.clone()), ..Nic::default() };
        self.hosts[host]
            .call(async |networks| networks.attach(&format!("tap{number}"), vm(number), &nic).await)
            .unwrap();
    }

    /// Does what two agents do in a migration.
    pub(crate) fn migrate(&self, number: u8, from: usize, to: usize) {
        let (source, destination) = (&self.hosts[from], &self.hosts[to]);
        let flows = source.call(async |networks| networks.export_flows(vm(number)).await).unwrap();
        source.namespace.ip(&format!("link set tap{number} netns {}", destination.namespace.pid()));
        self.attach(number, to);
        destination
            .call(async |networks| {
                networks.import_flows(vm(number), flows).await.and(networks.announce(vm(number)).await)
            })
            .unwrap();
        source.call(async |networks| networks.detach(&format!("tap{number}")));
    }
}

/// What a guest gets by DHCP, as the variables of busybox's client.
pub(crate) fn lease(guest: &Namespace) -> String {
    guest.sh("script=$(mktemp); printf '#!/bin/sh\\nenv\\n' >$script; chmod +x $script; busybox udhcpc -fqn -t 20 -T 1 -s $script; rm $script")
}
