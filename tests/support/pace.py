"""Pytest plugin that speeds up `python -m pytest` on two cores.

Sets the number of workers and the order of files, and tunes bytecode caching and the garbage
collector. It does not select tests; the marks `slow` and `long` do.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Generator
from pathlib import Path

import pytest

# Two keep the processors busy while the third waits. Each costs 10 s to collect the tests.
WORKERS = 3
# Tests in these directories spend most of their time waiting.
_WAITING = ("tests/integration/", "tests/unit/cli/", "tests/unit/client/")
# Spread the waiting files over this share of the run, so that it ends with short files.
_WAITING_SHARE = 0.8
# With Python's default of 700, the collector repeatedly scans the test list or a test's store while
# it is being built.
_OBJECTS_PER_COLLECTION = 50_000

# Container images often forbid bytecode. Every worker and every process that a test starts
# would then compile the package again, which takes a quarter of the run.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
gc.set_threshold(_OBJECTS_PER_COLLECTION)


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, int, int]:
    """Run the full suite in parallel if pytest-xdist is installed, and selected tests serially.

    The tests of a file share fixtures, so they all run in one process.
    """
    option = config.option
    if _worker_number(config) is None and config.pluginmanager.hasplugin("xdist"):
        if option.numprocesses is None and _is_whole_run(config) and not option.usepdb:
            option.numprocesses = WORKERS
        if option.numprocesses and option.dist == "no":
            option.dist = "loadfile"
            option.loadscopereorder = False
    return (yield)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare the default run the import of files whose tests it would all deselect."""
    is_default = _is_whole_run(config) and config.option.markexpr == "not slow and not long"
    if is_default and collection_path.match("test_*.py"):
        return b"\npytestmark = pytest.mark.slow\n" in collection_path.read_bytes() or None
    return None


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Start each worker at a different file of a directory, so that they share the compiling."""
    report = yield
    config = collector.config
    number = _worker_number(config)
    if number and isinstance(collector, pytest.Dir) and _is_whole_run(config):
        first = len(report.result) * number // WORKERS
        report.result[:] = report.result[first:] + report.result[:first]
    return report


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Mix the files that wait with those that compute, in the same order for every worker."""
    if not _is_whole_run(config):
        return
    files = {item.path for item in items}
    waiting = {path for path in files if _waits(path.relative_to(config.rootpath))}
    places = _spread(waiting, _WAITING_SHARE) | _spread(files - waiting, 1.0)
    items.sort(key=lambda item: (places[item.path], item.path))


@pytest.fixture(scope="module", autouse=True)
def _short_collections() -> None:
    """Exclude collected tests from garbage collection, which would take a tenth of the time."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(_OBJECTS_PER_COLLECTION)


def _waits(path: Path) -> bool:
    return path.as_posix().startswith(_WAITING)


def _spread(files: set[Path], share: float) -> dict[Path, float]:
    """Give each file a position between 0 and `share`, in name order."""
    return {path: share * number / len(files) for number, path in enumerate(sorted(files))}


def _is_whole_run(config: pytest.Config) -> bool:
    return config.args_source is pytest.Config.ArgsSource.TESTPATHS


def _worker_number(config: pytest.Config) -> int | None:
    worker = getattr(config, "workerinput", None)
    return None if worker is None else int(worker["workerid"].removeprefix("gw"))
