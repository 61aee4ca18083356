"""Uses a real VM as a user of the SDK would, and looks at it with Ansible, a VNC client and a websocket."""

import json
import os
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import pytest
from dunlin import ApiError, Cluster, Context, ok
from dunlin.generated import models as m
from dunlin.generated.api.backups import create_backup
from dunlin.generated.api.bindings import delete_binding
from dunlin.generated.api.migrations import create_migration
from dunlin.generated.api.tasks import start_task
from dunlin.generated.api.vms import create_vm, delete_vm, get_vm, get_vm_load_history, list_vm_load, read_serial_log
from PIL import Image
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import connect

GUEST, FOLLOWER, TOOLS = Path(os.environ["GUEST"]), os.environ["FOLLOWER"], Path(sys.executable).parent
# An emulated boot on a busy machine, and the first whole minute of history.
LIMIT_S = 180


def eventually(probe):
    deadline = time.monotonic() + LIMIT_S
    while not (found := probe()):
        assert time.monotonic() < deadline, "not in time"
        time.sleep(0.3)
    return found


def log_of(cluster, name):
    return read_serial_log.sync_detailed(name, client=cluster.client).content.decode(errors="replace")


def create(cluster):
    for name, file, kind in [
        ("kernel", "vmlinux", "raw"),
        ("initrd", "initrd.img", "raw"),
        ("disk", "disk.qcow2", "qcow2"),
    ]:
        cluster.import_image(name, GUEST / file, kind)
    cmdline = (GUEST / "cmdline").read_text().strip()
    spec = {
        "mem_mib": 128,
        "power": "running",
        "boot": {"kernel": {"kernel": {"image": "kernel"}, "initrd": {"image": "initrd"}, "cmdline": cmdline}},
        "disks": [{"name": "vda", "source": {"image": "disk"}, "pool": "nas"}],
        "vnc": {},
    }
    request = m.VmRequest.from_dict({"metadata": {"name": "web", "labels": {"tier": "front"}}, "spec": spec})
    vm = cluster.wait_phase(ok(create_vm.sync(client=cluster.client, body=request)), "Running")
    eventually(lambda: "tick" in log_of(cluster, "web"))
    return vm


def clone(cluster):
    act = {"clone": {"vm": {"name": "web-2", "power": "running"}}}
    body = m.TaskBody.from_dict({"spec": {"kind": "Vm", "name": "web", "act": act}})
    cluster.finish(ok(start_task.sync(client=cluster.client, body=body)))
    copy = cluster.wait_phase(ok(get_vm.sync("web-2", client=cluster.client)), "Running")
    # The guest counts its boots on its disk.
    eventually(lambda: "boot 2 " in log_of(cluster, "web-2"))
    return copy


def check_inventory():
    Path("dunlin.yml").write_text("plugin: dunlin.cluster.vms\n")
    command = [TOOLS / "ansible-inventory", "--inventory", "dunlin.yml", "--list"]
    env = {**os.environ, "ANSIBLE_INVENTORY_UNPARSED_FAILED": "1"}
    done = subprocess.run(command, env=env, stdin=subprocess.DEVNULL, capture_output=True)
    assert done.returncode == 0, done.stderr
    groups = json.loads(done.stdout)
    assert groups["label_tier_front"]["hosts"] == groups["project_default"]["hosts"] == ["web", "web-2"], groups


def check_display():
    command = [os.environ["DUNLIN"], "--endpoint", FOLLOWER, "vm", "display", "web", "--no-viewer"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as display:
        try:
            server = display.stdout.readline().strip().removeprefix("vnc://").replace(":", "::")
            subprocess.run([TOOLS / "vncdo", "--server", server, "capture", "screen.png"], check=True, timeout=LIMIT_S)
        finally:
            display.terminate()
    screen = Image.open("screen.png")
    assert screen.width >= 640 and len(screen.getcolors()) > 1, "the picture is empty"


def websocket(cluster, path, origin=None):
    url, cookie = FOLLOWER.replace("https", "wss") + path, {"Cookie": f"__Host-dunlin-session={cluster.context.token}"}
    return connect(url, ssl=cluster.context.tls(), additional_headers=cookie, origin=origin or FOLLOWER, proxy=None)


def check_websockets(cluster):
    with websocket(cluster, "/v1/vms/web/display") as display:
        assert display.recv(LIMIT_S).startswith(b"RFB 003.")
    with pytest.raises(InvalidStatus, match="403"):
        websocket(cluster, "/v1/vms/web/console", origin="https://other.example")
    with websocket(cluster, "/v1/vms/web/console") as console:
        console.send(b"sh echo $((6 * 7))x\n")
        output = b""
        while b"42x" not in output:
            output += console.recv(LIMIT_S)


def check_lost_right(cluster):
    with websocket(cluster, "/v1/vms/web/console") as console, pytest.raises(ConnectionClosed) as closed:
        ok(delete_binding.sync("ada", client=cluster.client))
        deadline = time.monotonic() + LIMIT_S
        while True:
            console.recv(deadline - time.monotonic())
    assert closed.value.rcvd.code == 4403, closed.value


def main():
    context = replace(Context.load(), endpoints=(FOLLOWER,))
    with pytest.raises(ApiError, match="unauthenticated"):
        Cluster.login(context, "ada", "a wrong password")
    with Cluster.login(context, "ada", os.environ["PASSWORD"]) as cluster:
        client, vm = cluster.client, create(cluster)
        copy = clone(cluster)
        check_inventory()
        ok(delete_vm.sync("web-2", client=client))
        cluster.wait_deleted(copy)

        migration = m.MigrationRequest(spec=m.NewMigration(vm_name="web"))
        cluster.finish(ok(create_migration.sync(client=client, body=migration)))
        assert ok(get_vm.sync("web", client=client)).status.host_name != vm.status.host_name
        check_display()
        check_websockets(cluster)

        eventually(lambda: [one for one in ok(list_vm_load.sync(client=client)).items if one.load.disk_write_bytes_s])
        eventually(lambda: ok(get_vm_load_history.sync("web", client=client)).points)
        backup = m.BackupRequest(m.RequestMetadata(name="web-1"), m.BackupSpec(vm_name="web", pool="nas"))
        cluster.finish(ok(create_backup.sync(client=client, body=backup)))
        check_lost_right(cluster)
    with Cluster() as admin:
        ok(delete_vm.sync("web", client=admin.client))
        admin.wait_deleted(vm)
        assert not list(admin.list(m.Vm))


main()
