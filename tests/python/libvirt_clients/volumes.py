"""Names, uploads and wipes of volumes."""

from pathlib import Path

import libvirt
import pytest
from harness import Virsh, domain, eventually, run

BOX = "debian-VAGRANTSLASH-bookworm64_vagrant_box_image_12.20240905.1_box.img"
DATA = bytes(range(256)) * 4096
CHUNK_BYTES = 1 << 17


@pytest.fixture
def pool(virsh):
    return libvirt.open(virsh.uri).storagePoolLookupByName("default")


def create(pool, name, more=""):
    return pool.createXML(f"<volume><name>{name}</name><capacity>{len(DATA)}</capacity>{more}</volume>")


def send(pool, volume, data):
    """Announces all of DATA, and leaves the stream open."""
    stream = pool.connect().newStream()
    volume.upload(stream, 0, len(DATA))
    for at in range(0, len(data), CHUNK_BYTES):
        stream.send(data[at : at + CHUNK_BYTES])
    return stream


def content(virsh, volume):
    virsh(f"vol-download '{volume.path()}' downloaded")
    return Path("downloaded").read_bytes()


def test_an_unfinished_upload_of_the_announced_length_is_there_for_the_next_call(virsh, pool):
    box = create(pool, BOX)
    _stream = send(pool, box, DATA)
    copy = create(pool, "my café.img", f"<backingStore><path>{box.path()}</path></backingStore>")
    assert content(virsh, copy) == DATA
    assert {BOX, "my café.img"} <= set(pool.listVolumes())
    assert virsh(f"vol-pool {box.path()}") == "default"
    virsh("define " + domain("cafe", f"<disk type='file'><source file='{copy.path()}'/><target dev='vda'/></disk>"))
    assert "/dunlin/local/my café.img" in virsh("domblklist cafe")
    assert "cafe" in virsh.refusal(f"vol-wipe '{copy.path()}'")
    box.wipe()
    assert content(virsh, box) == bytes(len(DATA))


@pytest.mark.parametrize("sent_bytes", [0, 3 * CHUNK_BYTES])
def test_a_short_upload_leaves_no_empty_volume(pool, sent_bytes):
    with pytest.raises(libvirt.libvirtError, match=f"ended after {sent_bytes} of"):
        send(pool, create(pool, "short"), DATA[:sent_bytes]).finish()
    assert "short" not in pool.listVolumes()


def test_a_short_upload_keeps_the_old_data(virsh, pool):
    volume = create(pool, "kept")
    send(pool, volume, DATA).finish()
    with pytest.raises(libvirt.libvirtError, match="ended after"):
        send(pool, volume, bytes(CHUNK_BYTES)).finish()
    assert content(virsh, volume) == DATA


def test_an_upload_that_never_ends_is_hidden_and_gives_way(virsh, pool):
    def stall(volume):
        own = libvirt.open(virsh.uri).storagePoolLookupByName("default")
        stream = send(own, own.storageVolLookupByName(volume.name()), DATA[:-CHUNK_BYTES])
        eventually(lambda: "uploading" in run("dunlin volume list"))
        return stream

    _first = stall(create(pool, "stalled"))
    assert "stalled" not in pool.listVolumes() and "not found" in virsh.refusal("vol-info stalled default")
    volume = create(pool, "stalled")
    send(pool, volume, bytes(len(DATA))).finish()
    _second = stall(volume)
    send(pool, volume, DATA).finish()
    assert content(virsh, volume) == DATA and "uploading" not in run("dunlin volume list")


def test_a_wipe_that_the_quota_refuses_leaves_the_volume():
    run("dunlin project create tight")
    tight = Virsh(run("dunlin libvirt uri --project tight"))
    tight("vol-create-as default large 9M")
    run("dunlin project set tight --storage 5M")
    assert "may have 5 MiB" in tight.refusal("vol-wipe large default")
    assert "large" in tight("vol-list default")


def test_default_keeps_its_volumes_when_shared_storage_arrives(pool):
    create(pool, "early")
    Path("nas").mkdir()
    run(f"dunlin pool create nas --path {Path.cwd()}/nas")
    eventually(lambda: "/dunlin/nas" in pool.XMLDesc())
    assert "early" in pool.listVolumes()
    assert pool.storageVolLookupByName("early").path() == "/dunlin/local/early"
