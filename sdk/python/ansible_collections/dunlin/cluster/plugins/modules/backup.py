from dunlin import DunlinError
from dunlin.schema import Document

from ..module_utils import power
from ..module_utils.module import run
from ..module_utils.target import Target, merged_labels

DOCUMENTATION = """
module: backup
short_description: Make, delete or restore a backup of a VM
description:
  - A backup that exists is not made again. Names of backups are unique in the cluster.
extends_documentation_fragment: [dunlin.cluster.common, dunlin.cluster.common.writes, dunlin.cluster.specs.backup]
options:
  vm:
    description: The name of the VM.
    type: str
    required: true
  name:
    description: The name of the backup. To restore, it may be C(latest).
    type: str
    required: true
  state:
    description:
      - C(restored) needs a VM that is stopped or deleted, returns that VM, and is always a change.
      - I(pool) and I(labels) are then those for the VM's disks and the VM.
    type: str
    choices: [present, absent, restored]
    default: present
  restore_as:
    description: Restore to a new VM of this name, unless there is one.
    type: str
"""

EXAMPLES = """
- dunlin.cluster.backup:
    vm: web
    name: web-before-upgrade
    pool: nas
"""


def converge(backup: Target, params: Document) -> None:
    vm, name = backup.related("Vm", params["vm"]), params["name"]
    if params["state"] == "restored":
        return restore(backup, vm, params)
    if backup.find(name):
        # A deleted VM is known only by its name. One that was created again has no backup yet.
        is_own = bool(vm.now) and backup.now["status"]["vm"] == vm.uid
        if not is_own and (params["state"] == "present" or params["vm"] not in vm_names(backup.now)):
            raise DunlinError(f"backup {name} is not of the present VM {params['vm']}")
    if params["state"] == "absent":
        return backup.delete()
    if not vm.now:
        return backup.missing(f"there is no VM {params['vm']}")
    if not backup.now:
        power.wait_idle(vm)
        backup.create(name, params["labels"], {**params["spec"], "vm_name": vm.now["metadata"]["name"]})
    backup.finish()


def vm_names(backup: Document) -> tuple[str, str]:
    name, status = backup["spec"]["vm_name"], backup["status"]
    return name, f"{status.get('project')}/{status.get('vm_name_in_project', name)}"


def restore(result: Target, vm: Target, params: Document) -> None:
    new_name = params["restore_as"]
    # Another project's VM of the new name is not the restored one.
    project = vm.now["spec"].get("project", "default") if vm.now else params["vm"].rpartition("/")[0]
    path = f"{project}/{new_name}" if project else new_name
    result.before = result.now = (vm if new_name is None else vm.related("Vm", path)).now
    if not (new_name and result.now):
        labels = merged_labels({}, params["labels"])
        body = {"backup": params["name"], "name": new_name, "pool": params["pool"], "labels": labels}
        result.now = result.write("POST", f"{vm.path(params['vm'])}/restore", body) or {}


if __name__ == "__main__":
    run(DOCUMENTATION, converge, "Backup")
