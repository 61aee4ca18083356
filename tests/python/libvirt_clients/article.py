"""The article's listings, from end to end, at qemu:///system. The test guest stands in for ReactOS."""

import os
import re
import select
import shlex
import shutil
import signal
import sys
from pathlib import Path

import pytest
from harness import (
    GUEST,
    HERE,
    ROOT,
    Virsh,
    attempt,
    await_output,
    background,
    controller_pid,
    eventually,
    leader,
    run,
    type_line,
)
from PIL import Image

NAME = "ReactOS-on-QEMU"


@pytest.fixture
def system():
    """Restarts a follower with --libvirt-system. This process has a /run/libvirt of its own."""
    pid = controller_pid(leader() % 3 + 1)
    words, process = Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1], os.pidfd_open(pid)
    os.kill(pid, signal.SIGTERM)
    eventually(lambda: select.select([process], [], [], 0)[0])
    with background(shlex.join([*words, "--libvirt-system"])):
        eventually(lambda: attempt("virsh --connect qemu:///system list").returncode == 0)
        yield Virsh("qemu:///system")


def create(system, xml):
    Path("react-qemu.xml").write_text(xml)
    assert system("create react-qemu.xml") == f"Domain '{NAME}' created from react-qemu.xml"
    return re.search(rf"(\d+) +{NAME} +running$", system("list"))[1]


def test_the_listings(system):
    disk = shutil.copy(GUEST / "boot.vmdk", Path.cwd() / "ReactOS.vmdk")
    listing = (ROOT / "proto/domain-xml/src/listing1.xml").read_text()
    listing = listing.replace("/home/mtj/libvtest/ReactOS.vmdk", str(disk))
    # QEMU cannot save a guest that has a vmdk, whoever manages it. And the kernel of the test guest needs 64 bits.
    assert "vmdk format" in system.refusal(f"save {create(system, listing)} react.save")
    system(f"destroy {NAME}")
    disk = shutil.copy(GUEST / "boot.qcow2", disk.with_suffix(".qcow2"))
    number = create(system, listing.replace("i686", "x86_64").replace(".vmdk", ".qcow2"))
    await_output(NAME, "boot 1 ", "tick")

    display = system(f"vncdisplay {number}")
    run(f"{ROOT}/target/tools/venv/bin/vncdo --server {display} capture screen.png")
    system(f"screenshot {NAME} shot.png")
    for picture in map(Image.open, ["screen.png", "shot.png"]):
        assert picture.width >= 640 and len(picture.getcolors()) > 1

    assert system(f"suspend {number}") == f"Domain '{number}' suspended"
    assert system("list").endswith("paused")
    assert system(f"resume {number}") == f"Domain '{number}' resumed"

    type_line(NAME, "sh echo in-memory >/tmp/mark", "sh-exit 0")
    system(f"save {NAME} react.save")
    assert NAME not in system("list --all")
    system("restore react.save")
    type_line(NAME, "sh tr a-z A-Z </tmp/mark", "IN-MEMORY")

    system(f"reboot {NAME}")
    await_output(NAME, "boot 2 ")
    xml = system(f"dumpxml {NAME}")
    assert xml == system(f"dumpxml {NAME}") and str(disk) in xml
    Path("dumped.xml").write_text(xml)
    run("virt-xml-validate dumped.xml domain")

    assert run(f"{sys.executable} {HERE}/listing6.py").splitlines() == [
        f"Dom {NAME}  State 1",
        f"Dom {NAME}  State 3 (after suspend)",
        f"Dom {NAME}  State 1 (after resume)",
    ]
    assert NAME not in system("list --all") and disk.exists()
