"""The life cycle and the settings of networks, with simulated guests."""

from pathlib import Path

import libvirt
import pytest
from harness import attempt, run, show

UUID = "11111111-1111-1111-1111-111111111111"


@pytest.fixture
def conn(virsh):
    return libvirt.open(virsh.uri)


def network(name, settings=""):
    return f"<network><name>{name}</name>{settings}</network>"


def guest(name, kind, source):
    """With the empty elements of Vagrant's template."""
    return (
        f"<domain type='test'><name>{name}</name><uuid/><memory>65536</memory><os><type>hvm</type><kernel/></os>"
        f"<devices><interface type='{kind}'><source {kind}='{source}'/></interface></devices></domain>"
    )


def refusal(call, *arguments):
    with pytest.raises(libvirt.libvirtError) as caught:
        call(*arguments)
    return str(caught.value)


def test_a_defined_network_starts_at_its_first_use_and_a_stopped_one_does_not(conn):
    conn.networkDefineXML(network("lab", f"<uuid>{UUID}</uuid>"))
    net = conn.networkDefineXML(network("lab", f"<uuid>{UUID}</uuid><bridge name='virbr7'/>"))
    assert "already defined" in refusal(conn.networkDefineXML, network("other", f"<uuid>{UUID}</uuid>"))
    assert conn.networkLookupByUUIDString(UUID).bridgeName() == "virbr7"
    dom = conn.defineXML(guest("first", "bridge", "virbr7"))
    assert conn.listDefinedNetworks() == ["lab"] and not net.autostart()
    dom.create()
    assert "in use" in refusal(net.destroy)
    dom.destroy()
    assert net.isActive() and "connections='1'" in net.XMLDesc()
    net.destroy()
    assert "network 'lab' is not active" in refusal(dom.create)
    dom.undefine()
    net.undefine()
    assert "no network" in refusal(net.isActive)


def test_a_transient_network_gets_dhcp_and_loses_it(conn, virsh):
    Path("brief.xml").write_text(network("brief", "<forward mode='route'/><ip address='10.93.0.1' prefix='24'/>"))
    virsh("net-create brief.xml --validate")
    net, dom = conn.networkLookupByName("brief"), conn.createXML(guest("static", "network", "brief"))
    assert not net.isPersistent() and net.DHCPLeases() == [] and show("network", "brief")["spec"]["routed"]
    update = """net-update brief {} ip-dhcp-range "<range start='10.93.0.50' end='10.93.0.59'/>" """
    assert "would cut off" in virsh.refusal(update.format("add"))
    dom.destroy()
    virsh(update.format("add"))
    dom = conn.createXML(guest("leased", "network", "brief"))
    virsh(update.format("delete"))
    assert "<dhcp" not in net.XMLDesc() and [lease["ipaddr"] for lease in net.DHCPLeases()] == ["10.93.0.50"]
    assert "no VM was assigned" in attempt("dunlin vm ssh --stdio 10.93.0.51").stderr
    dom.destroy()
    net.destroy()
    assert "no network" in refusal(conn.networkLookupByName, "brief")


def test_virsh_and_dunlin_change_the_same_names(conn, virsh):
    run("dunlin network create named --subnet 10.94.0.0/24 --domain Lab.Test. --dns-record git=10.94.0.7")
    run("dunlin network set named --gateway 10.94.0.1")
    net, before = conn.networkLookupByName("named"), show("network", "named")["spec"]
    assert "<domain name='lab.test'/>" in conn.networkDefineXML(net.XMLDesc()).XMLDesc()
    assert show("network", "named")["spec"] == before
    add = """net-update named add dns-host "<host ip='10.94.0.8'><hostname>NAS</hostname></host>" --live --config"""
    virsh(add)
    assert "existing dns host" in virsh.refusal(add)
    virsh("net-update named delete dns-host <host><hostname>git</hostname></host>")
    assert show("network", "named")["spec"]["dns_records"] == ["nas=10.94.0.8"]
    assert all(one.bridgeName() for one in conn.listAllNetworks())
    assert "/network/dns/txt" in refusal(conn.networkDefineXML, network("text", "<dns><txt name='a' value='b'/></dns>"))


def test_an_unknown_bridge_is_refused_with_its_remedy(conn):
    assert "dunlin network create br0 --bridge br0" in refusal(conn.createXML, guest("lost", "bridge", "br0"))


def test_a_bridge_name_that_two_networks_have_connects_nothing(conn, virsh):
    conn.networkDefineXML(network("public", "<bridge name='virbr9'/>"))
    libvirt.open(f"{virsh.uri}&project=default").networkDefineXML(network("own", "<bridge name='virbr9'/>"))
    assert "both have the bridge" in refusal(conn.defineXML, guest("torn", "bridge", "virbr9"))


def test_unusable_addresses_are_refused(conn):
    for ip, problem in [("'10.44.0.1' netmask='255.0.255.0'", "has gaps"), ("'fd00::1' prefix='64'", "has only IPv6")]:
        assert problem in refusal(conn.networkDefineXML, network("odd", f"<ip address={ip}/>"))


def test_a_script_for_release_0_4_works_unless_the_cluster_is_strict(conn, virsh):
    run("dunlin cluster set --strict-libvirt off")
    try:
        ignored = f"<uuid>{UUID}</uuid><bridge name='longer-than-linux-allows'/>"
        conn.networkDefineXML(network("twin", ignored))
        net = conn.networkDefineXML(network("older", f"{ignored}<ip address='10.95.0.1' prefix='24'/>"))
        assert net.isActive() and net.autostart()
        virsh(f"pool-define-as older dir --target {Path.cwd()}/older")
        virsh("pool-build older")
        Path("older/notes").touch()
        assert "notes" not in virsh("vol-list older")
        for line in 2 * ["net-destroy", "pool-destroy", "vol-list", "pool-refresh"]:
            virsh(f"{line} older")
        conn.createXML(guest("older", "network", "older"))
        assert [lease["ipaddr"] for lease in net.DHCPLeases()] == ["10.95.0.2"]
    finally:
        run("dunlin cluster set --strict-libvirt on")
