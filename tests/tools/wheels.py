"""Checks that raftkv installs without a compiler wherever its classifiers say that it runs.

    python -m tests.tools.wheels [PIP OPTION]...

Downloads the dependencies as wheels for each Python version and platform, and exits with 1 if one
is missing. pip evaluates markers for the machine that it runs on, so they are evaluated here.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from typing import NamedTuple

from packaging.requirements import Requirement

from tests.support.repo import project

# Published as source only, but pure Python: it builds anywhere.
PURE_SOURCE = "pysyncobj"


class Platform(NamedTuple):
    """A platform's values in markers, and the wheel tags that it accepts."""

    system: str
    machine: str
    tags: tuple[str, ...]


def _glibc(machine: str) -> Platform:
    names = ("manylinux_2_28", "manylinux_2_17", "manylinux2014")
    return Platform("linux", machine, tuple(f"{name}_{machine}" for name in names))


def _musl(machine: str) -> Platform:
    return Platform("linux", machine, (f"musllinux_1_2_{machine}", f"musllinux_1_1_{machine}"))


PLATFORMS = {
    "glibc x86-64": _glibc("x86_64"),
    "glibc ARM64": _glibc("aarch64"),
    "musl x86-64": _musl("x86_64"),
    "musl ARM64": _musl("aarch64"),
    "macOS x86-64": Platform("darwin", "x86_64", ("macosx_13_0_x86_64",)),
    "macOS ARM64": Platform("darwin", "arm64", ("macosx_13_0_arm64",)),
}


def python_versions() -> list[str]:
    """Return the versions that the classifiers name."""
    classifiers = "\n".join(project()["project"]["classifiers"])
    return re.findall(r"Python :: (3\.\d+)$", classifiers, re.MULTILINE)


def requirements(python: str, platform: Platform) -> list[Requirement]:
    """Return the dependencies whose markers hold for this Python version and platform."""
    environment = {
        "python_version": python,
        "sys_platform": platform.system,
        "platform_machine": platform.machine,
    }
    declared = map(Requirement, project()["project"]["dependencies"])
    return [one for one in declared if one.marker is None or one.marker.evaluate(environment)]


def download(python: str, platform: Platform, directory: str, options: list[str]) -> str:
    """Download the wheels; return pip's last error, or an empty string."""
    wanted = [one for one in requirements(python, platform) if one.name != PURE_SOURCE]
    command = [
        sys.executable, "-m", "pip", "download", "--quiet", "--only-binary", ":all:",
        "--dest", directory, "--python-version", python,
        *(f"--platform={tag}" for tag in platform.tags),
        *options, *(f"{one.name}{one.specifier}" for one in wanted),
    ]  # fmt: skip
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.stderr.strip().rpartition("\n")[2] or "pip failed" if done.returncode else ""


def main() -> int:
    failed = False
    with tempfile.TemporaryDirectory() as directory:
        for python in python_versions():
            for name, platform in PLATFORMS.items():
                problem = download(python, platform, directory, sys.argv[1:])
                print(f"Python {python}, {name}: {problem or 'ok'}", flush=True)
                failed = failed or bool(problem)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
