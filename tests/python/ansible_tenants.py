"""One playbook sets up two tenants with equal names and real guests. Then they are changed, and one is taken down."""

import time
from pathlib import Path

from command_line import dunlin, show
from playbook import TENANT_TASKS, play, task, tenant

# An emulated boot on a busy machine.
LIMIT_S = 180
BOTH = [tenant("shop", "qemu"), tenant("bank", "qemu")]


def in_bank(module, expect=None, **options):
    return task(module, expect, project="bank", **options)


def wait_boot(vm):
    deadline = time.monotonic() + LIMIT_S
    while "\ntick " not in dunlin(f"vm logs {vm}"):
        assert time.monotonic() < deadline, "not in time"
        time.sleep(0.5)


def set_up():
    assert play(BOTH[0], check=True) == TENANT_TASKS
    assert len(show("project list")["items"]) == 1
    assert play(*BOTH) == 2 * TENANT_TASKS
    for vm in ("shop/web", "bank/web"):
        wait_boot(vm)
        dunlin(f"vm migrate {vm} --wait")
    assert play(*BOTH) == 0


def change():
    larger = in_bank("vm", name="web", disks=[{"name": "vda", "size_mib": 1024}], labels={"tier": None})
    assert play(larger, in_bank("vm", name="web", state="absent"), check=True) == 2
    assert '+                "size_mib": 1024' in Path("play.log").read_text()
    assert show("vm show bank/web")["status"]["phase"] == "Running"
    secret = in_bank("vm", name="web", state="stopped", cloud_init={"user_data": "#cloud-config\n# {{ password }}\n"})
    again = in_bank("vm", name="web", cloud_init={"user_data": "#cloud-config\n## {{ password }}\n"})
    assert play(larger, larger, secret, secret, {**again, "check_mode": True}, again) == 4
    assert [disk.get("size_mib") for disk in show("vm show bank/web")["spec"]["disks"]] == [1024, 8]


def refuse():
    changed = play(
        in_bank("object", "'the whole cluster' in it.msg", kind="Binding", name="ada", state="absent"),
        in_bank("object", "'is selected' in it.msg", kind="Vm", name="web", spec={"project": "shop"}),
        in_bank("image", "'has other data' in it.msg", name="bank", source=__file__),
        task("vm", "it.code == 'invalid_argument'", name="shop/web", state="restarted", cpus=0),
        task("vm", "'is empty' in it.msg", name="web", state="absent", project=""),
        task("backup", "'is not of' in it.msg", vm="bank/web", name="shop-first", state="absent"),
    )
    assert changed == 0


def take_down():
    copy = in_bank("backup", vm="web", name="latest", state="restored", restore_as="copy")
    assert play(in_bank("snapshot", vm="web", name="first", state="reverted"), copy, copy) == 2
    gone = [
        in_bank("snapshot", vm="web", name="first", state="absent"),
        in_bank("vm", name="web", state="absent", force=True),
        in_bank("object", kind="Vm", name="copy", state="absent"),
        in_bank("backup", vm="web", name="bank-first", state="absent"),
        in_bank("image", name="bank", state="absent"),
    ]
    assert play(*gone, *gone) == len(gone)


set_up()
others = show("vm show shop/web")
change()
refuse()
take_down()
[left] = show("vm list")["items"]
assert (left["spec"], left["status"]["incarnation"]) == (others["spec"], others["status"]["incarnation"])
