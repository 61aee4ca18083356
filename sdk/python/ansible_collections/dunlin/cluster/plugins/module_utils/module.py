"""Runs a module: reads its options, hides its secrets, connects, and reports the result."""

import warnings
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from runpy import run_path
from typing import Any

import dunlin
import yaml
from ansible.module_utils.basic import AnsibleModule
from dunlin import ApiError, Cluster, DunlinError
from dunlin.description import kind_named, spec_schema
from dunlin.schema import Document

from .connection import context_of
from .target import Target

SECRET_OPTIONS = ("token", "password", "secret")


class Module(AnsibleModule):
    def __init__(self, options: Document, kind: str | None) -> None:
        self._kind = kind
        for name, option in options.items():
            option.pop("description")
            option["no_log"] = name in SECRET_OPTIONS
        super().__init__(options, supports_check_mode=True)

    def _load_params(self) -> None:
        """`no_log` on an option would hide all of it, such as every disk name. This runs before anything is logged."""
        super()._load_params()
        kind = self._kind or kind_named(str(self.params.get("kind")))
        if kind:
            self.no_log_values.update(spec_schema(kind).secrets(self.params.get("spec", self.params)))


def run(documentation: str, work: Callable[[Target, Document], Document | None], kind: str | None = None) -> None:
    """Options are declared once, in the documentation. `work` gets their values, and returns further results."""
    declared = yaml.safe_load(documentation)
    fragments = {name: _fragment(name) for name in declared["extends_documentation_fragment"]}
    shared = {name: option for options in fragments.values() for name, option in options.items()}
    module = Module(shared | declared["options"], kind)
    params = dict(module.params)
    fields = fragments.get(f"dunlin.cluster.specs.{declared['module']}", {})
    params["spec"] = params.get("spec") or {name: params[name] for name in fields if params[name] is not None}
    warnings.showwarning = lambda message, *_, **__: module.warn(str(message))
    kind = kind or kind_named(params["kind"])
    result: Document = {}
    try:
        if not kind:
            raise DunlinError(f"kind: {params['kind']!r} is no kind of object, such as Vm, Volume or Project")
        with _connect(kind, params) as cluster:
            target = Target(cluster, kind, is_dry_run=module.check_mode, timeout_s=params.get("timeout_s", 0))
            try:
                result = work(target, params) or {}
            finally:
                result |= target.result()
    except ApiError as error:
        module.fail_json(msg=str(error), code=error.problem.code, **result)
    except (DunlinError, OSError) as error:
        module.fail_json(msg=str(error), **result)
    module.exit_json(**result)


def _connect(kind: str, params: Document) -> Cluster:
    context, named = context_of(params.get), params["spec"].get("project")
    if named and context.project and named != context.project:
        raise DunlinError(f"spec.project is {named}, but project {context.project} is selected")
    # Within its project, a name cannot lead to another tenant's object. A project itself may not exist yet.
    return Cluster(replace(context, project=None if kind == "Project" else context.project or named))


def _fragment(name: str) -> Any:
    """The options of `dunlin.cluster.FILE[.PART]`. Ansible does not send fragments along, but the SDK has them."""
    file, _, part = name.removeprefix("dunlin.cluster.").partition(".")
    path = Path(dunlin.__file__).parents[1] / f"ansible_collections/dunlin/cluster/plugins/doc_fragments/{file}.py"
    return yaml.safe_load(getattr(run_path(str(path))["ModuleDocFragment"], part.upper() or "DOCUMENTATION"))["options"]
