"""The life cycle of pools, and their folders."""

from pathlib import Path

from harness import Virsh, background, domain, eventually, member, run, show

UUID = "11111111-1111-1111-1111-111111111111"


def document(name, uuid="", folder=None):
    target = f"<target><path>{Path.cwd()}/{folder or name}</path></target>"
    Path("pool.xml").write_text(f"<pool type='dir'><name>{name}</name><uuid>{uuid}</uuid>{target}</pool>")
    return "pool.xml"


def listed(virsh, flags):
    return virsh(f"pool-list --name {flags}").split()


def test_a_pool_starts_at_its_first_use_and_not_after_a_stop(virsh):
    virsh(f"pool-define {document('lazy')}")
    assert "lazy" in listed(virsh, "--inactive --no-autostart")
    assert "not active" in virsh.refusal("pool-destroy lazy")
    virsh("vol-create-as lazy one 1M")
    virsh("pool-autostart lazy")
    assert "lazy" in listed(virsh, "--autostart")
    virsh("pool-destroy lazy")
    assert "dunlin.dev/libvirt-state" in run("dunlin pool show lazy")
    for line in ["vol-create-as lazy two 1M", "vol-list lazy", "pool-refresh lazy"]:
        assert "not active" in virsh.refusal(line)
    for line in ["pool-delete lazy", "pool-undefine lazy", f"pool-define {document('lazy', folder='away')}"]:
        assert "volume one" in virsh.refusal(line)


def test_name_and_uuid_identify_a_pool(virsh):
    virsh(f"pool-create --build {document('brief', UUID)}")
    assert listed(virsh, "--transient") == [virsh(f"pool-name {UUID}")] == ["brief"]
    assert "belongs to pool" in virsh.refusal(f"pool-define-as brief2 dir --target {Path.cwd()}/brief")
    assert "already active" in virsh.refusal("pool-create pool.xml")
    virsh("pool-destroy brief")
    assert "brief" not in listed(virsh, "--all")
    virsh("pool-create pool.xml")
    virsh("pool-define pool.xml")
    for other in [("other", UUID), ("brief", UUID.replace("1", "2")), ("brief", UUID, "moved")]:
        assert UUID in virsh.refusal(f"pool-define {document(*other)}")
    virsh("pool-destroy brief")
    virsh(f"pool-define {document('brief', folder='moved')}")
    assert f"<path>{Path.cwd()}/moved</path>" in virsh(f"pool-dumpxml {UUID}")


def test_only_an_empty_folder_is_deleted(virsh):
    virsh(f"pool-define {document('spent')}")
    virsh("pool-start --build spent")
    assert "still active" in virsh.refusal("pool-delete spent")
    virsh("pool-destroy spent")
    Path("spent/notes").write_text("mine")
    assert "notes is still there" in virsh.refusal("pool-delete spent")
    virsh("pool-start spent")
    virsh("vol-delete notes --pool spent")
    virsh("pool-destroy spent")
    virsh("pool-delete spent")
    assert not Path("spent").exists()
    virsh("pool-start --build spent")
    assert Path("spent/.dunlin-pool").exists()


def test_a_path_in_the_folder_names_a_volume(virsh):
    virsh(f"pool-create --build {document('real')}")
    virsh("vol-create-as real web.img 1M")
    virsh("vol-upload web.img pool.xml --pool real")
    path = Path("real/web.img").absolute()
    assert virsh(f"vol-key {path}") == "/dunlin/real/web.img"
    virsh("define " + domain("web", f"<disk type='file'><source file='{path}'/><target dev='vda'/></disk>"))
    run(f"virt-clone --connect {virsh.uri} --original web --name twin --auto-clone")
    assert [show("volume", f"{vm}.img")["status"]["vms"] for vm in ["web", "twin"]] == [["web"], ["twin"]]
    run("qemu-img create -f qcow2 real/file.img 5M")
    file = virsh("vol-path file.img --pool real")
    assert "qcow2" in virsh(f"vol-dumpxml {file}") and "5.00 MiB" in virsh("vol-list --details real")
    virsh("define " + domain("old", f"<disk type='file'><source file='{file}'/><target dev='vda'/></disk>"))
    assert "VM old" in virsh.refusal(f"vol-delete {file}")
    assert "exists already" in virsh.refusal("vol-create-as real file.img 1M")
    shop = Virsh(run("dunlin libvirt uri", DUNLIN_API_TOKEN=member("shop")))
    assert "<path>/dunlin/real</path>" in shop("pool-dumpxml real")
    assert "file.img" not in shop("vol-list real")
    assert "access denied" in shop.refusal("pool-destroy real")


def test_files_that_disks_depend_on_are_not_deleted(virsh):
    for name, folder in [("outer", "outer"), ("inner", "outer/volumes/inner")]:
        virsh(f"pool-create --build {document(name, folder=folder)}")
        run(f"qemu-img create {folder}/base 1M")
    assert "inside another pool" in virsh.refusal("vol-delete base inner")
    assert eventually(lambda: run("dunlin audit list").count("inner/base")) == 1
    run("qemu-img create -f qcow2 -b base -F raw outer/top")
    assert "backing file of top" in virsh.refusal("vol-delete base outer")
    Path("link").symlink_to("outer")
    run("qemu-img create -f qcow2 -b link/top -F qcow2 elsewhere")
    for path in ["link/top", "elsewhere"]:
        disk = f"<disk type='file'><source file='{Path.cwd()}/{path}'/><target dev='vda'/></disk>"
        virsh(f"define {domain('linked', disk)}")
        assert f"VM linked has {Path.cwd()}/{path}" in virsh.refusal("vol-delete top outer")
        virsh("undefine linked")
    with background(f"qemu-nbd --socket {Path.cwd()}/nbd --pid-file nbd.pid --persistent outer/top"):
        eventually(Path("nbd.pid").exists)
        assert "is in use" in virsh.refusal("vol-delete top outer")
    virsh("vol-delete top outer")
