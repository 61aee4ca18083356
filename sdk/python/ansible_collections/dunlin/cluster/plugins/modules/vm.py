import warnings

from dunlin import ApiError
from dunlin.schema import Document

from ..module_utils import power
from ..module_utils.connection import addresses
from ..module_utils.module import run
from ..module_utils.target import Target

DOCUMENTATION = """
module: vm
short_description: Create, change, start, stop or delete a VM
description:
  - Disks go by their names, and one is removed only if its item has C(state=absent). I(nics) lists all network cards.
  - Returns the VM's IP addresses in C(addresses).
extends_documentation_fragment: [dunlin.cluster.common, dunlin.cluster.common.writes, dunlin.cluster.specs.vm]
options:
  name:
    description: The name of the VM.
    type: str
    required: true
  state:
    description: C(present) leaves the power as it is, and does not start a new VM. C(restarted) is always a change.
    type: str
    choices: [present, running, paused, stopped, restarted, absent]
    default: present
  template:
    description: C(NAME) or C(NAME:VERSION) of the template for a new VM.
    type: str
  force:
    description: Cut the power instead of shutting the guest down.
    type: bool
    default: false
  shutdown_timeout_s:
    description: The task fails if the guest has not shut down after so many seconds.
    type: int
    default: 120
  wait_for_address:
    description: Wait until the running VM has an IP address.
    type: bool
    default: false
"""

EXAMPLES = """
- dunlin.cluster.vm:
    name: web
    template: debian
    mem_mib: 2048
    state: running
"""


def converge(vm: Target, params: Document) -> Document | None:
    state, exists = params["state"], vm.find(params["name"])
    if state == "absent":
        if params["force"]:
            vm.delete()
        else:
            power.delete(vm, params["shutdown_timeout_s"])
        return None
    if exists:
        change(vm, params)
    else:
        create(vm, params)
    if not vm.now:
        return {"addresses": []}
    if params["wait_for_address"] and vm.now["spec"]["power"] == "running":
        vm.wait(lambda found: any(addresses(found)))
    if vm.now["status"].get("needs_restart"):
        warnings.warn(f"a change of {params['name']} waits for its next start", stacklevel=1)
    return {"addresses": list(dict.fromkeys(addresses(vm.now)))}


def create(vm: Target, params: Document) -> None:
    wanted = {"present": "stopped", "restarted": "running"}.get(params["state"], params["state"])
    spec = {**params["spec"], "power": wanted}
    try:
        spec = vm.cluster.spec_from_template(params["template"], spec) if params["template"] else spec
    except ApiError as error:
        if error.problem.code != "not_found":
            raise
        return vm.missing(error.problem.detail)
    vm.create(params["name"], params["labels"], spec)
    if vm.now:
        power.settle(vm)


def change(vm: Target, params: Document) -> None:
    state = params["state"]
    try:
        update(vm, params)
        is_updated = True
    except ApiError as error:
        # Any other mistake in the task shows before the guest is shut down.
        if error.problem.code != "wrong_state" or state not in ("stopped", "restarted"):
            raise
        is_updated = False
    if state in ("stopped", "restarted"):
        if not params["force"]:
            power.shut_down(vm, params["shutdown_timeout_s"])
        power.set_power(vm, "stopped")
    try:
        if not is_updated and not vm.is_dry_run:
            update(vm, params)
    finally:
        if state not in ("present", "stopped"):
            power.set_power(vm, "paused" if state == "paused" else "running")


def update(vm: Target, params: Document) -> None:
    try:
        vm.update(params["labels"], params["spec"])
    except ApiError as error:
        if error.problem.code != "wrong_state":
            raise
        power.wait_idle(vm)
        vm.update(params["labels"], params["spec"])
    if vm.is_changed:
        vm.wait(lambda found: not found["status"].get("pending") or found["status"].get("needs_restart"))


if __name__ == "__main__":
    run(DOCUMENTATION, converge, "Vm")
