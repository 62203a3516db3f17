"""Checks that raftkv installs without a compiler wherever its classifiers say that it runs.

    python -m tests.tools.wheels [--newest] [PIP OPTION]...

Downloads the dependencies as wheels for each Python version and platform, and exits with 1 if one
is missing. The versions are those of tests/constraints.txt, as in the README, or with `--newest`
pip's choice. pip evaluates markers for the machine that it runs on, so they are evaluated here.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from packaging.requirements import Requirement

from tests.support.repo import ROOT, project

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


def _applying(lines: Iterable[str], python: str, platform: Platform) -> list[Requirement]:
    environment = {
        "python_version": python,
        "python_full_version": f"{python}.0",
        "sys_platform": platform.system,
        "platform_machine": platform.machine,
    }
    declared = map(Requirement, lines)
    return [one for one in declared if one.marker is None or one.marker.evaluate(environment)]


def requirements(python: str, platform: Platform) -> list[Requirement]:
    """Return the dependencies whose markers hold for this Python version and platform."""
    return _applying(project()["project"]["dependencies"], python, platform)


def pins(python: str, platform: Platform) -> list[Requirement]:
    """Return the constraints whose markers hold for this Python version and platform."""
    lines = (ROOT / "tests" / "constraints.txt").read_text().splitlines()
    return _applying((one for one in lines if not one.startswith("#")), python, platform)


def _without_markers(listed: Iterable[Requirement]) -> list[str]:
    return [f"{one.name}{one.specifier}" for one in listed if one.name != PURE_SOURCE]


def download(python: str, platform: Platform, options: list[str], *, is_pinned: bool) -> str:
    """Download a wheel of each dependency; return pip's errors, or an empty string."""
    with tempfile.TemporaryDirectory() as directory:
        constraints = Path(directory, "constraints.txt")
        pinned = _without_markers(pins(python, platform)) if is_pinned else []
        constraints.write_text("\n".join(pinned))
        command = [
            sys.executable, "-m", "pip", "download", "--quiet", "--only-binary", ":all:",
            "--dest", directory, "--constraint", str(constraints),
            "--python-version", python, *(f"--platform={tag}" for tag in platform.tags),
            *options, *_without_markers(requirements(python, platform)),
        ]  # fmt: skip
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    errors = " ".join(re.findall("^ERROR: (.{,200})", done.stderr, re.MULTILINE))
    return errors or done.stderr.strip() or "pip failed" if done.returncode else ""


def main() -> int:
    options = [one for one in sys.argv[1:] if one != "--newest"]
    failed = False
    for python in python_versions():
        for name, platform in PLATFORMS.items():
            problem = download(python, platform, options, is_pinned="--newest" not in sys.argv)
            print(f"Python {python}, {name}: {problem or 'ok'}", flush=True)
            failed = failed or bool(problem)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
