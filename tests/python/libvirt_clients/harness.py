"""What the tests of libvirt's clients share. tests/e2e/libvirt.rs starts the cluster, and runs them in its folder."""

import contextlib
import json
import os
import queue
import re
import shlex
import subprocess
import threading
import time
from pathlib import Path

import libvirt

HERE = Path(__file__).parent
ROOT, GUEST = HERE.parents[2], Path(os.environ["GUEST"])
CMDLINE = (GUEST / "cmdline").read_text().strip()
KERNEL = f"<kernel>/dunlin/image/kernel</kernel><initrd>/dunlin/image/initrd</initrd><cmdline>{CMDLINE}</cmdline>"
# An emulated boot on a busy machine.
LIMIT_S = 180


def attempt(line, stdin="", limit_s=LIMIT_S, **env):
    words, env = shlex.split(line), {**os.environ, **env}
    return subprocess.run(words, env=env, input=stdin, capture_output=True, errors="replace", timeout=limit_s)


def run(line, **more):
    done = attempt(line, **more)
    assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


@contextlib.contextmanager
def background(line, stdout=None, **env):
    words, env = shlex.split(line), {**os.environ, **env}
    with subprocess.Popen(words, env=env, stdin=subprocess.DEVNULL, stdout=stdout) as process:
        try:
            yield process
        finally:
            process.terminate()


def eventually(probe):
    deadline = time.monotonic() + LIMIT_S
    while not (found := probe()):
        assert time.monotonic() < deadline, "not in time"
        time.sleep(0.3)
    return found


def show(noun, name):
    return json.loads(run(f"dunlin {noun} show {name} -o json"))


def rest(route, body=None):
    """Calls the REST API as the admin. With a body, it is a POST."""
    [authority] = Path.cwd().glob("*-ca.pem")
    endpoint = re.search(r"https://[\d.:]+", run("dunlin context show"))[0]
    options = f"--cacert {authority} --cert {str(authority).replace('-ca.pem', '.pem')} {'--json @-' if body else ''}"
    return json.loads(run(f"curl -sS --fail-with-body {options} {endpoint}/v1/{route}", stdin=json.dumps(body)) or "{}")


def example(language):
    """The manual's example in this language."""
    return (ROOT / "docs/libvirt.md").read_text().split(f"```{language}\n")[1].split("```")[0]


def leader():
    return show("cluster", "")["status"]["leader"]


def controller_pid(number):
    return int(run(f"pgrep --full {Path.cwd()}/f/controller-{number}/data"))


def await_output(vm, *texts):
    """Waits until the console of a VM has shown these texts, in this order."""

    def has_all():
        log = attempt(f"dunlin vm logs {vm}").stdout
        return all(log := log.partition(text)[2] for text in texts)

    eventually(has_all)


def type_line(vm, line, answer):
    with subprocess.Popen(["dunlin", "vm", "console", vm], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as console:
        try:
            os.write(console.stdin.fileno(), f"{line}\n".encode())
            await_output(vm, answer)
        finally:
            console.terminate()


def member(project):
    """Creates a project with an operator of the same name, and returns the operator's token."""
    run(f"dunlin project create {project}")
    run(f"dunlin user create {project}", stdin=f"password of {project}\n")
    run(f"dunlin binding create {project} --role operator --user {project} --project {project}")
    return run(f"dunlin api-token create {project} --user {project}")


def domain(name, devices="", boot=""):
    """Writes the XML of a small domain to a file, and returns its name. Without `boot` the guest only runs its BIOS."""
    Path(f"{name}.xml").write_text(
        f"<domain type='qemu'><name>{name}</name><memory unit='MiB'>128</memory><vcpu>1</vcpu>"
        f"<os><type arch='x86_64' machine='pc'>hvm</type>{boot}</os><features><acpi/></features>"
        f"<devices><serial type='pty'/>{devices}</devices></domain>"
    )
    return f"{name}.xml"


def subscribe(uri):
    """Starts the event loop. Returns a connection, and a queue of its lifecycle events."""

    def run_event_loop():
        while libvirt.virEventRunDefaultImpl() == 0:
            pass

    libvirt.virEventRegisterDefaultImpl()
    threading.Thread(target=run_event_loop, daemon=True).start()
    conn, events = libvirt.open(uri), queue.Queue()
    conn.setKeepAlive(1, LIMIT_S)
    lifecycle = libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE
    conn.domainEventRegisterAny(None, lifecycle, lambda _, dom, *event: events.put((dom.name(), *event[:2])), None)
    return conn, events


class Virsh:
    def __init__(self, uri):
        self.uri = uri

    def __call__(self, line):
        return run(f"virsh --connect {self.uri} {line}")

    def refusal(self, line):
        done = attempt(f"virsh --connect {self.uri} {line}")
        assert done.returncode != 0, f"{line}: {done.stdout}"
        return done.stderr
