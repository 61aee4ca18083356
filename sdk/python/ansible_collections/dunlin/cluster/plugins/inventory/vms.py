"""The Ansible inventory of a cluster's VMs."""

from collections.abc import Iterator
from typing import Any

from ansible.errors import AnsibleParserError
from ansible.inventory.group import to_safe_group_name
from ansible.plugins.inventory import BaseInventoryPlugin, Constructable
from dunlin import Cluster, DunlinError
from dunlin.generated.models import Vm

from ..module_utils.connection import addresses, context_of

try:
    from ansible.utils.unsafe_proxy import wrap_var
except ImportError:  # From ansible-core 2.19 on, a value is no template unless it is marked as one.

    def wrap_var(v: Any) -> Any:
        return v


DOCUMENTATION = """
name: vms
short_description: The VMs of a Dunlin cluster
description:
  - Reads a file whose name ends in C(dunlin.yml) or C(dunlin.yaml).
  - Each VM is in the groups C(project_NAME), C(phase_NAME), C(host_NAME), and C(label_KEY_VALUE) for each label.
  - Its variable C(dunlin) is the VM as the API returns it. C(ansible_host) comes from its guest agent or network.
extends_documentation_fragment:
  - ansible.builtin.constructed
  - dunlin.cluster.common
options:
  plugin:
    description: The name of this plugin.
    required: true
    choices: [dunlin.cluster.vms]
  label_selector:
    description: Only the VMs with these labels, such as C(tier=web,env!=test).
    type: str
"""


class InventoryModule(BaseInventoryPlugin, Constructable):
    NAME = "dunlin.cluster.vms"

    def verify_file(self, path: str) -> bool:
        return bool(super().verify_file(path)) and path.endswith(("dunlin.yml", "dunlin.yaml"))

    def parse(self, inventory: Any, loader: Any, path: str, cache: bool = True) -> None:
        super().parse(inventory, loader, path, cache)
        self._read_config_data(path)
        try:
            with Cluster(context_of(self._option)) as cluster:
                # Controllers before 0.5 ignore a selected project, but have the filter.
                filters = {"project": cluster.context.project, "label_selector": self.get_option("label_selector")}
                for vm in cluster.list(Vm, **{name: value for name, value in filters.items() if value}):
                    self._add(inventory, vm.to_dict())
        except DunlinError as error:
            raise AnsibleParserError(str(error)) from error

    def _option(self, name: str) -> Any:
        """An option may be a template, so that a token need not be in the file."""
        value = self.templar.template(self.get_option(name))
        # In 0.5 an empty project meant all of them.
        return None if (name, value) == ("project", "") else value

    def _add(self, inventory: Any, vm: dict[str, Any]) -> None:
        name, strict = inventory.add_host(vm["metadata"]["name"]), self.get_option("strict")
        # Users and guests write parts of a VM, so Ansible must not evaluate them.
        variables = {"dunlin": wrap_var(vm)}
        if address := next(addresses(vm), None):
            variables["ansible_host"] = address
        for variable, value in variables.items():
            inventory.set_variable(name, variable, value)
        for group in _groups(vm):
            inventory.add_child(inventory.add_group(to_safe_group_name(group, force=True, silent=True)), name)
        self._set_composite_vars(self.get_option("compose"), variables, name, strict)
        self._add_host_to_composed_groups(self.get_option("groups"), variables, name, strict)
        self._add_host_to_keyed_groups(self.get_option("keyed_groups"), variables, name, strict)


def _groups(vm: dict[str, Any]) -> Iterator[str]:
    yield f"project_{vm['spec'].get('project', 'default')}"
    yield f"phase_{vm['status']['phase'].lower()}"
    if host := vm["status"].get("host_name"):
        yield f"host_{host}"
    for key, value in vm["metadata"].get("labels", {}).items():
        yield f"label_{key}_{value}" if value else f"label_{key}"
