from dunlin import DunlinError
from dunlin.generated.models import Task
from dunlin.schema import Document

from ..module_utils.module import run
from ..module_utils.target import Target

DOCUMENTATION = """
module: host
short_description: Change, cordon or drain a host
description:
  - Hosts are added with C(dunlin join).
extends_documentation_fragment: [dunlin.cluster.common, dunlin.cluster.common.writes, dunlin.cluster.specs.host]
options:
  name:
    description: The name of the host.
    type: str
    required: true
  state:
    description:
      - C(cordoned) keeps new VMs away, and C(drained) also migrates the present ones.
      - C(active) waits until the host is up, and ends both.
    type: str
    choices: [present, active, cordoned, drained]
    default: present
"""

EXAMPLES = """
- dunlin.cluster.host:
    name: host-2
    state: drained
"""


def converge(host: Target, params: Document) -> None:
    state = params["state"]
    if not host.find(params["name"]):
        raise DunlinError(f"there is no host {params['name']}")
    if state == "active":
        host.wait(lambda found: found["status"]["phase"] == "Up")
    host.update(params["labels"], params["spec"] | ({} if state == "present" else {"cordoned": state != "active"}))
    if state == "drained" and host.now["status"]["reserved"].get("vms"):
        drain(host)


def drain(host: Target) -> None:
    # The drain of an earlier run goes on after that run's time limit.
    selector = f"spec.uid={host.uid},spec.act=drain"
    if running := next(host.cluster.list(Task, field_selector=selector, phase="Queued,Running"), None):
        host.is_changed = True
        if not host.is_dry_run:
            host.cluster.finish(running, host.timeout_s)
    else:
        host.run_task("drain")
    host.reload()


if __name__ == "__main__":
    run(DOCUMENTATION, converge, "Host")
