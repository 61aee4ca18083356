"""Has schemathesis send generated requests to the routes, and compare the responses with the description.

With the argument 2/4 it takes every fourth route, beginning with the second.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

from dunlin import Cluster, Context

CHECKS = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"
LEFT_OUT = [
    # It never ends.
    "watch",
    # Its documented 501 for a VM without an overlay would count as a server error.
    "open_ssh",
    # These would end the session, or the cluster.
    "logout",
    "rotate_authority",
    # With these the cluster would connect to generated addresses.
    "add_controller",
    "create_notifier",
    "create_pool",
    "create_source",
    *(f"{verb}_{kind}" for verb in ("replace", "patch") for kind in ("notifier", "host", "pool", "cluster")),
    "apply_documents",
]

# Nor may a host fetch a generated URL.
verbs = ["read", "create", "update", "delete", "operate", "console", "exec", "audit"]
role = {"kind": "Role", "metadata": {"name": "all-but-fetch"}, "spec": {"rules": [{"verbs": verbs, "any_kind": True}]}}
binding = {"kind": "Binding", "metadata": {"name": "ada"}, "spec": {"role": "all-but-fetch", "users": ["ada"]}}
for document in (role, binding):
    subprocess.run(
        [os.environ["DUNLIN"], "apply", "--force", "-f", "-"], input=json.dumps(document).encode(), check=True
    )

context = Context.load()
token = Cluster.login(context, "ada", os.environ["PASSWORD"]).context.token
description = json.loads((Path(__file__).parents[2] / "docs/openapi.json").read_text())
# A log that is followed never ends.
log = description["paths"]["/v1/vms/{name}/log"]["get"]
log["parameters"] = [parameter for parameter in log["parameters"] if parameter["name"] != "follow"]
Path("openapi.json").write_text(json.dumps(description))
command = [Path(sys.executable).with_name("schemathesis"), "run", "openapi.json"]
command += ["--url", context.endpoints[0], "--tls-verify", context.authorities]
command += ["--header", f"Authorization: Bearer {token}", "--checks", CHECKS, "--seed", "1", "--max-examples", "10"]
shard, shards = map(int, sys.argv[1].split("/"))
operations = [operation["operationId"] for path in description["paths"].values() for operation in path.values()]
operations = [operation for operation in operations if operation not in LEFT_OUT][shard - 1 :: shards]
command += [option for operation in operations for option in ("--include-operation-id", operation)]
sys.exit(subprocess.run(command).returncode)
