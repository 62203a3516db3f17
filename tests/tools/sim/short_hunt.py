"""Checks that each planted bug fails a test of the default run.

    python -m tests.tools.sim.short_hunt --jobs 2 [--write]
    python -m pytest -p tests.tools.sim.short_hunt --plant N1 tests/unit/engine    # one, by hand

`short_hunt.json` names a failing test for each bug. If that test passes, the others are tried,
which takes minutes; `--write` records the one that fails.

This module is also the pytest plugin that plants a bug for a whole run. The bug affects only that
process, so tests of real nodes are left out.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import re
import subprocess
import sys
from collections.abc import Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from raftkv.engine.core import RaftCore
from tests.support.repo import ROOT
from tests.support.sim.planted.consensus import HINTS
from tests.support.sim.planted.registry import all_mutants

FINDERS = Path(__file__).with_suffix(".json")
# Fastest first, because the search ends at the first failing test.
ASKED = (
    "tests/unit/engine", "tests/unit/storage", "tests/unit/replica", "tests/unit/transport",
    "tests/unit/kv", "tests/unit/server", "tests/sim",
)  # fmt: skip
LIMIT_S = 1200
_FAILED = re.compile(r"^FAILED (tests/[^\s\[]+)", re.MULTILINE)
# When a mutant's own code raises one of these, the mutant is broken, not caught.
_ARTEFACTS = (AssertionError, AttributeError, LookupError, NameError, TypeError, ValueError)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--plant", choices=all_mutants(), metavar="NAME", help="run with a planted bug"
    )


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None]:
    try:
        return (yield)
    except _ARTEFACTS as error:
        raised_in = Path(pytest.ExceptionInfo.from_exception(error).traceback[-1].path)
        if raised_in.parent.name == "planted":
            pytest.skip(f"the mutant itself failed: {error!r}")
        raise


@pytest.fixture(autouse=True)
def _planted(request: pytest.FixtureRequest) -> Iterator[None]:
    name = request.config.getoption("--plant")
    with _planted_everywhere(name) if name else contextlib.nullcontext():
        yield


@contextlib.contextmanager
def _planted_everywhere(name: str) -> Iterator[None]:
    """Plant a bug, also for code that instantiates `RaftCore` directly."""
    HINTS.clear()
    with all_mutants()[name].plant() as core_class:

        def new(cls: type[RaftCore], **_: Any) -> RaftCore:
            return object.__new__(core_class if cls is RaftCore else cls)

        # This lasts until the process ends, because Python cannot restore a replaced `__new__`.
        RaftCore.__new__ = new
        yield


def finders() -> dict[str, str]:
    """Return the test that is known to fail for each bug."""
    return json.loads(FINDERS.read_text(encoding="utf-8"))


def first_failure(name: str, tests: Sequence[str]) -> str:
    """Return the first of these tests that fails with a bug; empty if none does, or none exists."""
    planted = ["-p", "tests.tools.sim.short_hunt", "--plant", name, "-p", "no:cacheprovider"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *planted, "-x", "-q", "-rf", "--tb=no", *tests],
        cwd=ROOT, capture_output=True, text=True, timeout=LIMIT_S, check=False,
        # A skip must not count as a failure that finds the bug.
        env={**os.environ, "RAFTKV_REQUIRE_TOOLS": "0"},
    )  # fmt: skip
    failed = _FAILED.search(done.stdout)
    return failed[1] if failed else ""


def _hunt(name: str) -> str:
    known = finders().get(name)
    return (known and first_failure(name, [known])) or first_failure(name, ASKED)


def main() -> int:
    """Run the short tests with each bug, and print which test catches it."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", action="append", choices=all_mutants(), metavar="NAME")
    parser.add_argument("--jobs", type=int, default=1, help="processes (%(default)s)")
    parser.add_argument("--write", action="store_true", help=f"write {FINDERS.name}")
    options = parser.parse_args()
    names = options.only or list(all_mutants())
    found = {}
    with ThreadPoolExecutor(options.jobs) as pool:
        for name, test in zip(names, pool.map(_hunt, names), strict=True):
            print(f"{name:22} {test or 'NOT FOUND'}", flush=True)
            if test:
                found[name] = test
    if options.write:
        known = finders() | found
        kept = {name: known[name] for name in all_mutants() if name in known}
        FINDERS.write_text(json.dumps(kept, indent=2) + "\n", encoding="utf-8")
    print(f"{len(found)} of {len(names)} planted bugs fail the short tests")
    return 0 if len(found) == len(names) else 1


if __name__ == "__main__":
    sys.exit(main())
