import pytest
from harness import Virsh, run


@pytest.fixture(scope="session")
def virsh():
    """virsh as the admin of the cluster, with a certificate."""
    uri = run("dunlin libvirt uri")
    assert uri.startswith("qemu+tls://")
    return Virsh(uri)
