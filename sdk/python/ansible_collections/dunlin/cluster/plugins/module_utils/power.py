"""Starts, stops and deletes VMs."""

from dunlin import Failed
from dunlin.generated.models import VmPhase

from .target import Target

PHASES: dict[str, VmPhase] = {"running": "Running", "paused": "Paused", "stopped": "Stopped"}
# More than the 90 s that systemd gives a service.
SHUTDOWN_TIMEOUT_S = 120


def wait_idle(vm: Target) -> None:
    """The cluster refuses tasks and changes of hardware during a start, a migration or another task."""
    vm.wait(lambda found: found["status"]["phase"] != "Starting" and not found["status"].keys() & {"migration", "task"})


def set_power(vm: Target, power: str) -> None:
    if vm.now["spec"]["power"] != power or vm.now["status"]["phase"] == "Failed":
        changed = vm.write("PUT", f"{vm.path()}/power", {"power": power})
        # The response to a dry run lacks the changes of the dry run before it.
        vm.now = {**vm.now, "spec": {**vm.now["spec"], "power": power}} if vm.is_dry_run else changed
    settle(vm)


def settle(vm: Target) -> None:
    """Waits until the VM is as its `power` says."""
    power = vm.now["spec"]["power"]
    if not vm.is_dry_run and (power, vm.now["status"]["phase"]) != ("stopped", "Saved"):
        vm.cluster.wait_phase(vm.model(), PHASES[power], vm.timeout_s)
        vm.reload()


def shut_down(vm: Target, timeout_s: int) -> None:
    if vm.is_dry_run or vm.now["status"]["phase"] not in ("Running", "Paused"):
        return
    wait_idle(vm)
    set_power(vm, "running")
    try:
        vm.run_task({"shutdown": {"timeout_s": timeout_s}})
    except Failed as error:
        raise Failed(f"{error}; the module `vm` cuts the power with `force: true`") from error


def delete(vm: Target, shutdown_timeout_s: int = SHUTDOWN_TIMEOUT_S) -> None:
    """Volumes outlive their VM, so its guest has to write its data first."""
    if vm.now and any("volume" in disk["source"] for disk in vm.now["spec"].get("disks", [])):
        # A VM that cannot be deleted keeps running.
        vm.check_deletion()
        shut_down(vm, shutdown_timeout_s)
    vm.delete()
