"""Compiles the API's schema into the wheel, so that no generated code is checked in."""

import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Schema(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self.scratch = tempfile.TemporaryDirectory()
        schema = Path(self.scratch.name) / "schema.bin"
        sources = Path(self.root).parent / "proto" / "proto"
        files = sorted(str(path.relative_to(sources)) for path in sources.glob("boss/v1/*.proto"))
        options = ["-I.", "--include_imports", f"--descriptor_set_out={schema}"]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options, *files], cwd=sources, check=True)
        build_data["force_include"][str(schema)] = "boss_sdk/schema.bin"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self.scratch.cleanup()
