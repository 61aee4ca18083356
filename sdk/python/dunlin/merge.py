"""Changes the fields of a spec that a caller names, and no others."""

import re
from typing import Any

from .schema import Document, Schema

# A restore gives the name of a disk such a suffix.
RESTORED = re.compile(r"-[0-9a-f]{8}$")


def overlay(schema: Schema, stored: Any, wanted: Any) -> Any:
    """The stored value with the wanted fields. None resets a field. Lists are replaced, except for disks and NICs."""
    if not isinstance(wanted, dict):
        return wanted
    is_same_form = isinstance(stored, dict) and (not schema.has_alternatives() or stored.keys() == wanted.keys())
    merged = dict(stored) if is_same_form else {}
    for key, value in wanted.items():
        if key in DEVICES and isinstance(value, list) and all(isinstance(item, dict) for item in value):
            merged[key] = DEVICES[key](schema.inner(key).inner(), merged.get(key, []), value)
        else:
            merged[key] = overlay(schema.inner(key), merged.get(key), value)
    return {key: value for key, value in merged.items() if value is not None}


def difference(old: Any, new: Any) -> Any:
    """The merge patch (RFC 7396) that leads from one value to another."""
    if not isinstance(old, dict) or not isinstance(new, dict):
        return new
    return {key: difference(old.get(key), new.get(key)) for key in old | new if old.get(key) != new.get(key)}


def _disks(schema: Schema, stored: list[Document], wanted: list[Document]) -> list[Document]:
    """Disks go by their names, and one is removed only by `state: absent`."""
    disks: dict[Any, Document] = {disk["name"]: disk for disk in stored}
    restored = {RESTORED.sub("", name): name for name, disk in disks.items() if "backup" in disk["source"]}
    for disk in map(dict, wanted):
        name = disk.get("name")
        if name not in disks and name in restored:
            # It keeps the restored data, whatever it was first made from.
            name = restored[name]
            disk = {key: value for key, value in disk.items() if key not in ("name", "source", "linked")}
        if disk.get("state") in ("present", "absent") and disk.pop("state") == "absent":
            disks.pop(name, None)
        else:
            disks[name] = overlay(schema, disks.get(name), disk)
    return list(disks.values())


def _nics(schema: Schema, stored: list[Document], wanted: list[Document]) -> list[Document]:
    """The wanted NICs. Each continues the stored one with its MAC address, or else the next one on its network."""
    by_mac = {nic["mac"]: nic for nic in stored if "mac" in nic}
    pinned = [by_mac.get(str(nic.get("mac")).lower()) for nic in wanted]
    free, nics = [nic for nic in stored if nic not in pinned], []
    for nic, origin in zip(wanted, pinned, strict=True):
        alike = [at for at, other in enumerate(free) if nic.get("network") in (None, other.get("network"))]
        nics.append(overlay(schema, origin or (free.pop(alike[0]) if alike else None), nic))
    return nics


DEVICES = {"disks": _disks, "nics": _nics}
