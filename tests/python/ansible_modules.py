"""Each of Ansible's modules once, on simulated hosts, in a cluster where the tenant's names are taken."""

from command_line import dunlin, show
from playbook import TENANT_TASKS, play, task, tenant

dunlin("vm create web --driver test")
assert play(tenant("bank", "test")) == TENANT_TASKS
host = show("vm show bank/web")["status"]["host_name"]
has_moved = f"it.objects | length == 1 and it.objects[0].status.host_name != '{host}'"
changed = play(
    task("host", name=host, state="drained"),
    task("vm", name="web", project="bank", state="running", mem_mib=128, disks=[{"name": "vda"}]),
    task("object_info", has_moved, kind="Vm", token="{{ tokens.bank }}"),
)
assert changed == 1
assert show("vm show default/web")["status"]["phase"] == "Stopped"
assert show("binding show bank")["spec"]["project"] == "bank"
