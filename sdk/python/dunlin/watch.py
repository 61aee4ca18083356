"""Watches: the changes of objects, as server-sent events."""

import json
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import httpx

from .errors import ApiError
from .generated import models
from .transport import RETRY_PAUSE_S


@dataclass(frozen=True)
class Change:
    """An object that was created, changed or deleted."""

    revision: int
    deleted: bool
    object: Any
    """An instance of the model of its kind, such as `Vm`."""


def changes(http: httpx.Client, query: dict[str, str], after: int, deadline: float) -> Iterator[Change]:
    """Yields each change once, and goes on at another controller if the connection ends.

    Raises TimeoutError at the deadline, which is a time of `time.monotonic`.
    """
    while True:
        try:
            for revision, complete in _revisions(http, {**query, "after_revision": str(after)}, deadline):
                after = revision
                yield from complete
        except httpx.TransportError:
            pass
        except ApiError as error:
            if not error.problem.retryable:
                raise
        _check(deadline)
        time.sleep(RETRY_PAUSE_S)


def _check(deadline: float) -> None:
    if time.monotonic() >= deadline:
        raise TimeoutError("the time limit of the watch is over")


def _revisions(http: httpx.Client, query: dict[str, str], deadline: float) -> Iterator[tuple[int, list[Change]]]:
    """The changes of each revision. Only the last event of a revision has an id, so they are held back until then."""
    read_s = min(http.timeout.read or float("inf"), max(deadline - time.monotonic(), RETRY_PAUSE_S))
    with http.stream("GET", "/v1/watch", params=query, timeout=httpx.Timeout(read_s)) as response:
        if response.is_error:
            raise ApiError(models.Problem.from_dict(json.loads(response.read())))
        pending: list[Change] = []
        for event in _events(response.iter_bytes()):
            data = json.loads(event["data"])
            if event["event"] == "error":
                raise ApiError(models.Problem.from_dict(data))
            if found := data.get("object"):
                model = getattr(models, found["kind"], None)
                # A kind that is newer than this package is left out.
                pending += (
                    [Change(data["revision"], data["type"] == "deleted", model.from_dict(found))] if model else []
                )
            if "id" in event:
                yield int(event["id"]), pending
                pending = []
            _check(deadline)


def _events(chunks: Iterator[bytes]) -> Iterator[dict[str, str]]:
    """Splits bytes, because `iter_lines` also splits at characters that JSON allows in a string, such as U+2028."""
    rest = b""
    for chunk in chunks:
        *events, rest = (rest + chunk).split(b"\n\n")
        for event in events:
            pairs = (line.partition(":") for line in event.decode().split("\n"))
            fields = {name: value.removeprefix(" ") for name, _, value in pairs}
            if "data" in fields:
                yield fields
