"""Pytest plugin that applies `long_except`, and reports skipped tests and slow unmarked ones.

With `RAFTKV_REQUIRE_TOOLS=1`, which `.ci/run` sets, a skip fails unless its reason is listed here.
A missing program or a shallow clone can then not look like success.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Generator
from fnmatch import fnmatchcase

import pytest

from raftkv.types.build import IS_COMPILED
from tests.support.programs import MISSING_SERVERS

# Processor time above which a test should be marked `slow`.
SLOW_S = 0.25
NEEDS_PURE = "needs the pure source"
_LISTED_MAX = 10
_CPU_S = "cpu_s"


def expected_skips() -> set[str]:
    """Return the reasons for a skip that `.ci/run` cannot remove on this machine."""
    reasons = {
        "atheris is not installed",  # it has no build for Python 3.15 yet
        "no IPv6 loopback on this machine",
        "the machine stalls too often for the default timeouts",
        "compared with no other interpreter; left out: nothing",
    }
    if shutil.which("micromamba") is None:
        reasons.update(MISSING_SERVERS.values())
    if IS_COMPILED:
        reasons.add(NEEDS_PURE)
    return reasons


# Read once, because tests change the environment.
_EXPECTED = expected_skips() if os.environ.get("RAFTKV_REQUIRE_TOOLS") == "1" else None


def _fail_unexpected_skip[Report: (pytest.TestReport, pytest.CollectReport)](
    report: Report,
) -> Report:
    if _EXPECTED is not None and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if reason not in _EXPECTED:
            report.outcome, report.longrepr = "failed", f"unexpected skip: {reason}"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return _fail_unexpected_skip((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return _fail_unexpected_skip((yield))


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem():
    """Mark as `long` the cases whose id matches no pattern of the test's `long_except`."""
    cases = yield
    if cases and isinstance(cases, list) and (mark := cases[0].get_closest_marker("long_except")):
        kept = set()
        for pattern in mark.args:
            matches = [case for case in cases if fnmatchcase(case.callspec.id, pattern)]
            assert matches, f"{cases[0].originalname} has no case {pattern}"
            kept.update(matches)
        for case in set(cases) - kept:
            case.add_marker("long")
    return cases


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    started_s = time.process_time()
    yield
    used_s = time.process_time() - started_s
    if used_s > SLOW_S and not any(map(item.get_closest_marker, ("slow", "long"))):
        item.user_properties.append((_CPU_S, used_s))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """List the slowest unmarked tests. They do not fail, because machines differ."""
    found = [
        (value, report.nodeid)
        for report in terminalreporter.stats.get("passed", [])
        for name, value in report.user_properties
        if name == _CPU_S
    ]
    if found:
        terminalreporter.section(f"{len(found)} unmarked tests over {SLOW_S} s of processor time")
        shown = None if terminalreporter.verbosity > 0 else _LISTED_MAX
        for used_s, name in sorted(found, reverse=True)[:shown]:
            terminalreporter.line(f"{used_s:.2f} s {name}")
