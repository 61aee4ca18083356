"""Calls about a guest with Linux, qemu-ga, two disks and two NICs."""

import base64
import json
import re
from pathlib import Path

import libvirt
import libvirt_qemu
import pytest
from harness import KERNEL, Virsh, attempt, domain, eventually, rest, run, show

DEVICES = """<channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel>
<disk type='volume'><source pool='default' volume='data'/><target dev='vdb'/></disk>
<disk type='file'><source file='/dunlin/image/disk'/><target dev='vda'/></disk>
<disk type='file' device='cdrom'><target dev='hdc' bus='ide'/></disk>"""
NIC = "<interface type='network'><source network='{}'/><model type='virtio'/></interface>"


@pytest.fixture(scope="module")
def dom(virsh):
    run("dunlin network create counted --subnet 10.61.0.0/24")
    virsh("vol-create-as default data 8M --format qcow2")
    xml = Path(domain("guest", DEVICES + NIC.format("counted") + NIC.format("default"), KERNEL)).read_text()
    dom = libvirt.open(virsh.uri).defineXML(xml)
    run("dunlin vm set guest --guest-agent=exec")
    dom.create()
    eventually(lambda: attempt("dunlin vm guest ping guest").returncode == 0)
    yield dom
    dom.destroy()


def command(dom, name, **arguments):
    request = json.dumps({"execute": f"guest-{name}", "arguments": arguments})
    return json.loads(libvirt_qemu.qemuAgentCommand(dom, request, -1, 0))["return"]


def shell(dom, script):
    started = command(dom, "exec", path="/bin/busybox", arg=["sh", "-ec", script], **{"capture-output": True})
    ended = eventually(lambda: (status := command(dom, "exec-status", **started))["exited"] and status)
    assert ended["exitcode"] == 0, base64.b64decode(ended.get("err-data", ""))
    return base64.b64decode(ended.get("out-data", "")).decode().strip()


def test_the_guest_agent_reports_and_changes(virsh, dom):
    info = dom.guestInfo()
    assert (info["hostname"], info["os.pretty-name"]) == ("ticker", "Dunlin test guest")
    assert (info["if.0.name"], info["if.0.addr.0.prefix"]) == ("lo", 8)
    # Stand-ins for the programs that qemu-ga runs.
    shell(dom, "rm -f /bin/chpasswd /bin/hwclock")
    shell(dom, r"cd /sbin; printf '#!/bin/sh\ncat >/tmp/input' | tee chpasswd >hwclock; chmod +x chpasswd hwclock")
    virsh("domtime guest 3000000000")
    assert dom.getTime()["seconds"] >= 3_000_000_000
    virsh("set-user-password guest root sésame")
    assert shell(dom, "cat /tmp/input") == "root:sésame"
    assert "guest-set-user-password" in run("dunlin audit list")
    shell(dom, "echo root:x:0:0::/tmp:/bin/sh >/etc/passwd")
    dom.authorizedSSHKeysSet("root", ["ssh-ed25519 AAAA one", "ssh-ed25519 BBBB two"])
    dom.authorizedSSHKeysSet("root", ["ssh-ed25519 AAAA one"], libvirt.VIR_DOMAIN_AUTHORIZED_SSH_KEYS_SET_REMOVE)
    assert virsh("get-user-sshkeys guest root") == "ssh-ed25519 BBBB two"
    assert run("""dunlin vm guest command guest guest-sync '{"id": 7}'""") == "7"
    assert rest("vms/guest/guest/command", {"name": "guest-get-host-name"}) == {"result": {"host-name": "ticker"}}
    assert "not JSON" in virsh.refusal("qemu-agent-command guest ping")


def test_each_device_has_its_own_counters(virsh, dom):
    shell(dom, "dd if=/dev/zero of=/dev/vdb bs=4096 count=3 conv=fsync")
    _, _, writes, written, _ = dom.blockStats("vdb")
    assert writes > 0 and written == 3 * 4096
    assert "vdb wr_bytes 12288" in virsh("domblkstat guest vdb") and "wr_req 0" in virsh("domblkstat guest hdc")
    assert re.findall(r"vnet\d", virsh("domiflist guest")) == ["vnet0", "vnet1"]
    # The guest brings up only its first NIC.
    eventually(lambda: re.search("tx_packets [1-9]", virsh("domifstat guest vnet0")))
    assert "tx_packets 0" in virsh("domifstat guest net1")
    [(_, stats)] = dom.connect().domainListGetStats([dom])
    assert (stats["block.0.wr.reqs"], stats["net.1.name"], stats["net.1.tx.bytes"]) == (writes, "vnet1", 0)
    assert 0 < stats["vcpu.0.time"] <= dom.vcpus()[0][0][2] <= dom.getCPUStats(True)[0]["cpu_time"]
    assert "system_time" in virsh("cpu-stats guest")
    for counters in [json.loads(run("dunlin vm counters guest -o json")), rest("vms/guest/counters")]:
        assert counters["disks"]["vdb"]["write"]["bytes"] == written


def test_a_file_system_is_listed_trimmed_and_frozen(virsh, dom):
    shell(dom, "mke2fs /dev/vdb; mkdir /data; mount -t ext2 /dev/vdb /data")
    assert virsh("--quiet domfsinfo guest").split()[:3] == ["/data", "vdb", "ext2"]
    assert dom.guestInfo(libvirt.VIR_DOMAIN_GUEST_INFO_FILESYSTEM)["fs.0.total-bytes"] > 4 << 20
    virsh("domfstrim guest")
    assert command(dom, "fsfreeze-freeze") == 1
    command(dom, "fsfreeze-thaw")
    assert command(dom, "fsfreeze-status") == "thawed"


def test_limits_and_links_change_while_it_runs(virsh, dom):
    virsh("blkdeviotune guest vdb --total-iops-sec 50 --total-bytes-sec 5000000")
    virsh("blkdeviotune guest vdb --read-iops-sec 70")
    virsh("domiftune guest vnet1 --inbound 2048 --config")
    assert show("vm", "guest")["spec"]["disks"][0]["limits"] == {"read_iops": 70, "mib_s": 5}
    sides = [libvirt.VIR_DOMAIN_AFFECT_LIVE, libvirt.VIR_DOMAIN_AFFECT_CONFIG]
    assert [dom.blockIoTune("vdb", side)["read_iops_sec"] for side in sides] == [70, 0]
    assert [dom.interfaceParameters("vnet1", side)["inbound.average"] for side in sides] == [0, 2048]
    assert "total_iops_sec_max" in virsh.refusal("blkdeviotune guest vdb --total-iops-sec-max 90")
    with pytest.raises(libvirt.libvirtError, match=r"inbound\.peak"):
        dom.setInterfaceParameters("vnet1", {"inbound.peak": 4096})
    for state, carrier in [("down", "0"), ("up", "1")]:
        virsh(f"domif-setlink guest vnet0 {state}")
        assert virsh("domif-getlink guest vnet0") == f"vnet0 {state}"
        eventually(lambda carrier=carrier: shell(dom, "cat /sys/class/net/eth0/carrier") == carrier)


def test_an_attached_disk_stays_the_last_one(virsh, dom):
    virsh("vol-create-as default third 3M --format qcow2")
    virsh("attach-disk guest /dunlin/local/third vdc --persistent")
    dom.destroy()
    dom.create()
    eventually(lambda: attempt("dunlin vm guest ping guest").returncode == 0)
    assert shell(dom, "cat /sys/block/vd[bc]/size").split() == [str(mib << 11) for mib in [8, 3]]


def test_a_revert_brings_back_a_detached_nic(virsh, dom):
    ports = show("vm", "guest")["status"]["ports"]
    virsh("snapshot-create-as guest both")
    virsh(f"detach-interface guest network --mac {ports[1]['mac']} --persistent")
    eventually(lambda: len(show("vm", "guest")["status"]["ports"]) == 1)
    virsh("snapshot-revert guest both")
    assert show("vm", "guest")["status"]["ports"] == ports
    eventually(lambda: attempt("dunlin vm guest ping guest").returncode == 0)


def test_only_live_changes_end_with_the_process(virsh, dom):
    for volume in ["lasting", "brief"]:
        virsh(f"vol-create-as default {volume} 1M --format qcow2")
    virsh("blkdeviotune guest vdc --total-iops-sec 60 --live")
    run("dunlin volume attach lasting --vm guest --wait")
    virsh("attach-disk guest /dunlin/local/brief vdz --live")
    run("dunlin volume detach third --vm guest --wait")
    assert re.findall("/local/(.*)", virsh("domblklist guest --inactive")) == ["data", "lasting"]


def with_role(role):
    run(f"dunlin user create {role}", stdin=f"password of {role}\n")
    run(f"dunlin binding create guest-{role} --role {role} --user {role} --project default")
    token = run(f"dunlin api-token create {role} --user {role}")
    return Virsh(run("dunlin libvirt uri", DUNLIN_API_TOKEN=token))


def test_each_call_needs_its_right(dom):
    def peek(virsh):
        return libvirt.open(virsh.uri).lookupByName("guest").memoryPeek(0, 4, libvirt.VIR_MEMORY_PHYSICAL)

    viewer = with_role("viewer")
    assert "ticker" in viewer("guestinfo guest --hostname")
    for line in ["send-key guest KEY_A", "domtime guest --now", "domrename guest mine", "nodememstats"]:
        assert "access denied" in viewer.refusal(line)
    with pytest.raises(libvirt.libvirtError, match=r"access denied.*console"):
        peek(viewer)
    operator = with_role("operator")
    assert len(peek(operator)) == 4
    for line in ["set-user-password guest root x", """qemu-agent-command guest '{"execute":"guest-file-open"}'"""]:
        assert re.search("access denied.*exec", operator.refusal(line))
