"""The exceptions of this package."""

from typing import TypeVar

from .generated.models import Problem

T = TypeVar("T")


class DunlinError(Exception):
    """The base of all exceptions of this package."""


class ContextError(DunlinError):
    """The context file, or a context in it, cannot be used."""


class Unreachable(DunlinError):
    """No controller has responded."""


class Failed(DunlinError):
    """An awaited object has failed, or was deleted."""


class ApiError(DunlinError):
    """The cluster has refused a request."""

    def __init__(self, problem: Problem) -> None:
        super().__init__(f"{problem.code}: {problem.detail}")
        self.problem = problem


def ok(result: T | Problem | None) -> T:
    """Returns the result of a generated function, or raises its problem."""
    if isinstance(result, Problem):
        raise ApiError(result)
    if result is None:
        raise DunlinError("the response has no body")
    return result
