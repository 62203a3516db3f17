"""Runs the C compiler."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from raftkv.compiler.generate import Generated

# Modules are compiled together, because their common header is large. Each unit takes about 1 GB.
_MODULES_PER_UNIT: Final = 22
_JOBS_MAX: Final = 4
_RUNS_ONCE: Final = re.compile(r"^\w+ (\w+__top_level__|CPyExec_\w+)\(.*\)( \{)?$", re.MULTILINE)
_UNOPTIMIZED: Final = '__attribute__((cold, optimize("O0")))'


class ToolchainError(Exception):
    """The C compiler is missing or has failed."""


def check(work: Path) -> None:
    """Fail early if this machine cannot build an extension.

    Raises:
        ToolchainError: Says what to install.
    """
    if sysconfig.get_config_var("Py_GIL_DISABLED"):
        raise ToolchainError("the compiled build does not support free-threaded Python")
    probe = work / "probe.c"
    probe.write_text("#include <Python.h>\n", encoding="utf-8")
    try:
        _compile(*_link_flags(), probe, "-o", work / "probe")
    except ToolchainError as error:
        raise ToolchainError(
            f"{error}\nThe compiled build needs gcc or clang, and Python's header files. "
            "On Debian and Ubuntu: apt install gcc libc6-dev. The header files must be those of "
            f"this Python, in {sysconfig.get_path('include')}"
        ) from None


def build(code: Generated, work: Path, out: Path) -> None:
    """Write the library and the extensions that load it to `out`, as a tree of packages."""
    includes = [f"-I{path}" for path in (*code.include_dirs, Path(__file__).parent)]
    sources = []
    for first in range(0, len(code.bodies), _MODULES_PER_UNIT):
        text = "".join(code.bodies[first : first + _MODULES_PER_UNIT])
        text = _RUNS_ONCE.sub(rf"{_UNOPTIMIZED} \g<0>", text)
        sources.append(work / f"unit{first}.c")
        sources[-1].write_text(f'#include "runtime.h"\n{text}', encoding="utf-8")
    sources += code.support
    jobs = [(*includes, "-c", path, "-o", path.with_suffix(".o")) for path in sources]
    jobs += [(*_link_flags(), path, "-o", _target(out, name)) for name, path in code.shims.items()]
    with ThreadPoolExecutor(min(os.cpu_count() or 1, _JOBS_MAX)) as pool:
        list(pool.map(lambda arguments: _compile(*arguments), jobs))
    objects = [path.with_suffix(".o") for path in sources]
    _compile(*_link_flags(), *objects, "-o", _target(out, code.library))


def _target(out: Path, module: str) -> Path:
    path = out / f"{module.replace('.', '/')}{sysconfig.get_config_var('EXT_SUFFIX')}"
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


def _words(variable: str) -> list[str]:
    return shlex.split(os.environ.get(variable, ""))


def _link_flags() -> list[str]:
    kind = ["-bundle", "-undefined", "dynamic_lookup"] if sys.platform == "darwin" else ["-shared"]
    return [*kind, *_words("LDFLAGS")]


def _compile(*arguments: str | Path) -> None:
    command: list[str | Path] = [
        *(_words("CC") or ["cc"]), "-O2", "-w", "-fPIC", "-fno-plt", "-fvisibility=hidden",
        "-DNDEBUG", f"-I{sysconfig.get_path('include')}", *_words("ARCHFLAGS"), *_words("CFLAGS"),
        # Last, so that they hold: every node must compute the same numbers as the interpreter.
        "-fwrapv", "-fno-fast-math", "-ffp-contract=off", *arguments,
    ]  # fmt: skip
    try:
        done = subprocess.run(command, capture_output=True, errors="replace", check=False)
    except OSError as error:
        raise ToolchainError(f"cannot run the C compiler {command[0]}: {error.strerror}") from None
    if done.returncode:
        raise ToolchainError(
            f"{command[0]} failed with exit code {done.returncode}:\n{done.stderr[-4000:].rstrip()}"
        )
