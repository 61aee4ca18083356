"""virt-manager and virt-viewer under Xvfb, and a client in Go. The pictures are left in target/desktop."""

import subprocess

import pytest
from harness import HERE, ROOT, background, domain, eventually, run
from PIL import ImageGrab

# A boot sector that fills the screen with white on blue "D", by the video service of the BIOS, and halts.
BLUE_SCREEN = bytes.fromhex("b80300 cd10 b84409 bb1f00 b9d007 cd10 f4 ebfd").ljust(510, b"\0") + b"\x55\xaa"
PROGRAMS = {"virt-viewer": "virt-viewer", "virt-manager": "virt-manager --no-fork --show-domain-console"}


@pytest.fixture(scope="module", autouse=True)
def guest(virsh):
    with open("blue.raw", "wb") as disk:
        disk.write(BLUE_SCREEN)
    virsh("vol-create-as default blue.raw 1M")
    virsh("vol-upload blue.raw blue.raw --pool default")
    disk = "<disk type='volume'><source pool='default' volume='blue.raw'/><target dev='hda'/></disk>"
    virsh("create " + domain("blue", f"{disk}<graphics type='vnc'/>"))
    virsh("migrate --live --p2p blue qemu://any")


@pytest.fixture
def desktop():
    with (
        background("Xvfb -displayfd 1 -nolisten tcp -screen 0 1024x640x24", subprocess.PIPE) as screen,
        background("dbus-daemon --session --print-address", subprocess.PIPE) as bus,
    ):
        number, address = (process.stdout.readline().decode().strip() for process in [screen, bus])
        yield {"DISPLAY": f":{number}", "DBUS_SESSION_BUS_ADDRESS": address, "GSETTINGS_BACKEND": "memory"}


@pytest.mark.parametrize("transport", ["tls", "ext", "unix"])
@pytest.mark.parametrize("program", PROGRAMS)
def test_the_display_is_shown(desktop, program, transport):
    def is_blue():
        picture = ImageGrab.grab(xdisplay=desktop["DISPLAY"])
        picture.save(ROOT / f"target/desktop/{program}-{transport}.png")
        return sum(count for count, (red, _, blue) in picture.getcolors(1 << 24) if red < 9 and blue > 150) > 50_000

    (ROOT / "target/desktop").mkdir(exist_ok=True)
    uri = run(f"dunlin libvirt uri --transport {transport}")
    with background(f"{PROGRAMS[program]} blue --connect {uri}", NO_AT_BRIDGE="1", **desktop):
        eventually(is_blue)


def test_a_client_without_the_c_library():
    go = {"GOPATH": "/usr/share/gocode", "GO111MODULE": "off", "CGO_ENABLED": "0"}
    assert not run(f"gofmt -l {HERE}/client.go") + run(f"go vet {HERE}/client.go", **go)
    lines = run(f"go run {HERE}/client.go f/controller-1/data/libvirt-sock", **go).splitlines()
    assert lines == ["blue state 3 event 3", "blue state 1 event 4"]
