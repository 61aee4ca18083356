"""Works on RBD images. Unlike the program rbd, this works in a namespace of a full pool, and can stay connected.

Arguments: USER POOL NAMESPACE VERB [IMAGE [SNAPSHOT]]. It prints JSON. Monitors and key are in CEPH_ARGS.
With `serve SECONDS` it reads such verbs as JSON lists, one per line, until none comes for that long.
"""

from __future__ import annotations

import errno
import json
import os
import select
import sys
from typing import Any, NoReturn

import rados
import rbd

# A client that lives responds within milliseconds. Ceph lists one that was killed for another 30 s.
NOTIFY_TIMEOUT_MS = 2000


def finish(response: Any = None, error: str = "") -> NoReturn:
    """Ends at once. A normal exit may crash, because the threads of librados outlive what it frees."""
    print(error or json.dumps(response), file=sys.stderr if error else sys.stdout, flush=True)
    os._exit(1 if error else 0)


def size(pool: Any, name: str) -> int:
    with rbd.Image(pool, name, read_only=True) as image:
        return int(image.size())


def taken(pool: Any, name: str) -> int:
    """The bytes in the objects that the image and its parent have."""
    lengths: list[int] = []
    with rbd.Image(pool, name, read_only=True) as image:
        image.diff_iterate(0, image.size(), None, lambda _, length, exists: lengths.append(length * exists))
    return sum(lengths)


def user_snapshots(image: Any) -> list[str]:
    """The oldest first."""
    return [one["name"] for one in image.list_snaps() if one["namespace"] == rbd.RBD_SNAP_NAMESPACE_TYPE_USER]


def used(pool: Any, name: str) -> int:
    """The bytes in the objects that the image and its snapshots have, as `rbd du` counts them."""
    lengths: list[int] = []
    with rbd.Image(pool, name, read_only=True) as image:
        snapshots: list[str | None] = [*user_snapshots(image)]
        for since, snapshot in zip([None, *snapshots], [*snapshots, None]):  # noqa: B905 (Python 3.9 has no `strict`)
            image.set_snap(snapshot)
            image.diff_iterate(
                0,
                image.size(),
                since,
                lambda _, length, exists: lengths.append(length * exists),
                include_parent=False,
                whole_object=True,
            )
    return sum(lengths)


def read(pool: Any, name: str) -> None:
    """Fails unless the user can read the image and its parent."""
    with rbd.Image(pool, name, read_only=True) as image:
        image.read(0, 1)


def watchers(pool: Any, name: str) -> int:
    with rbd.Image(pool, name, read_only=True) as image:
        return len(list(image.watchers_list()))


def clients(pool: Any, name: str) -> list[dict[str, Any]]:
    """The clients that have the image open and respond."""
    with rbd.Image(pool, name, read_only=True) as image:
        addresses = {watcher["id"]: watcher["addr"] for watcher in image.watchers_list()}
        if not addresses:
            return []
        locks = image.list_lockers()
        header = f"rbd_header.{image.id()}"
    lockers = {client for client, _, _ in locks["lockers"]} if locks else set()
    alive: list[int] = []

    def responded(_completion: Any, _result: int, acks: Any, _timeouts: Any) -> None:
        alive.extend(ack[0] for ack in acks or [])

    pool.aio_notify(header, responded, timeout_ms=NOTIFY_TIMEOUT_MS).wait_for_complete_and_cb()
    return [{"address": addresses.get(one, ""), "has_lock": f"client.{one}" in lockers} for one in alive]


def remove_snapshot(pool: Any, name: str, snapshot: str) -> None:
    with rbd.Image(pool, name) as image:
        image.remove_snap(snapshot)


def remove(pool: Any, name: str) -> None:
    with rbd.Image(pool, name) as image:
        snapshots = user_snapshots(image)
        for snapshot in filter(image.is_protected_snap, snapshots):
            finish(error=f"its snapshot {snapshot} is protected; see `rbd snap unprotect`")
        for snapshot in snapshots:
            image.remove_snap(snapshot)
    try:
        rbd.RBD().remove(pool, name)
    except rbd.ImageNotFound:
        # librbd also says that if a full pool cannot create the trash, through which images pass.
        with rbd.Image(pool, name) as image:
            image.resize(0)
        finish(error="its data is freed, and the rest is removed once the pool has room")


def data_pool(pool: Any) -> str | None:
    pool.set_namespace("")
    settings = {setting["name"]: setting["value"] for setting in rbd.RBD().config_list(pool)}
    return settings.get("rbd_default_data_pool") or None


def clone(pool: Any, name: str, parent: str, snapshot: str, data_pool: str | None = None) -> None:
    rbd.RBD().clone(pool, parent, snapshot, pool, name, data_pool=data_pool)


def rename(pool: Any, name: str, to: str) -> None:
    rbd.RBD().rename(pool, name, to)


def serve(pool: Any, idle_s: str) -> None:
    # Nobody reads it from here on.
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())
    while select.select([sys.stdin], [], [], int(idle_s))[0] and (line := sys.stdin.readline()):
        try:
            response = {"Ok": run(pool, *json.loads(line))}
        except (rados.Error, rbd.Error) as error:
            response = {"Err": describe(error)}
        print(json.dumps(response), flush=True)


def run(pool: Any, verb: str, *args: str) -> Any:
    functions = (size, taken, used, read, watchers, clients, remove_snapshot, remove, data_pool, clone, rename, serve)
    verbs: dict[str, Any] = {one.__name__: one for one in functions}
    return {"list": rbd.RBD().list, **verbs}[verb](pool, *args)


def describe(error: Exception) -> str:
    number = getattr(error, "errno", None) or errno.EIO
    return f"({number}) {os.strerror(number)}: {getattr(error, 'message', error)}"


def main(user: str, pool_name: str, namespace: str, verb: str, *args: str) -> None:
    cluster = rados.Rados(rados_id=user, conffile="/dev/null")
    cluster.conf_parse_env()
    cluster.conf_set("rbd_default_clone_format", "2")
    cluster.connect()
    try:
        pool = cluster.open_ioctx(pool_name)
    except rados.ObjectNotFound:
        finish(error=f"error opening pool {pool_name}: it does not exist")
    pool.set_namespace(namespace)
    # Without this, every request that counts as a write waits for room. Releases of Ceph differ in its name.
    for name in ("set_osdmap_full_try", "set_full_try"):
        getattr(pool, name, lambda: None)()
    finish(run(pool, verb, *args))


try:
    main(*sys.argv[1:])
except (rados.Error, rbd.Error) as error:
    finish(error=describe(error))
