"""A connection to a cluster, with what the generated functions lack: logins, paging, watches and waiting."""

import time
import warnings
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from types import TracebackType
from typing import Any, Protocol, Self, TypeVar, get_args
from urllib.parse import quote

import httpx

from .context import CONNECT_TIMEOUT_S, Context
from .description import list_path, spec_schema
from .errors import ApiError, DunlinError, Failed, ok
from .generated import AuthenticatedClient
from .generated.api.cluster import login, upload_blob
from .generated.api.images import create_image
from .generated.models import (
    Backup,
    Image,
    ImageFormat,
    ImageRequest,
    ImageSpec,
    LoginBody,
    Migration,
    Problem,
    RequestMetadata,
    Snapshot,
    Stored,
    Task,
    Vm,
    VmPhase,
)
from .generated.types import UNSET, File
from .merge import overlay
from .schema import Document
from .transport import Failover
from .watch import Change, changes

# The longest that a controller takes for a request: it gives transfers ten minutes.
READ_TIMEOUT_S = 610.0
# The largest page that the API returns.
PAGE_OBJECTS = 1000
# Default time limit for waiting: enough for a boot, or for copying a small disk.
WAIT_S = 600.0
# The last phases of tasks, migrations, snapshots and backups.
ENDED = {"Succeeded", "Ready", "Done", "Failed", "Cancelled", "Aborted", "Damaged", "Deleting"}
# Those that mean success. For a migration that is an outcome.
SUCCEEDED = {"Succeeded", "Ready", "moved"}


class Object(Protocol):
    """The model of a kind, such as `Vm`."""

    @property
    def metadata(self) -> Any: ...

    @classmethod
    def from_dict(cls, src_dict: Mapping[str, Any]) -> Self: ...


T = TypeVar("T", bound=Object)
Work = TypeVar("Work", Task, Migration, Snapshot, Backup)


class Cluster:
    """A connection to the controllers of a cluster. Generated functions take its `client`."""

    def __init__(self, context: Context | None = None, project: str | None = None) -> None:
        """Uses that context, or else the current one of the command line. With a project, all calls are within it."""
        context = context or Context.load()
        self.context = replace(context, project=project or context.project)
        self._http = httpx.Client(
            base_url="https://cluster.invalid",
            transport=Failover(self.context),
            headers={"Authorization": f"Bearer {self.context.token}"} if self.context.token else {},
            timeout=httpx.Timeout(READ_TIMEOUT_S, connect=CONNECT_TIMEOUT_S),
        )
        if self.context.project:
            self._http.headers["Dunlin-Project"] = self.context.project
        self.client = AuthenticatedClient(base_url="", token="").set_httpx_client(self._http)

    @classmethod
    def login(
        cls, context: Context, user: str, password: str, code: str | None = None, project: str | None = None
    ) -> Self:
        """Begins a session. The identity of the context is not used.

        With two-factor login, `code` is that of the authenticator app, or a recovery code.
        """
        anonymous = replace(context, certificate=None, token=None)
        with cls(replace(anonymous, project=None)) as cluster:
            body = LoginBody(user=user, password=password, code=code or UNSET)
            session = ok(login.sync(client=cluster.client, body=body))
        return cls(replace(anonymous, token=session.token or None), project)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections. A session stays valid."""
        self._http.close()

    def list(self, kind: type[T], **filters: str) -> Iterator[T]:
        """Yields the objects of a kind, all at one revision. Filters are parameters of the API, such as `search`."""
        return map(kind.from_dict, self.documents(kind.__name__, **filters))

    def documents(self, kind: str, **filters: str) -> Iterator[Document]:
        """The same as plain dicts."""
        query = {**filters, "limit": str(PAGE_OBJECTS)}
        while True:
            page = self._page(kind, query)
            yield from page["items"]
            if not page.get("next_page_token"):
                return
            query["page_token"] = page["next_page_token"]

    def _page(self, kind: str, query: dict[str, str]) -> Any:
        return _body(self._http.get(list_path(kind), params=query))

    def request(self, method: str, path: str, body: Document | None = None, *, dry_run: bool = False) -> Any:
        """Sends JSON, and returns that of the response. A PATCH is a merge patch. Warnings go to `warnings.warn`."""
        headers = {"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {}
        url = httpx.URL(path).copy_add_param("dry_run", "true") if dry_run else path
        response = self._http.request(method, url, json=body, headers=headers)
        for warning in response.headers.get_list("Dunlin-Warning"):
            warnings.warn(warning, stacklevel=2)
        return _body(response)

    def watch(
        self, *kinds: type[Object], after: int = 0, timeout_s: float = float("inf"), **filters: str
    ) -> Iterator[Change]:
        """Yields every change after a revision, in order. Raises TimeoutError when the time is over."""
        query = {**filters, "kinds": ",".join(kind.__name__ for kind in kinds)}
        return changes(self._http, query, after, time.monotonic() + timeout_s)

    def _states(self, awaited: T, timeout_s: float) -> Iterator[T]:
        """The present state of an object and each later one, until it is deleted."""
        kind, selector = type(awaited), f"metadata.name={awaited.metadata.name}"
        page = self._page(kind.__name__, {"field_selector": selector})
        now = [kind.from_dict(item) for item in page["items"] if item["metadata"]["uid"] == str(awaited.metadata.uid)]
        if not now:
            return
        yield now[0]
        for change in self.watch(kind, after=page["revision"], timeout_s=timeout_s, name=awaited.metadata.name):
            if change.object.metadata.uid == awaited.metadata.uid:
                if change.deleted:
                    return
                yield change.object

    def wait(self, awaited: T, until: Callable[[T], bool], timeout_s: float = WAIT_S) -> T:
        """Returns the object as soon as the condition holds. Raises Failed if it is deleted, or TimeoutError."""
        state = awaited
        try:
            for state in self._states(awaited, timeout_s):
                if until(state):
                    return state
        except TimeoutError:
            reason = getattr(getattr(state, "status", None), "message", None) or "it is not as wanted yet"
            raise TimeoutError(f"gave up on {_title(awaited)} after {timeout_s:g} s: {reason}") from None
        raise Failed(f"{_title(awaited)} was deleted")

    def wait_deleted(self, awaited: Object, timeout_s: float = WAIT_S) -> None:
        """Returns when the object is gone."""
        for _ in self._states(awaited, timeout_s):
            pass

    def wait_phase(self, vm: Vm, phase: VmPhase, timeout_s: float = WAIT_S) -> Vm:
        """Returns the VM in that phase. Raises Failed if the VM fails instead."""
        phases = {known.lower(): known for known in get_args(VmPhase)}
        if phase.lower() not in phases:
            raise ValueError(f"{phase!r} is not one of the phases {', '.join(phases.values())}")
        phase = phases[phase.lower()]
        # While its host is down, the phase is only the last known one.
        vm = self.wait(
            vm, lambda vm: vm.status.phase in (phase, "Failed") and vm.status.reason != "HostDown", timeout_s
        )
        if vm.status.phase != phase:
            raise Failed(f"{_title(vm)} has failed: {vm.status.message}")
        return vm

    def finish(self, work: Work, timeout_s: float = WAIT_S) -> Work:
        """Returns a task, migration, snapshot or backup when it has succeeded. Raises Failed if it ends otherwise."""
        work = self.wait(work, lambda work: work.status.phase in ENDED, timeout_s)
        outcome = work.status.outcome if isinstance(work, Migration) else work.status.phase
        if outcome not in SUCCEEDED:
            raise Failed(f"{_title(work)} has ended as {outcome}: {work.status.message}")
        return work

    def spec_from_template(self, template: str, changes: Document) -> Document:
        """The spec of a VM from `NAME` or `NAME:VERSION` of a template, with some fields changed."""
        name, _, number = template.partition(":")
        found = self.request("GET", f"{list_path('Template')}/{quote(name, safe='')}")["spec"]
        versions = [one for one in found["versions"] if number in ("", str(one["number"]))]
        if not versions:
            raise DunlinError(f"template {name} has no version {number}")
        spec = max(versions, key=lambda one: one["number"])["vm"]
        project = self.context.project or found.get("project") or spec.get("project")
        return dict(overlay(spec_schema("Vm"), spec, {"project": project, **changes}))

    def create_from_template(self, name: str, template: str, labels: Document | None = None, **changes: Any) -> Vm:
        """Creates a VM. Changes are fields of its spec, such as `power="running"`."""
        body = {"metadata": {"name": name, "labels": labels or {}}, "spec": self.spec_from_template(template, changes)}
        return Vm.from_dict(self.request("POST", list_path("Vm"), body))

    def upload(self, file: Path | str) -> Stored:
        """Uploads the data for an image."""
        try:
            with open(file, "rb") as data:
                return ok(upload_blob.sync(client=self.client, body=File(payload=data)))
        except OSError as error:
            raise DunlinError(f"cannot read {file}: {error.strerror}") from error

    def import_image(self, name: str, file: Path | str, format: ImageFormat, project: str | None = None) -> Image:
        """Uploads a file, and creates an image of it. It is public if no project is given or selected."""
        blob = self.upload(file)
        spec = ImageSpec(format_=format, sha256=blob.sha256, size_bytes=blob.size_bytes, source=Path(file).name)
        spec.project = project or UNSET
        image: Image = ok(create_image.sync(client=self.client, body=ImageRequest(RequestMetadata(name=name), spec)))
        return image


def _body(response: httpx.Response) -> Any:
    if response.is_error:
        raise ApiError(Problem.from_dict(response.json()))
    return response.json() if response.content else None


def _title(found: Object) -> str:
    return f"{type(found).__name__.lower()} {found.metadata.name}"
