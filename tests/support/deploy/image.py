"""Plays cluster-configs/container/Containerfile into a directory, without a container engine."""

from __future__ import annotations

import fnmatch
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.repo import ROOT

CONTAINERFILE = ROOT / "cluster-configs" / "container" / "Containerfile"
_BUILD_S = 900


def instructions():
    """Return the (keyword, argument) pairs."""
    lines = CONTAINERFILE.read_text().replace("\\\n", "").splitlines()
    return [tuple(line.split(" ", 1)) for line in lines if line and not line.startswith("#")]


def is_ignored(path):
    """Whether the ignore file keeps a path of the repository out of the build."""
    path = path.relative_to(ROOT)
    ignored = False
    for rule in Path(f"{CONTAINERFILE}.dockerignore").read_text().splitlines():
        if any(fnmatch.fnmatchcase(str(one), rule.lstrip("!")) for one in (path, *path.parents)):
            ignored = not rule.startswith("!")
    return ignored


class Image:
    """The last stage of the container file.

    Args:
        directory: Holds the files of each stage.
        installs: Run pip, which needs a package index. Otherwise the environment of the tests
            stands in for the one that pip would fill.
        arguments: Values that replace the defaults of `ARG`.
    """

    def __init__(self, directory, *, installs, arguments):
        self._arguments = arguments
        self._directory = directory
        self._installs = installs
        self.environment = {} if installs else {"PYTHONPATH": str(ROOT)}
        for keyword, argument in instructions():
            match keyword:
                case "FROM":
                    self.root = directory / (argument.partition(" AS ")[2] or "image")
                case "ENV":
                    self.environment.update([argument.split("=", 1)])
                case "USER":
                    self.user, self.group = map(int, argument.split(":"))
                case "ENTRYPOINT":
                    self.entrypoint = json.loads(argument)
                case "CMD":
                    self.command = json.loads(argument)
                case _:
                    assert keyword in ("ARG", "COPY", "RUN", "EXPOSE"), keyword
        # A program that pip has written names its interpreter by the path in the first stage.
        self.mounts = [(directory / "build", str(directory / "build"), True)] if installs else []

    def build(self):
        for keyword, argument in instructions():
            if keyword == "FROM":
                stage = self._directory / (argument.partition(" AS ")[2] or "image")
                (stage / "proc").mkdir(parents=True)
                for name in ("bin", "lib", "lib64"):
                    (stage / name).symlink_to(f"usr/{name}")
                variables = {}
            elif keyword == "ARG":
                name, default = argument.split("=", 1)
                variables[name] = self._arguments.get(name, default)
            elif keyword == "COPY":
                self._copy(stage, *argument.split())
            elif keyword == "RUN":
                self._run(stage, argument, variables)

    def _copy(self, stage, *words):
        *sources, target = words
        context = ROOT
        if sources[0].startswith("--from="):
            context = self._directory / sources.pop(0).removeprefix("--from=")
        destination = stage / target.lstrip("/")
        (destination if target.endswith("/") else destination.parent).mkdir(
            parents=True, exist_ok=True
        )

        def ignored(parent, names):
            return [name for name in names if context == ROOT and is_ignored(Path(parent, name))]

        for name in sources:
            source = context / name.lstrip("/")
            assert not ignored(source.parent, [source.name]), f"{name} is ignored"
            if source.is_dir() and not source.is_symlink():
                shutil.copytree(source, destination, symlinks=True, ignore=ignored)
            else:
                shutil.copy(source, destination, follow_symlinks=False)

    def _run(self, stage, script, variables):
        # There is no chroot here, so every absolute path is moved into the stage.
        script = re.sub(r"(?<=[\s'])/", f"{stage}/", script)
        if "pip install" in script and not self._installs:
            environment = Path(re.search(r"-m venv (\S+)", script)[1])
            environment.mkdir(parents=True)
            (environment / "bin").symlink_to(Path(sys.executable).parent)
            return
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        subprocess.run(
            ["sh", "-c", script], cwd=stage, env=os.environ | variables | {"PATH": path},
            check=True, timeout=_BUILD_S,
        )  # fmt: skip
