"""Clients that break the protocol, and leaders that change."""

import os
import re
import signal
import socket
import ssl
import struct
from pathlib import Path
from urllib.parse import urlsplit

import libvirt
import pytest
from harness import LIMIT_S, controller_pid, domain, leader, run, subscribe

OPEN, GET_TYPE, GET_CAPABILITIES, LOOKUP_BY_NAME, AUTH_LIST = 1, 3, 7, 23, 66
# Far less than the responses that a client leaves unread here.
GROWTH_KIB_MAX = 16 << 10


def frame(procedure, body=b"", serial=1, kind=0, length=None):
    return struct.pack(">7I", length or 28 + len(body), 0x20008086, 1, procedure, kind, serial, 0) + body


class Client:
    def __init__(self, uri, is_admin):
        context, place = ssl.create_default_context(cafile="local-ca.pem"), urlsplit(uri)
        if is_admin:
            context.load_cert_chain("local.pem")
        plain = socket.create_connection((place.hostname, place.port), LIMIT_S)
        self.socket = context.wrap_socket(plain, server_hostname=place.hostname)
        self.input = self.socket.makefile("rb")
        assert self.input.read(1) == b"\1"
        assert self.call(frame(OPEN, bytes(8))) == (None if is_admin else libvirt.VIR_ERR_AUTH_FAILED)

    def reply(self):
        """The serial number of the next reply, and the code of its error."""
        length, *_, serial, status = struct.unpack(">7I", self.input.read(28))
        body = self.input.read(length - 28)
        return serial, int.from_bytes(body[:4]) if status else None

    def call(self, data):
        self.socket.sendall(data)
        return self.reply()[1]


def resident_kib():
    texts = (Path(f"/proc/{controller_pid(number)}/status").read_text() for number in [1, 2, 3])
    return sum(int(re.search(r"RssAnon:\s*(\d+)", text)[1]) for text in texts)


def test_a_bad_call_gets_an_error_and_the_connection_goes_on(virsh):
    client = Client(virsh.uri, is_admin=True)
    assert client.call(frame(9999)) == libvirt.VIR_ERR_NO_SUPPORT
    for body in [b"", b"\xff\xff\xff\xff", b"\0\0\0\x09abc", bytes(12)]:
        assert client.call(frame(LOOKUP_BY_NAME, body)) == libvirt.VIR_ERR_RPC
    client.socket.sendall(b"".join(frame(GET_TYPE, serial=serial) for serial in range(500)))
    assert [client.reply() for _ in range(500)] == [(serial, None) for serial in range(500)]


def test_before_the_login_only_the_login_is_served(virsh):
    client = Client(virsh.uri, is_admin=False)
    refusals = [libvirt.VIR_ERR_AUTH_FAILED, libvirt.VIR_ERR_NO_SUPPORT]
    served = [number for number in range(500) if client.call(frame(number)) not in refusals]
    close, supports_feature, sasl_init, sasl_start = 2, 60, 67, 68
    assert served == [close, supports_feature, AUTH_LIST, sasl_init, sasl_start]


@pytest.mark.parametrize(("is_admin", "too_long"), [(False, 17 << 10), (True, 3 << 20)])
def test_a_bad_frame_gets_an_error_and_ends_the_connection(virsh, is_admin, too_long):
    for data in [frame(AUTH_LIST, length=too_long), frame(AUTH_LIST, length=5), frame(AUTH_LIST, kind=1)]:
        client = Client(virsh.uri, is_admin)
        assert client.call(data) == libvirt.VIR_ERR_RPC
        assert client.input.read() == b""


@pytest.mark.parametrize("is_admin", [False, True])
def test_clients_that_stop_sending_or_reading_hold_nobody_up(virsh, is_admin):
    before, halfway, deaf = resident_kib(), Client(virsh.uri, is_admin), Client(virsh.uri, is_admin)
    halfway.socket.sendall(frame(AUTH_LIST)[:13])
    deaf.socket.settimeout(1)
    with pytest.raises(TimeoutError):
        for _ in range(10_000):
            deaf.socket.sendall(frame(GET_CAPABILITIES) * 1000)
    virsh("list")
    assert resident_kib() < before + GROWTH_KIB_MAX
    assert halfway.call(frame(AUTH_LIST)[13:]) is None


def test_a_change_of_the_leader_closes_no_connection():
    first = leader()
    conn, events = subscribe(f"qemu:///system?socket={Path.cwd()}/f/controller-{first}/data/libvirt-sock")
    dom = conn.defineXML(Path(domain("steady")).read_text())
    run(f"dunlin controller transfer {first % 3 + 1}")
    dom.setAutostart(1)
    assert dom.autostart() == 1 and leader() != first
    os.kill(controller_pid(leader()), signal.SIGKILL)
    dom.undefine()
    for event in [libvirt.VIR_DOMAIN_EVENT_DEFINED, libvirt.VIR_DOMAIN_EVENT_UNDEFINED]:
        assert events.get(timeout=LIMIT_S) == ("steady", event, 0)
