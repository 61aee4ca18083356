from dunlin.schema import Document

from ..module_utils import power
from ..module_utils.module import run
from ..module_utils.target import Target

DOCUMENTATION = """
module: snapshot
short_description: Take or delete a snapshot of a VM, or revert to it
description:
  - A snapshot that exists is not taken again.
extends_documentation_fragment: [dunlin.cluster.common, dunlin.cluster.common.writes, dunlin.cluster.specs.snapshot]
options:
  vm:
    description: The name of the VM.
    type: str
    required: true
  name:
    description: The name of the snapshot in that VM.
    type: str
    required: true
  state:
    description: C(reverted) discards what the guest has written since, and is always a change.
    type: str
    choices: [present, absent, reverted]
    default: present
"""

EXAMPLES = """
- dunlin.cluster.snapshot:
    vm: web
    name: before-upgrade
"""


def converge(snapshot: Target, params: Document) -> None:
    vm, name, state = snapshot.related("Vm", params["vm"]), params["name"], params["state"]
    exists = bool(vm.now) and snapshot.find(f"{vm.uid}/{name}")
    if state == "absent":
        snapshot.delete()
    elif not vm.now:
        snapshot.missing(f"there is no VM {params['vm']}")
    elif state == "present" and exists:
        snapshot.update(params["labels"], {key: value for key, value in params["spec"].items() if key == "description"})
        snapshot.finish()
    elif state == "present":
        power.wait_idle(vm)
        snapshot.create(name, params["labels"], {**params["spec"], "vm_name": vm.now["metadata"]["name"]})
        snapshot.finish()
    elif exists:
        power.wait_idle(vm)
        snapshot.run_task({"revert": {"snapshot": snapshot.now["metadata"]["name"]}}, on=("Vm", vm.uid))
        vm.reload()
        power.settle(vm)
    else:
        snapshot.missing(f"VM {params['vm']} has no snapshot {name}")


if __name__ == "__main__":
    run(DOCUMENTATION, converge, "Snapshot")
