"""Every way to connect and to log in."""

import os
import re
import socket
from pathlib import Path

import pytest
from harness import ROOT, Virsh, background, domain, eventually, member, run


@pytest.fixture(scope="module")
def token(virsh):
    token = member("lab")
    virsh(f"define {domain('outside')}")
    Virsh(run("dunlin libvirt uri --project lab"))(f"define {domain('inside')}")
    return token


@pytest.mark.parametrize("transport", ["tls", "ext", "unix"])
def test_an_admin_sees_every_project(token, transport):
    virsh = Virsh(run(f"dunlin libvirt uri --transport {transport}"))
    assert {"inside", "outside"} <= set(virsh("list --all --name").split())
    assert Virsh(f"{virsh.uri}&project=lab")("list --all --name") == "inside"
    assert "?projekt" in Virsh(f"{virsh.uri}&projekt=lab").refusal("list")


@pytest.mark.parametrize("transport", ["tls", "ext"])
def test_a_token_has_the_rights_of_its_user(token, transport):
    virsh = Virsh(run(f"dunlin libvirt uri --transport {transport}", DUNLIN_API_TOKEN=token))
    assert virsh("list --all --name") == "inside"


def test_a_password_has_the_quota_and_the_audit_lines_of_its_user(token):
    uri = run("dunlin libvirt uri --transport tls", DUNLIN_API_TOKEN=token)
    virsh = Virsh(re.sub(r"authfile=.*", f"authfile={Path.cwd()}/auth.conf", uri))
    login = "[credentials-mine]\nauthname=lab\npassword={}\n[auth-libvirt-default]\ncredentials=mine\n"
    Path("auth.conf").write_text(login.format("a guess"))
    assert "authentication failed" in virsh.refusal("list")
    Path("auth.conf").write_text(login.format("password of lab"))
    virsh("desc inside --title Mine")
    assert "inside" in run("dunlin audit list --user lab")
    run("dunlin project set lab --vms 1")
    assert "may have 1 vms" in virsh.refusal(f"define {domain('second')}")


def test_ssh(token):
    for key in ["host-key", "user-key"]:
        run(f"ssh-keygen -q -t ed25519 -N '' -f {key}")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    os.makedirs("/run/sshd", exist_ok=True)
    here = Path.cwd()
    # sshd needs a user of its own, which only the installed package makes. These tests have their own mounts.
    Path("passwd").write_text(f"root:*:0:0::{here}:/bin/sh\nsshd:*:65534:65534::/run/sshd:/bin/false\n")
    Path("shadow").write_text("root:*:::::::\n")
    for file in ["passwd", "shadow"]:
        run(f"mount --bind {file} /etc/{file}")
    options = f"-oListenAddress=127.0.0.1:{port} -oAuthorizedKeysFile={here}/user-key.pub -oStrictModes=no"
    Path("ssh").write_text('#!/bin/sh\nexec ssh -F none -oUserKnownHostsFile=/dev/null "$@"\n')
    Path("ssh").chmod(0o700)
    with background(
        f"{ROOT}/target/tools/sshd -De -f /dev/null -h {here}/host-key -oPidFile={here}/sshd.pid {options}"
    ):
        eventually(Path("sshd.pid").exists)
        uri = re.sub(r"@[^/]*", f"@127.0.0.1:{port}", run("dunlin libvirt uri --transport ssh --project lab"), count=1)
        assert Virsh(f"{uri}&command={here}/ssh&keyfile={here}/user-key&no_verify=1")("list --all --name") == "inside"
