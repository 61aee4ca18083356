"""What people write first with the SDK works, or fails with its cause."""

from pathlib import Path

import pytest
from command_line import dunlin
from dunlin import ApiError, Cluster, ok
from dunlin.description import spec_schema
from dunlin.generated import models as m
from dunlin.generated.api.vms import create_vm, patch_vm
from dunlin.merge import overlay


def check_requests(cluster):
    Path("blank").write_bytes(bytes(512))
    assert cluster.import_image("blank", "blank", "raw").spec.source == "blank"
    dunlin("vm create gold --driver test --mem-mib 96")
    dunlin("template create gold --vm gold")
    vm = cluster.create_from_template("copy", "gold:1", power="running", cpus=2)
    spec = cluster.wait_phase(vm, "running").spec
    assert (spec.mem_mib, spec.cpus) == (96, 2)
    with pytest.raises(ValueError, match="Running"):
        cluster.wait_phase(vm, "up")
    assert ok(patch_vm.sync("copy", client=cluster.client, body={"spec": {"title": "shop"}})).spec.title == "shop"
    misspelt = m.VmRequest(m.RequestMetadata(name="typo"), m.VmSpec.from_dict({"mem_mib": 64, "cpu": 4}))
    with pytest.raises(ApiError, match=r"spec\.cpu\b"):
        ok(create_vm.sync(client=cluster.client, body=misspelt))
    assert "Cluster" not in m.__all__ and m.Cluster is not Cluster


def check_merges():
    restored = {"name": "vda-0123abcd", "source": {"backup": {"name": "night", "disk": "vda"}}}
    data = {"name": "data", "source": {"empty_mib": 8}, "pool": "nas"}
    front, back = ({"mac": name, "network": {"network": name}, "groups": [name]} for name in ("front", "back"))
    stored = {"disks": [restored, data], "nics": [front, back], "vnc": {"port": {"fixed": 5901}}}
    for wanted, changed in [
        ({"disks": [{"name": "vda", "source": {"image": "debian"}}]}, {}),
        ({"disks": [{"name": "data", "state": "absent"}]}, {"disks": [restored]}),
        (
            {"disks": [{"name": "data", "source": {"volume": "v"}}]},
            {"disks": [restored, data | {"source": {"volume": "v"}}]},
        ),
        ({"nics": [{"network": {"network": "back"}}]}, {"nics": [back]}),
        ({"nics": [{}, {"mac": "FRONT"}]}, {"nics": [back, front | {"mac": "FRONT"}]}),
        ({"vnc": {"port": None}}, {"vnc": {}}),
    ]:
        assert overlay(spec_schema("Vm"), stored, wanted) == stored | changed, wanted


check_merges()
with Cluster() as cluster:
    check_requests(cluster)
