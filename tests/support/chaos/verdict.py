"""Checks the history that clients recorded, and writes the report.

A report is a folder with `history.jsonl`, `course.html` (faults and acknowledged operations over
time) and, if the history is not linearizable, `timeline.html` with its smallest failing part.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.chaos import timeline_page
from tests.support.chaos.load import Load, Recorder, now_us
from tests.support.chaos.retries import ask_leader
from tests.support.chaos.script import Script
from tests.support.cluster import writers
from tests.support.cluster.processes import RealCluster
from tests.support.linearizability import timeline
from tests.support.linearizability.checker import PART_SECONDS_MAX, CheckResult, check
from tests.support.linearizability.history import History, Outcome, value_of

_READ_AT_ONCE = 200
# Acknowledged writes that count as a steady flow, so that the next fault hits writes in flight.
_FLOWING_WRITES = 50


def add_report_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--report",
        type=Path,
        default=None,
        metavar="DIR",
        help="directory for the report (default: write one only on failure)",
    )


def report_directory(script: Script) -> Path:
    """Create the report directory, which is deleted with the data of a successful run."""
    directory = script.arguments.report or script.directory / "report"
    directory.mkdir(parents=True, exist_ok=True)
    return directory


def read_everything(cluster: RealCluster, load: Load) -> None:
    """Record a final read of every key; the cluster must be free of faults."""
    keys = list(load.keys.keys())
    called_us = now_us()
    replies = ask_leader(cluster, [("GET", key) for key in keys], at_once=_READ_AT_ONCE)
    for key, reply in zip(keys, replies, strict=True):
        load.recorder.add("final", "get", key, (), called_us, Outcome.OK, value_of(reply))


def wait_for_writes(cluster: RealCluster, load: Load | writers.Load) -> None:
    """Wait for a steady flow of writes; fail at once if a client has found a violation."""
    goal = load.acknowledged + _FLOWING_WRITES

    def flowing() -> bool:
        load.check_alive()
        return load.acknowledged >= goal

    cluster.wait_until(flowing, "writes are acknowledged")


def history_of(script: Script, recorder: Recorder) -> History:
    return History(operations=tuple(recorder.operations), comment=script.title)


def write_course(
    script: Script, load: Load, fault_spans: Sequence[timeline_page.FaultSpan], summary: str
) -> None:
    """Write the history, and plot faults and acknowledged operations over time."""
    directory = report_directory(script)
    recorder = load.recorder
    timeline_page.write(
        directory / "course.html", title=script.title, summary=summary,
        span_us=(load.started_us, load.ended_us), fault_spans=fault_spans,
        returned_us=[one.returned_us or 0 for one in recorder.operations
                     if one.outcome is Outcome.OK],
        written_us=recorder.acknowledged_us,
    )  # fmt: skip
    history_of(script, recorder).save(directory / "history.jsonl")


def judge(
    script: Script, recorder: Recorder, seconds_a_part: float = PART_SECONDS_MAX
) -> tuple[CheckResult, str]:
    """Check the history for linearizability, and draw the smallest failing part.

    Returns:
        The result and a one-line summary.
    """
    started_s = time.monotonic()
    result = check(history_of(script, recorder), seconds_a_part=seconds_a_part)
    if result.failing is not None:
        html = report_directory(script) / "timeline.html"
        timeline.write(html, [result.failing], comment=script.title)
    line = str(result).splitlines()[0]
    return result, f"history {line}, checked in {time.monotonic() - started_s:.0f} s"


def require_ok(script: Script, result: CheckResult, summary: str) -> None:
    """Fail if the history is not linearizable or could not be decided."""
    if not result.is_ok:
        raise AssertionError(
            f"the history is {result.verdict}: {' '.join(str(result).splitlines()[1:])} "
            f"(report: {report_directory(script)}); {summary}"
        )


class HistoryRecorder:
    """A few recording clients that run alongside a script's own load, as a context manager.

    Args:
        script: The parsed script; must have the `--report` option.
        cluster: A started cluster.
        clients: Number of clients.
    """

    def __init__(self, script: Script, cluster: RealCluster, *, clients: int = 5) -> None:
        self._script = script
        self._cluster = cluster
        self._fault_spans: list[timeline_page.FaultSpan] = []
        self._load = Load(
            cluster.entries, clients=clients, dice=random.Random(script.random.getrandbits(64)),
            think_s=0.01,
        )  # fmt: skip

    def __enter__(self) -> HistoryRecorder:
        self._load.__enter__()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            self._load.__exit__(kind)
        finally:
            write_course(self._script, self._load, self._fault_spans, "not checked")

    @contextlib.contextmanager
    def watching(self, name: str) -> Iterator[None]:
        """Mark the enclosed action in the report, and fail if a client has hit an error."""
        began_us = now_us()
        try:
            yield
        finally:
            self._fault_spans.append(timeline_page.FaultSpan(name, began_us, now_us()))
        self._load.check_alive()

    def judge(self) -> str:
        """Read every key once more, write the report, and check the history.

        Raises:
            AssertionError: The history is not linearizable, or could not be decided.
        """
        read_everything(self._cluster, self._load)
        result, verdict = judge(self._script, self._load.recorder)
        write_course(self._script, self._load, self._fault_spans, verdict)
        require_ok(self._script, result, verdict)
        return verdict
