"""The build hook that generates `dunlin.generated` and the options of the Ansible modules from docs/openapi.json."""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from runpy import run_path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

DESCRIPTION = Path(__file__).resolve().parents[2] / "docs" / "openapi.json"
GENERATOR_CONFIG = {
    # Formatting would need ruff.
    "post_hooks": [],
    # Users write `"running"`, and a type checker finds a misspelling.
    "literal_enums": True,
    # The generator knows no other type of binary data.
    "content_type_overrides": {"image/png": "application/octet-stream"},
}
FRAGMENTS = "ansible_collections/dunlin/cluster/plugins/doc_fragments/specs.py"
# The kinds that have a module, with the fields of their specs that the module or the cluster sets.
NO_OPTIONS = {
    "Vm": {"project", "power", "next", "addresses", "ignored", "boot_once", "uefi_reset", "tpm_reset", "enrol_keys"},
    "Snapshot": {"vm", "vm_name"},
    "Backup": {"vm_name", "schedule", "utc_offset_min"},
    "Image": {"project", "source", "sha256", "size_bytes", "cloned_from"},
    "Host": {"cordoned"},
}
ANSIBLE_TYPES = {"string": "str", "integer": "int", "boolean": "bool", "array": "list", "object": "dict"}


def opened(schema: dict[str, Any]) -> dict[str, Any]:
    """A closed model would drop a misspelt field silently. An open one sends it, and the cluster names it."""
    return {key: value for key, value in schema.items() if key != "additionalProperties" or value is not False}


def amend(file: Path, pattern: str, replacement: str) -> None:
    """Changes generated code, where the generator has no setting."""
    text, count = re.subn(pattern, replacement, file.read_text(encoding="utf-8"))
    if not count:
        raise RuntimeError(f"{file} no longer has {pattern}")
    file.write_text(text, encoding="utf-8")


def generate(folder: Path) -> Path:
    """Generates the package in that folder, and returns its path."""
    config, package = folder / "config.json", folder / "generated"
    config.write_text(json.dumps(GENERATOR_CONFIG))
    description = folder / DESCRIPTION.name
    description.write_text(json.dumps(json.loads(DESCRIPTION.read_bytes(), object_hook=opened)))
    command = [sys.executable, "-m", "openapi_python_client", "generate", "--meta", "none", "--fail-on-warning"]
    subprocess.run([*command, "--path", description, "--config", config, "--output-path", package], check=True)
    (package / DESCRIPTION.name).write_bytes(DESCRIPTION.read_bytes())
    # `import *` would hide the client behind the model of that name.
    amend(package / "models/__init__.py", r'\n *"Cluster",', "")
    for file in package.glob("api/*/patch_*.py"):
        amend(file, r"body: +MergePatch", "body: dict[str, Any] | MergePatch")
        from_dict = r"body = MergePatch.from_dict(body) if isinstance(body, dict) else body\n    \g<0>"
        amend(file, r"if isinstance\(body, MergePatch\)", from_dict)
    return package


def generate_fragments(folder: Path) -> Path:
    """Writes a documentation fragment for each module, with an option for each field of its spec."""
    schema = run_path(str(Path(__file__).parent / "dunlin/schema.py"))["Schema"]
    description, lines = json.loads(DESCRIPTION.read_bytes()), ["class ModuleDocFragment:"]
    for kind, excluded in NO_OPTIONS.items():
        options = {
            name: {"description": field.own["description"], "type": ANSIBLE_TYPES.get(" ".join(field.types()), "raw")}
            for name, field in schema.of_spec(description, kind).fields().items()
            if name not in excluded
        }
        lines.append(f"    {kind.upper()} = {json.dumps({'options': options})!r}")
    file = folder / "specs.py"
    file.write_text("\n".join(lines) + "\n")
    return file


class Generate(BuildHookInterface[Any]):
    """Adds the generated files to the wheel."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self.folder = tempfile.TemporaryDirectory()
        build_data["force_include"][str(generate(Path(self.folder.name)))] = "dunlin/generated"
        build_data["force_include"][str(generate_fragments(Path(self.folder.name)))] = FRAGMENTS

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self.folder.cleanup()
