"""virt-install and virt-clone, run by a member of a project."""

import gzip
import shutil
from pathlib import Path

import pytest
from harness import CMDLINE, GUEST, LIMIT_S, Virsh, await_output, background, member, run, show, type_line

MOUNT = "for m in cdrom isofs sr_mod; do insmod /modules.d/$m.ko; done; until mount -r /dev/sr0 /tmp; do sleep 1; done"


@pytest.fixture(scope="module")
def token():
    return member("shop")


@pytest.fixture(scope="module")
def shop(token):
    return Virsh(run("dunlin libvirt uri", DUNLIN_API_TOKEN=token))


def virt_install(shop, name):
    # The test guest has a driver for IDE, and none for SATA.
    hardware = "--memory 192 --vcpus 1 --osinfo debian11 --machine pc --network network=default"
    return f"virt-install --connect {shop.uri} --name {name} {hardware} --noautoconsole"


def test_from_an_image_with_cloud_init_and_then_a_clone(shop, token):
    run(f"dunlin image import cloud {GUEST}/boot.qcow2 --project shop", DUNLIN_API_TOKEN=token)
    Path("user-data").write_text("#cloud-config\nhostname: from-the-seed\n")
    disk = "--disk size=0.125,backing_store=/dunlin/image/cloud"
    run(f"{virt_install(shop, 'cloudy')} --import {disk} --cloud-init user-data=user-data")
    assert show("vm", "cloudy")["spec"]["project"] == "shop"
    await_output("cloudy", "boot 1 ", "tick")
    type_line("cloudy", f"sh {MOUNT}; cat /tmp/user-data", "hostname: from-the-seed")
    assert run("dunlin vm ip -4 cloudy") in shop("domifaddr cloudy")
    shop("destroy cloudy")
    assert "cloudinit" not in shop("dumpxml cloudy") + shop("vol-list default")

    run(f"virt-clone --connect {shop.uri} --original cloudy --name twin --auto-clone")
    shop("undefine cloudy --remove-all-storage")
    shop("start twin")
    await_output("twin", "boot 2 ")
    shop("destroy twin")


def make_iso():
    """An ISO that boots the test guest, and has a disk that does too."""
    Path("iso").mkdir()
    for file in ["/usr/lib/ISOLINUX/isolinux.bin", "/usr/lib/syslinux/modules/bios/ldlinux.c32"]:
        shutil.copy(file, "iso")
    shutil.copy(GUEST / "vmlinuz", "iso")
    Path("iso/initrd").write_bytes(gzip.compress((GUEST / "initrd.img").read_bytes(), 1))
    Path("iso/isolinux.cfg").write_text(f"DEFAULT vmlinuz initrd=initrd {CMDLINE}\n")
    # The boot sector and the partition: see tests/guest/boot-disk.
    disk = (GUEST / "boot.raw").read_bytes()
    Path("iso/sector").write_bytes(disk[:512])
    Path("iso/system").write_bytes(disk[34 << 20 :].rstrip(b"\0"))
    run("xorrisofs -quiet -R -o setup.iso -b isolinux.bin -no-emul-boot -boot-load-size 4 -boot-info-table iso")
    return Path("setup.iso")


def test_from_an_iso_through_its_reboot(shop):
    shop(f"vol-create-as default setup.iso {make_iso().stat().st_size}")
    shop("vol-upload setup.iso setup.iso --pool default")
    path = shop("vol-path setup.iso --pool default")
    with background(f"{virt_install(shop, 'fresh')} --cdrom {path} --disk size=0.0625 --wait") as installer:
        await_output("fresh", "boot 1 ", "tick")
        assert "setup.iso" in shop("domblklist fresh") and "setup.iso" not in shop("domblklist fresh --inactive")
        copy = "dd if=/tmp/sector of=/dev/vda && dd if=/tmp/system of=/dev/vda bs=1M seek=34 && sync"
        type_line("fresh", f"sh {MOUNT}; {copy}", "sh-exit 0")
        type_line("fresh", "reboot", "boot 2 ")
        assert installer.wait(LIMIT_S) == 0
    assert "setup.iso" not in shop("domblklist fresh")
    shop("destroy fresh")


def test_a_member_cannot_name_a_file_of_a_host(shop):
    assert "access denied" in shop.refusal(f"attach-disk fresh {Path.cwd()}/setup.iso vdb --config")
