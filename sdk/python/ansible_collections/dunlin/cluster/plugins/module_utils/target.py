"""The object of a task. Its name is looked up once, and all further requests have its uid."""

import warnings
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from dunlin import ApiError, Cluster, DunlinError
from dunlin.description import list_path, spec_schema
from dunlin.generated import models
from dunlin.merge import difference, overlay
from dunlin.schema import Document

# How often an update is merged again because the object has changed meanwhile. A starting VM changes about four times.
STALE_TRIES_MAX = 8


class Target:
    """In check mode every write is a dry run, and nothing is waited for."""

    def __init__(self, cluster: Cluster, kind: str, *, is_dry_run: bool, timeout_s: float) -> None:
        self.cluster, self.kind, self.is_dry_run, self.timeout_s = cluster, kind, is_dry_run, timeout_s
        self.is_changed = False
        # Empty: there is no such object.
        self.before: Document = {}
        self.now: Document = {}

    def related(self, kind: str, name: str) -> "Target":
        other = Target(self.cluster, kind, is_dry_run=self.is_dry_run, timeout_s=self.timeout_s)
        other.find(name)
        return other

    @property
    def uid(self) -> str:
        return str(self.now["metadata"]["uid"])

    def path(self, name: str | None = None) -> str:
        if self.kind == "Cluster":
            return "/v1/cluster"
        if name is not None and not name.strip(". "):
            raise DunlinError(f"{name!r} is not a name")
        return f"{list_path(self.kind)}/{quote(name or self.uid, safe='')}"

    def find(self, name: str) -> bool:
        try:
            self.before = self.now = self.cluster.request("GET", self.path(name))
        except ApiError as error:
            if error.problem.code != "not_found":
                raise
        return bool(self.now)

    def reload(self) -> None:
        if not self.is_dry_run:
            self.now = self.cluster.request("GET", self.path())

    def missing(self, message: str) -> None:
        """Fails because something does not exist, unless this is a check, in which no earlier task could create it."""
        if not self.is_dry_run:
            raise DunlinError(message)
        warnings.warn(f"{message}; this task fails unless an earlier one creates it", stacklevel=1)
        self.is_changed = True

    def write(self, method: str, path: str, body: Document | None = None) -> Any:
        """Returns the response. None: it has no body, or the dry run refers to something that is missing."""
        try:
            response = self.cluster.request(method, path, body, dry_run=self.is_dry_run)
        except ApiError as error:
            if not self.is_dry_run or error.problem.code != "not_found":
                raise
            self.missing(error.problem.detail)
            return None
        self.is_changed = True
        return response

    def create(self, name: str, labels: Document | None, spec: Document) -> None:
        schema, project = spec_schema(self.kind), self.cluster.context.project
        # A binding or an image without a project would be for the whole cluster.
        defaults = {"project": project} if "project" in schema.fields() else {}
        body = {
            "metadata": {"name": name, "labels": merged_labels({}, labels)},
            "spec": overlay(schema, defaults, spec),
        }
        self.now = self.write("POST", list_path(self.kind), body) or {}

    def update(self, labels: Document | None, spec: Document) -> None:
        self._refuse_other_project()
        for tries in range(1, STALE_TRIES_MAX + 1):
            try:
                return self._patch(labels, spec)
            except ApiError as error:
                if error.problem.code != "stale_revision" or tries == STALE_TRIES_MAX:
                    raise
            self.now = self.cluster.request("GET", self.path())

    def _patch(self, labels: Document | None, spec: Document) -> None:
        stored, was_changed, old = self.now, self.is_changed, _intent(self.now)
        new = {
            "labels": merged_labels(old["labels"], labels),
            "spec": overlay(spec_schema(self.kind), old["spec"], spec),
        }
        if not (patch := difference(old, new)):
            return
        metadata = {"labels": patch.get("labels", {}), "revision": stored["metadata"]["revision"]}
        if written := self.write("PATCH", self.path(), {"metadata": metadata, "spec": patch.get("spec", {})}):
            # The cluster normalises values and never shows secrets, so only its response tells what has changed.
            has_new_spec = written["metadata"]["generation"] != stored["metadata"]["generation"]
            self.now, self.is_changed = written, was_changed or has_new_spec or _intent(written) != old

    def _refuse_other_project(self) -> None:
        """Bindings, images and networks of the whole cluster are found from within every project."""
        selected, field = self.cluster.context.project, spec_schema(self.kind).fields().get("project")
        if selected and field and (own := self.now["spec"].get("project", field.own.get("default"))) != selected:
            owner = f"project {own}" if own else "the whole cluster"
            raise DunlinError(f"{self.now['metadata']['name']} belongs to {owner}, not to project {selected}")

    def check_deletion(self) -> None:
        self.cluster.request("DELETE", self.path(), dry_run=True)

    def delete(self) -> None:
        if not self.now:
            return
        self._refuse_other_project()
        self.write("DELETE", self.path())
        if not self.is_dry_run:
            self.cluster.wait_deleted(self.model(), self.timeout_s)
        self.now = {}

    def run_task(self, act: Document | str, on: tuple[str, str] | None = None) -> None:
        kind, name = on or (self.kind, self.uid)
        task = self.write("POST", "/v1/tasks", {"spec": {"kind": kind, "name": name, "act": act}})
        if not self.is_dry_run:
            self.cluster.finish(models.Task.from_dict(task), self.timeout_s)

    def model(self) -> Any:
        return getattr(models, self.kind).from_dict(self.now)

    def wait(self, until: Callable[[Document], object]) -> None:
        if not self.is_dry_run and not until(self.now):
            self.cluster.wait(self.model(), lambda found: bool(until(found.to_dict())), self.timeout_s)
            self.reload()

    def finish(self) -> None:
        """Waits until a snapshot or backup is complete."""
        if not self.is_dry_run:
            self.cluster.finish(self.model(), self.timeout_s)
            self.reload()

    def result(self) -> Document:
        diff = {"before": self.before and _intent(self.before), "after": self.now and _intent(self.now)}
        return {"changed": self.is_changed, "object": self.now or None} | ({"diff": diff} if self.is_changed else {})


def merged_labels(stored: Document, wanted: Document | None) -> dict[str, str]:
    """YAML reads some values as numbers or booleans."""
    labels = ((key, value) for key, value in (stored | (wanted or {})).items() if value is not None)
    return {key: str(value).lower() if isinstance(value, bool) else str(value) for key, value in labels}


def _intent(found: Document) -> Document:
    return {"labels": found["metadata"].get("labels", {}), "spec": found["spec"]}
