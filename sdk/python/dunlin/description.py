"""What this package has to know about operations, from the OpenAPI description that it was generated from."""

import json
import re
from functools import cache
from importlib.resources import files
from typing import Any

from .schema import Schema


@cache
def _description() -> Any:
    return json.loads(files("dunlin.generated").joinpath("openapi.json").read_bytes())


@cache
def _operations() -> list[tuple[str, str, dict[str, Any]]]:
    paths = _description()["paths"]
    return [(method.upper(), path, operation) for path in paths for method, operation in paths[path].items()]


@cache
def _idempotent() -> re.Pattern[str]:
    patterns = [
        f"{method} {re.sub('{[^}]*}', '[^/]+', path)}"
        for method, path, operation in _operations()
        if any(parameter["name"] == "Idempotency-Key" for parameter in operation.get("parameters", []))
    ]
    return re.compile("|".join(patterns))


def takes_key(method: str, path: str) -> bool:
    """Whether the operation takes an idempotency key."""
    return _idempotent().fullmatch(f"{method} {path}") is not None


def kind_named(text: str) -> str | None:
    """The kind that a text such as `SecurityGroup` or `security-group` stands for."""
    kinds: list[str] = _description()["components"]["schemas"]["Kind"]["enum"]
    return {kind.lower(): kind for kind in kinds}.get(re.sub("[-_ ]", "", text).lower())


def spec_schema(kind: str) -> Schema:
    """The schema of a kind's spec."""
    return Schema.of_spec(_description(), kind)


def list_path(kind: str) -> str:
    """The path that lists the objects of a kind, such as `Vm`."""
    paths = [path for _, path, operation in _operations() if operation["operationId"] == f"list_{kind.lower()}"]
    if not paths:
        raise TypeError(f"objects of the kind {kind} cannot be listed")
    return paths[0]
