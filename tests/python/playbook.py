"""Runs Ansible's playbooks. ANSIBLE_PLAYBOOK names another program than that of this Python."""

import json
import os
import re
import secrets
import subprocess
import sys
from pathlib import Path

PASSWORD = os.environ["PASSWORD"]
TOKENS = {tenant: "dlt_" + secrets.token_hex(32) for tenant in ("shop", "bank")}
# The tasks in playbooks/tenant.yml.
TENANT_TASKS = 10


def tenant(name, driver):
    variables = {"tenant": name, "driver": driver, "image": f"{os.environ['GUEST']}/boot.qcow2"}
    return {"import_tasks": str(Path(__file__).parent / "playbooks/tenant.yml"), "vars": variables}


def task(module, expect=None, **options):
    """`expect` is a condition on the result, which is `it`."""
    checked = {"register": "it", "failed_when": f"not ({expect})"} if expect else {}
    return {f"dunlin.cluster.{module}": options, **checked}


def play(*tasks, check=False):
    """Returns how many tasks have changed something. Even the most verbose output must have no secret."""
    Path("secrets.json").write_text(json.dumps({"password": PASSWORD, "tokens": TOKENS}))
    Path("play.yml").write_text(json.dumps([{"hosts": "localhost", "gather_facts": False, "tasks": tasks}], indent=1))
    program = os.environ.get("ANSIBLE_PLAYBOOK") or Path(sys.executable).with_name("ansible-playbook")
    variables = ["-e", "@secrets.json", "-e", f"ansible_python_interpreter={sys.executable}"]
    command = [program, "play.yml", "-vvv", "--diff", *variables, *(["--check"] if check else [])]
    env = os.environ | {"ANSIBLE_PIPELINING": "1"}
    done = subprocess.run(command, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    output = done.stderr + done.stdout
    Path("play.log").write_text(output)
    assert done.returncode == 0, output[-6000:]
    assert not [secret for secret in (PASSWORD, *TOKENS.values()) if secret in output]
    return int(re.search(r"localhost +: ok=\d+ +changed=(\d+)", output)[1])
