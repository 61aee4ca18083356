"""Calls about domains and the node, with guests that run only their firmware."""

import base64
import re
import uuid
from pathlib import Path

import libvirt
import pytest
from harness import LIMIT_S, domain, eventually, rest, run, show, subscribe

PHYSICAL = libvirt.VIR_MEMORY_PHYSICAL


def test_every_function_that_the_article_names(virsh):
    conn = libvirt.open(virsh.uri)
    assert "<os_type>hvm" in conn.getCapabilities() and conn.getInfo()[0] == "x86_64"
    before = conn.listDomainsID()
    conn.defineXML(Path(domain("named")).read_text()).create()
    [dom] = [conn.lookupByID(number) for number in conn.listDomainsID() if number not in before]
    assert f"<uuid>{uuid.UUID(bytes=dom.UUID())}</uuid>" in dom.XMLDesc()
    dom.suspend()
    assert dom.info()[0] == libvirt.VIR_DOMAIN_PAUSED
    # The date of SeaBIOS, at the end of its ROM.
    assert dom.memoryPeek(0xFFFF_FFF5, 8, PHYSICAL) == b"06/23/99"
    assert dom.memoryPeek(0xFFFF_FFF5, 8, libvirt.VIR_MEMORY_VIRTUAL) == b"06/23/99"
    with pytest.raises(libvirt.libvirtError, match="bytes"):
        dom.memoryPeek(0, 2 << 20, PHYSICAL)
    dom.resume()
    for migrate in [
        lambda uri: dom.migrate(libvirt.open(uri), libvirt.VIR_MIGRATE_LIVE),
        lambda uri: dom.migrate2(libvirt.open(uri), dname="named", bandwidth=500),
        lambda uri: dom.migrateToURI(uri, libvirt.VIR_MIGRATE_PEER2PEER),
    ]:
        [other] = {"host-1", "host-2"} - {show("vm", "named")["status"]["host_name"]}
        migrate(f"{virsh.uri}&host={other}")
        assert show("vm", "named")["status"]["host_name"] == other
    assert "virDomainGetBlockJobInfo" in virsh.refusal("blockjob named vda")
    assert "virDomainQemuMonitorCommand" in virsh.refusal("qemu-monitor-command named query-status")
    dom.destroy()
    assert conn.listDomainsID() == before


def test_keys_reach_the_buffer_of_the_bios(virsh):
    dom = libvirt.open(virsh.uri).createXML(Path(domain("typed")).read_text())

    def has_capital_a():
        virsh("send-key typed KEY_LEFTSHIFT KEY_A")
        return b"A\x1e" in dom.memoryPeek(0x41E, 32, PHYSICAL)

    eventually(has_capital_a)
    run("dunlin vm send-key typed shift-b c")
    rest("vms/typed/keys", {"keys": "Shift+D"})
    buffer = {"address": 0x41E, "bytes": 32}
    eventually(lambda: b"D\x20" in base64.b64decode(rest("vms/typed/read-memory", buffer)["data"]))
    run("dunlin vm read-memory typed 0x41e 32 buffer")
    assert b"B\x30c\x2eD\x20" in 2 * Path("buffer").read_bytes()
    assert Path("buffer").stat().st_mode & 0o077 == 0
    dom.destroy()


def test_a_renamed_domain_grows_back_to_its_maxima(virsh):
    virsh(f"define {domain('old')}")
    conn, events = subscribe(virsh.uri)
    virsh("domrename old new")
    assert [events.get(timeout=LIMIT_S) for _ in range(2)] == [
        ("old", libvirt.VIR_DOMAIN_EVENT_UNDEFINED, libvirt.VIR_DOMAIN_EVENT_UNDEFINED_RENAMED),
        ("new", libvirt.VIR_DOMAIN_EVENT_DEFINED, libvirt.VIR_DOMAIN_EVENT_DEFINED_RENAMED),
    ]
    for line in ["setvcpus new 2 --maximum", "setvcpus new 1", "setmaxmem new 256M", "setmem new 128M"]:
        virsh(f"{line} --config")
    assert "CPU Affinity:   yy" in virsh("vcpuinfo new")
    virsh("schedinfo new --config cpu_shares=300 vcpu_quota=50000")
    assert show("vm", "new")["spec"]["cpu_tune"] == {"shares": 300, "limit_milli": 500}
    assert re.search(r"global_quota *: -1", virsh("schedinfo new --config cpu_shares=0 global_quota=-1"))
    for line in ["start new", "setvcpus new 2 --live", "setmem new 256M --live"]:
        virsh(line)
    dom = conn.lookupByName("new")
    assert dom.info()[2:4] == [256 << 10, 2]
    assert [host_cpu >= 0 for *_, host_cpu in dom.vcpus()[0]] == [True, True]
    dom.destroy()
    assert dom.info()[2:4] == [128 << 10, 1]


@pytest.mark.parametrize("is_running", [False, True])
def test_kept_variables_go_to_the_next_domain_of_that_name(virsh, is_running):
    conn, mark = libvirt.open(virsh.uri), b"written by the first guest"

    def start(devices=""):
        identity = str(uuid.uuid4())
        xml = Path(domain("efi", devices)).read_text().replace("<os>", f"<uuid>{identity}</uuid><os firmware='efi'>")
        conn.defineXML(xml).createWithFlags(libvirt.VIR_DOMAIN_START_PAUSED)
        return conn.lookupByUUIDString(identity)

    virsh("vol-create-as default efi 8M --format qcow2")
    dom = start("<disk type='volume'><source pool='default' volume='efi'/><target dev='vda'/></disk>")
    [variables] = Path.cwd().glob(f"f/**/nvram/{show('vm', 'efi')['metadata']['uid']}.fd")
    variables.write_bytes(variables.read_bytes()[: -len(mark)] + mark)
    run("dunlin vm set efi --label tier=prod")
    if is_running:
        virsh("undefine efi --keep-nvram")
        assert not dom.isPersistent()
        dom.destroy()
    else:
        dom.destroy()
        assert "with nvram" in virsh.refusal("undefine efi")
        virsh("undefine efi --keep-nvram")
    assert "efi" not in virsh("list --all")
    other = conn.defineXML(Path(domain("other")).read_text())
    assert "dunlin vm delete efi" in virsh.refusal("domrename other efi")
    other.undefine()
    virsh("vol-delete efi --pool default")

    dom = start()
    assert not show("vm", "efi")["metadata"].get("labels")
    assert mark in b"".join(dom.memoryPeek(mib << 20, 1 << 20, PHYSICAL) for mib in range(4092, 4096))
    dom.destroy()
    virsh("undefine efi --nvram")
    assert "efi" not in run("dunlin vm list")


def test_a_clone_that_never_ran_is_not_undefined_with_its_data(virsh):
    run("dunlin vm create original --mem-mib 64 --disk empty=8")
    virsh("start original --paused")
    virsh("destroy original")
    run("dunlin vm clone original copy")
    assert "would be deleted with it" in virsh.refusal("undefine copy")


def test_a_restore_leaves_disks_at_their_addresses(virsh):
    def ports():
        spec = show("vm", "restored")["spec"]
        return [spec["addresses"]["ports"][f"disk:{disk['name']}"] for disk in spec["disks"]]

    virsh(f"pool-create-as vault dir --target {Path.cwd()}/vault --build")
    run("dunlin vm create restored --mem-mib 64 --disk empty=1 --disk empty=2 --start --wait")
    virsh("destroy restored")
    run("dunlin vm set restored --remove-disk vda")
    assert ports() == [1]
    run("dunlin vm backup restored --to vault --wait")
    run("dunlin vm restore restored --backup latest --wait")
    assert ports() == [1]


def test_the_node_is_the_sum_of_its_hosts(virsh):
    both, one = libvirt.openReadOnly(virsh.uri), libvirt.openReadOnly(f"{virsh.uri}&host=host-1")
    total_kib = int(Path("/proc/meminfo").read_text().split()[1])
    assert [conn.getMemoryStats(-1)["total"] for conn in [one, both]] == [total_kib, 2 * total_kib]
    assert 0 < one.getCPUStats(0)["user"] <= one.getCPUStats(-1)["user"] < both.getCPUStats(-1)["user"]
    assert "no CPU 9999" in virsh.refusal("nodecpustats 9999")
    assert virsh("nodecpumap").split()[-1] == "y" * both.getInfo()[2]
