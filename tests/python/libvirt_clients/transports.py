"""Every way to connect and to log in."""

import base64
import hmac
import os
import re
import socket
import subprocess
import time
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


def with_password(uri, user, password):
    login = f"[credentials-mine]\nauthname={user}\npassword={password}\n[auth-libvirt-default]\ncredentials=mine\n"
    Path("auth.conf").write_text(login)
    return Virsh(re.sub(r"authfile=.*", f"authfile={Path.cwd()}/auth.conf", uri))


def test_a_password_has_the_quota_and_the_audit_lines_of_its_user(token):
    uri = run("dunlin libvirt uri --transport tls", DUNLIN_API_TOKEN=token)
    assert "authentication failed" in with_password(uri, "lab", "a guess").refusal("list")
    virsh = with_password(uri, "lab", "password of lab")
    virsh("desc inside --title Mine")
    assert "inside" in run("dunlin audit list --user lab")
    run("dunlin project set lab --vms 1")
    assert "may have 1 vms" in virsh.refusal(f"define {domain('second')}")


def totp(key):
    mac = hmac.digest(base64.b32decode(key), int(time.time() // 30).to_bytes(8), "sha1")
    return f"{int.from_bytes(mac[mac[-1] % 16 :][:4]) % 2**31 % 10**6:06}"


def test_a_password_does_not_get_past_a_second_factor():
    token, password = member("vault"), "password of vault"
    own = {"DUNLIN_CONFIG": f"{Path.cwd()}/vault/contexts.yaml"}
    run(f"dunlin login --link {run('dunlin user link vault')}", stdin=password, **own)
    pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(["dunlin", "user", "two-factor", "enable"], env={**os.environ, **own}, **pipes) as enable:
        key = next(line.split()[1] for line in enable.stderr if line.startswith("key: "))
        enable.communicate(f"{password}\n{totp(key)}\n")
    uri = run("dunlin libvirt uri --transport tls", DUNLIN_API_TOKEN=token)
    Virsh(uri)("list")
    assert "use an API token" in with_password(uri, "vault", password).refusal("list")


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
