"""The build hook that generates the package `dunlin.generated` from docs/openapi.json."""

import json
import subprocess
import sys
import tempfile
from pathlib import Path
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


def generate(folder: Path) -> Path:
    """Generates the package in that folder, and returns its path."""
    config, package = folder / "config.json", folder / "generated"
    config.write_text(json.dumps(GENERATOR_CONFIG))
    command = [sys.executable, "-m", "openapi_python_client", "generate", "--meta", "none", "--fail-on-warning"]
    subprocess.run([*command, "--path", DESCRIPTION, "--config", config, "--output-path", package], check=True)
    (package / DESCRIPTION.name).write_bytes(DESCRIPTION.read_bytes())
    return package


class Generate(BuildHookInterface[Any]):
    """Adds the generated package to the wheel."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self.folder = tempfile.TemporaryDirectory()
        build_data["force_include"][str(generate(Path(self.folder.name)))] = "dunlin/generated"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self.folder.cleanup()
