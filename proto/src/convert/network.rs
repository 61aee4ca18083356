//! Conversions of networks and security groups.

use dunlin_model::meta::validate_labels;
use dunlin_model::network::{
    self as model, FloatingAddress, FloatingAddressSpec, FloatingAddressStatus, Network, NetworkSpec,
    NetworkStatus, SecurityGroup, SecurityGroupSpec, SecurityGroupStatus,
};
use dunlin_model::project::default_project;
use dunlin_model::{Invalid, Metadata, Resource};

use super::{Wire, missing, read, refuse};
use crate::v1;

records!(NetworkSpec {
    project,
    bridge,
    uplink,
    vlan,
    trunk,
    subnet,
    subnet6,
    no_ipv6,
    range,
    gateway,
    dns,
    isolated,
    filter,
    mtu,
    host_defined,
    no_subnet,
    dhcp6,
    encrypted,
    reserved,
    routed,
    no_dhcp,
    no_dns,
    domain,
    authoritative,
    dns_records,
    xml
});

records!(NetworkXml { bridge, open, metadata });

records!([default] NetworkStatus { vni, subnet6, mtu, nics, hosts });

records!(HostNetwork { problem, warning, degraded });

records!(Port {
    network,
    mac,
    ip,
    ip6,
    groups,
    allow_spoofing,
    publish,
    vlan,
    trunk,
    floating,
    default_route
});

records!(SecurityGroupSpec { project or default_project(), rules });

records!([default] SecurityGroupStatus { vms, name_in_project });

records!(FloatingAddressSpec { project or default_project(), address });

records!([default] FloatingAddressStatus { vm_name, name_in_project });

records!(SecurityRule { direction, protocol, ports, group, subnet, protocol_number });

choices!([default] Direction { Inbound, Outbound });

choices!([default] Protocol { Any, Tcp, Udp, Icmp, Other });

objects! {
    Network NetworkSpec NetworkStatus NetworkSpec::validate_request;
    SecurityGroup SecurityGroupSpec SecurityGroupStatus SecurityGroupSpec::validate;
    FloatingAddress FloatingAddressSpec FloatingAddressStatus |_| Ok(());
}

records!(NetworkCheck { passed, mtu, hosts });

records!(HostCheck { problem, received_from, missing, mtu, firewall, blocked, remedies });

records!(ProbeRequest { network, nonce, position, hosts });

records!(ProbeResponse { largest_bytes, firewall, blocked, remedies });

oneofs!(NetworkChange in network_change {
    Network "network" { name, value } as NetworkEntry,
    Group "group" { name, value } as GroupEntry,
    Vm "vm" { uid, value } as VmEntry,
    Host "host" { uid, value } as HostEntry,
    Controllers "controllers" { value } as ControllersEntry,
    Closed "closed" { server, value } as ClosedEntry,
    BmcAddresses "bmc_addresses" { name, value } as BmcAddressesEntry,
    OpenToGuests "open_to_guests" { value } as OpenToGuestsEntry,
    FloatingRange "floating_range" { value } as FloatingRangeEntry,
});

records!(ClosedServer { service, host, port });

choices!(ClosedService { Nfs, MountedNfs, Disk, Ceph, Source, Bmc });

records!(NetworkOrder { vni, spec }; |order| order.spec.validate());

records!(VmPorts { name, name_in_project, ports, project, has_project_domain });

records!(NetworkPeer { address, other_addresses, networks, networking, floating });

records!([default] Networking { floating_range, project_range });

records!([default] HostNetworking { wireguard_key, has_floating_range, published });

choices!(Transport { Tcp, Udp });

records!(Flow { transport, client, server, nat_client, nat_server });

#[cfg(test)]
mod tests {
    /// Objects that together have all fields set.
    const OBJECTS: &[&str] = &[
        r#"{"kind": "Network", "metadata": METADATA, "spec": {"project": "shop", "subnet": "10.90.0.0/24", "subnet6": "fd00::/64",
            "range": "10.90.0.5-10.90.0.9", "gateway": "10.90.0.254", "isolated": true, "mtu": 1400}, "status": {"vni": 7,
            "subnet6": "fd00::/64", "mtu": 1400, "nics": 2, "hosts": {"a": {"problem": "p", "warning": "w"}}}}"#,
        r#"{"kind": "Network", "metadata": METADATA, "spec": {"subnet": "10.90.0.0/24", "no_ipv6": true,
            "dhcp6": false, "encrypted": true, "reserved": ["10.90.0.5=52:54:00:00:00:05=vip"]}, "status": {}}"#,
        r#"{"kind": "Network", "metadata": METADATA, "spec": {"bridge": "br0", "vlan": 20, "subnet": "10.0.0.0/8",
            "dns": ["10.0.0.2"], "filter": true}, "status": {}}"#,
        r#"{"kind": "Network", "metadata": METADATA, "spec": {"uplink": "eth1", "trunk": "5,7-9"}, "status": {}}"#,
        r#"{"kind": "Network", "metadata": METADATA, "spec": {"host_defined": true}, "status": {}}"#,
        r#"{"kind": "Network", "metadata": METADATA, "spec": {"subnet": "10.90.0.0/24", "no_dhcp": true, "no_dns": true}, "status": {}}"#,
        r#"{"kind": "Network", "metadata": METADATA, "spec": {"subnet": "10.90.0.0/24", "routed": true, "domain": "lab.test",
            "authoritative": true, "dns_records": ["git=10.0.0.7"], "xml": {"bridge": "virbr1", "open": true,
            "metadata": {"urn:a": "<a xmlns='urn:a'/>"}}}, "status": {}}"#,
        r#"{"kind": "SecurityGroup", "metadata": METADATA, "spec": {"project": "shop", "rules": [{"protocol": "tcp", "ports": "22",
            "group": "web"}, {"protocol": "other", "protocol_number": 112}, {"direction": "outbound", "subnet": "fd00::/8"}]}, "status": {"vms": 3}}"#,
    ];

    #[test]
    fn networks_survive_the_wire() {
        crate::tests::survive(OBJECTS);
    }
}
