"""Hatchling's build hook: adds the extension modules to the wheel if RAFTKV_COMPILE is 1."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


def _is_requested() -> bool:
    value = os.environ.get("RAFTKV_COMPILE", "")
    if value not in ("", "0", "1"):
        sys.exit(f"error: RAFTKV_COMPILE must be 0 or 1, not {value!r}")
    return value == "1"


class CompileHook(BuildHookInterface):  # type: ignore[misc]
    """Builds outside the source tree, so that a later plain build is pure."""

    def dependencies(self) -> list[str]:
        return list(self.config["compiler-dependencies"]) if _is_requested() else []

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if not _is_requested():
            return
        if version == "editable":
            sys.exit("error: an editable installation cannot be compiled; unset RAFTKV_COMPILE")
        self._out = tempfile.TemporaryDirectory()
        path = os.pathsep.join(filter(None, [self.root, os.environ.get("PYTHONPATH")]))
        command = [sys.executable, "-B", "-m", "raftkv.compiler", self._out.name]
        if subprocess.call(command, cwd=self.root, env=os.environ | {"PYTHONPATH": path}):
            sys.exit("error: raftkv was not compiled; unset RAFTKV_COMPILE for the pure build")
        build_data["force_include"][os.path.join(self._out.name, "raftkv")] = "raftkv"
        build_data.update(pure_python=False, infer_tag=True)

    def finalize(self, *_: object) -> None:
        if _is_requested():
            self._out.cleanup()
