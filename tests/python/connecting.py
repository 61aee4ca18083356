"""One table of options and variables, which must lead every client to the same cluster, identity and project.

With TOFU_DIR it tests the provider, in that initialised directory. Otherwise it tests the other clients.
"""

import json
import os
import shutil
import subprocess
import warnings
from pathlib import Path
from unittest.mock import patch

from ansible.errors import AnsibleError
from ansible.inventory.data import InventoryData
from ansible.parsing.dataloader import DataLoader
from ansible.plugins.loader import init_plugin_loader, inventory_loader
from command_line import dunlin, show
from dunlin import Cluster, Context, DunlinError
from dunlin.generated.models import Vm

for line in [
    "project create shop",
    "project create bank",
    "binding create ada-shop --role operator --user ada --project shop",
    "binding delete ada",
    "user create bob --no-password",
    "binding create bob --role operator --user bob --project bank",
    *(f"vm create {vm} --driver test" for vm in ("web -n shop", "cart -n shop", "web -n bank", "vault -n bank")),
]:
    dunlin(line)
ADA, BOB = (dunlin(f"api-token create ci --user {user}") for user in ("ada", "bob"))
HERE, PIN = os.environ["FOLLOWER"], show("ca show")["authorities"][0]["fingerprint"]
# No client dials it, because it is not encrypted.
NOWHERE = "http://127.0.0.1:1"
NEW = show("context show")["name"]


def older_context(name, **fields):
    """The variable for a context file as 0.5 wrote it, with the admin's certificate."""
    for tail in (".pem", "-ca.pem"):
        shutil.copy(Path(os.environ["DUNLIN_CONFIG"]).with_name(NEW + tail), name + tail)
    file = Path(f"{name}.yaml").absolute()
    file.write_text(json.dumps({"current": name, "contexts": {name: {"endpoints": [HERE], **fields}}}))
    return {"CONFIG": str(file)}


OLD, MOVED = older_context("old"), older_context("moved", endpoints=[NOWHERE])
LOGGED_IN, NO_FILE = older_context("login", user="ada", token=ADA), {"CONFIG": str(Path("none.yaml").absolute())}
PINNED = {**NO_FILE, "ENDPOINT": HERE, "AUTHORITY": PIN.upper()}
ALL, SHOP, BANK = {"web", "cart", "bank.web", "vault"}, {"web", "cart"}, {"web", "vault"}

# The variables without DUNLIN_, the options, and the VMs that the client sees or a part of its error.
CASES = [
    ({}, {}, ALL),
    ({"PROJECT": "", "ENDPOINT": "", "AUTHORITY": ""}, {}, ALL),
    ({"PROJECT": "bank"}, {}, BANK),
    ({"PROJECT": "bank"}, {"project": "shop"}, SHOP),
    ({}, {"project": "bnak"}, "no project"),
    ({"API_TOKEN": BOB + "\r\n"}, {}, BANK),
    ({"API_TOKEN": BOB, "PROJECT": "shop"}, {}, "no project"),
    ({"API_TOKEN": BOB}, {"context": NEW}, BANK),
    ({"API_TOKEN": BOB}, {"token": ADA}, SHOP),
    ({"API_TOKEN": ""}, {}, "is empty"),
    ({"API_TOKEN": " \n"}, {}, "is empty"),
    ({**OLD, "API_TOKEN": ""}, {}, "is empty" if "TOFU_DIR" in os.environ else ALL),
    (OLD, {"token": ""}, "is empty"),
    (LOGGED_IN, {}, SHOP),
    ({**LOGGED_IN, "ENDPOINT": HERE.removeprefix("https://")}, {}, SHOP),
    ({**LOGGED_IN, "API_TOKEN": BOB}, {}, BANK),
    (MOVED, {}, "not encrypted"),
    ({**MOVED, "ENDPOINT": f"{HERE}/, {HERE}"}, {}, ALL),
    ({"ENDPOINT": NOWHERE}, {"endpoints": [HERE]}, ALL),
    ({"ENDPOINT": NOWHERE, "AUTHORITY": "0" * 64}, {"context": NEW}, ALL),
    ({}, {"context": NEW, "endpoints": [HERE]}, "cannot be combined"),
    ({}, {"context": "lab"}, "no context"),
    ({**PINNED, "API_TOKEN": BOB}, {}, BANK),
    ({**PINNED, "API_TOKEN": ""}, {}, "is empty"),
    ({**PINNED, "API_TOKEN": BOB, "AUTHORITY": "0" * 64}, {}, "authority"),
    (NO_FILE, {"endpoints": [HERE], "authority": PIN, "token": ADA}, SHOP),
]
# A token on a command line would show in the list of processes.
FLAGS = {"context": "--context", "endpoints": "--endpoint", "project": "--in-project"}


def command_line(options):
    flags = (f"{FLAGS[name]}={value[0] if name == 'endpoints' else value}" for name, value in options.items())
    return {vm["metadata"]["name"] for vm in show(f"vm list {' '.join(flags)}")["items"]}


def sdk(options):
    with Cluster(Context.load(options.pop("context", None), **options)) as cluster:
        return {vm.metadata.name for vm in cluster.list(Vm)}


def inventory(options):
    Path("dunlin.yml").write_text(json.dumps({"plugin": "dunlin.cluster.vms", **options}))
    found = InventoryData()
    inventory_loader.get("dunlin.cluster.vms").parse(found, DataLoader(), "dunlin.yml")
    return set(found.hosts)


def provider(options):
    folder = Path(os.environ["TOFU_DIR"])
    config = {"provider": {"dunlin": options}, "data": {"dunlin_vms": {"all": {}}}}
    (folder / "case.tf.json").write_text(json.dumps(config))
    command = [os.environ["TOFU"], "apply", "-auto-approve", "-no-color"]
    env = {name: value for name, value in os.environ.items() if name.startswith(("DUNLIN_", "PATH"))}
    env |= {"HOME": str(folder), "CHECKPOINT_DISABLE": "1"}
    subprocess.run(command, cwd=folder, env=env, check=True, capture_output=True, text=True)
    state = json.loads((folder / "terraform.tfstate").read_text())
    return set(state["resources"][0]["instances"][0]["attributes"]["names"])


def outcome(client, variables, options):
    with patch.dict(os.environ, {f"DUNLIN_{name}": value for name, value in variables.items()}):
        try:
            return client(dict(options))
        except subprocess.CalledProcessError as error:
            return " ".join(error.stderr.split())
        except (DunlinError, AnsibleError) as error:
            return str(error)


def check_table(client):
    for variables, options, expected in CASES:
        if client is not command_line or options.keys() <= FLAGS.keys():
            found = outcome(client, variables, options)
            fits = found == expected or (isinstance(found, str) and isinstance(expected, str) and expected in found)
            assert fits, (client.__name__, variables, options, found)


def check_strictness():
    """An older context warns of what a new one refuses, until it is made strict."""

    def run(*words, **variables):
        env = os.environ | {"DUNLIN_CONFIG": OLD["CONFIG"], **variables}
        done = subprocess.run([os.environ["DUNLIN"], *words], env=env, capture_output=True, text=True)
        return done.returncode == 0, "warning:" in done.stderr

    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        outcome(sdk, {**OLD, "API_TOKEN": ""}, {})
    assert "is empty" in str(warned[0].message)
    assert run("whoami", DUNLIN_API_TOKEN="") == run("backup", "list") == (True, True)
    Path("list").unlink()
    run("context", "strict")
    assert run("whoami", DUNLIN_API_TOKEN="") == run("backup", "list") == run("backup", "cart") == (False, False)
    assert not Path("list").exists() and not Path("cart").exists()
    assert run("backup", "./list") == run("backup", "nightly") == (True, False)


def check_later_restore():
    """A context that has seen a later restore of this cluster is refused by it."""
    variables = older_context("restored")
    Path("restored.restored").write_text(f"{show('cluster show')['metadata']['uid']}/1")
    with patch("dunlin.transport.RETRY_LIMIT_S", 0):
        assert "before a restore" in outcome(sdk, variables, {})


init_plugin_loader()
for client in [provider] if "TOFU_DIR" in os.environ else [command_line, sdk, inventory]:
    check_table(client)
check_strictness()
check_later_restore()
