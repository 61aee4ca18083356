"""What the modules and the inventory share."""

from collections.abc import Callable, Iterator
from ipaddress import ip_address
from typing import Any

from dunlin import Context
from dunlin.schema import Document


def context_of(option: Callable[[str], Any]) -> Context:
    """The context that the connection options stand for."""
    given = {name: option(name) for name in ("endpoints", "token", "authority", "project")}
    return Context.load(option("context"), option("config"), **given)


def addresses(vm: Document) -> Iterator[str]:
    """Those of the VM's own network cards, IPv4 first. A bridge in the guest, such as Docker's, cannot be reached."""
    macs = {nic.get("mac") for nic in vm["spec"].get("nics", [])}
    interfaces = (vm["status"].get("guest") or {}).get("interfaces", [])
    found = [ip_address(text) for one in interfaces if one.get("mac") in macs for text in one.get("addresses", [])]
    found += [ip_address(port["ip"]) for port in vm["status"].get("ports", []) if port.get("ip")]
    return (str(address) for address in sorted(found, key=lambda one: one.version) if not address.is_link_local)
