"""A client for the API of a Dunlin cluster. docs/python.md is its manual.

`dunlin.generated.api` has a module for each operation, and `dunlin.generated.models` a class for each schema.
"""

from .cluster import Cluster
from .context import Context
from .errors import ApiError, ContextError, DunlinError, Failed, Unreachable, ok
from .watch import Change

__all__ = ["ApiError", "Change", "Cluster", "Context", "ContextError", "DunlinError", "Failed", "Unreachable", "ok"]
