#!/usr/bin/env python3
"""Checks that job queues behind `raftkv gateway` run every job exactly once.

    python tests/chaos/job_queues.py --kills 5 --seed 1 [--only sidekiq rq bullmq]

The libraries log in as `app` over TLS, with timeouts and job locks of 60 seconds. Each round adds a
backlog and kills the leader while the workers are in the middle of it. Jobs record their runs in a
file. No worker may exit, and the library must count every job as finished, so that it would repeat
none later. With `--via gateway`, which does not resume, the run should fail.

Needs `sidekiq` on PATH, RQ in PYTHON_OF_APPS, and BullMQ in NODE_MODULES_OF_TESTS.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.application import PYTHON, Application
from tests.support.chaos.retries import ask_leader
from tests.support.chaos.script import Script
from tests.support.cluster.processes import RealCluster
from tests.support.repo import ROOT


class Library(NamedTuple):
    """How to use one job queue.

    Attributes:
        producer: The command that adds a range of jobs.
        workers: The command of each worker process.
        backlog: Jobs for each round: a few seconds of work.
        at_once: How many jobs the workers run together.
        finished: The request for the library's own count of finished jobs.
    """

    producer: list[str | Path]
    workers: list[list[str | Path]]
    backlog: int
    at_once: int
    finished: tuple[str, str]


_PROGRAMS = ROOT / "tests" / "support" / "chaos" / "jobs"
_SIDEKIQ = _PROGRAMS / "sidekiq_jobs.rb"
_RQ = [PYTHON, _PROGRAMS / "rq_jobs.py"]
_BULLMQ = ["node", _PROGRAMS / "bullmq_jobs.js"]
LIBRARIES = {
    "sidekiq": Library(
        ["ruby", _SIDEKIQ],
        [["sidekiq", "--require", _SIDEKIQ]],
        4000,
        10,
        ("GET", "stat:processed"),
    ),
    "rq": Library(_RQ, [_RQ] * 4, 100, 4, ("ZCARD", "rq:finished:default")),
    "bullmq": Library(_BULLMQ, [_BULLMQ] * 2, 1000, 20, ("ZCARD", "bull:jobs:completed")),
}


class Jobs:
    """Starts the workers of one library, gives them jobs, and judges what they have done."""

    def __init__(self, application: Application, library: Library) -> None:
        self._application, self._library = application, library
        self._workers = [application.start(*command) for command in library.workers]
        self._producers: list[subprocess.Popen[bytes]] = []
        self._count = 0

    @property
    def waiting(self) -> int:
        return self._count - len(self._application.runs())

    def add(self, count: int, share: float) -> None:
        """Return once this share of the new jobs has run; with 0, at once."""
        application, first = self._application, self._count
        self._count += count
        self._producers.append(application.start(*self._library.producer, first, self._count))
        goal = first + count * share if share else 0
        ran = application.wait_for(lambda: len(application.runs()), goal)
        assert ran >= goal, f"only {ran} of {self._count} jobs have run"

    def judge(self, cluster: RealCluster, patience_s: float) -> str:
        """Return the figures, or raise unless every job ran exactly once."""
        finished = self._application.wait_for(
            lambda: int(ask_leader(cluster, [self._library.finished], at_once=1)[0] or 0),
            self._count,
        )
        exited = sum(one.poll() is not None for one in self._workers)
        failed = sum(one.wait(patience_s) != 0 for one in self._producers)
        runs = self._application.runs()
        lost, repeated = self._count - len(runs), runs.total() - len(runs)
        figures = (
            f"{self._count} jobs, {lost} never ran, {repeated} ran again, {finished} counted as "
            f"finished, {exited} workers exited, {failed} producers failed"
        )
        assert not any((lost, repeated, exited, failed, finished != self._count)), figures
        return figures


def work_through_kills(script: Script, cluster: RealCluster, library: Library) -> tuple[bool, str]:
    """Return whether every job ran exactly once, and the figures."""
    kills = 0
    with Application(cluster, script.arguments.patience) as application:
        jobs = Jobs(application, library)
        try:
            while kills < script.arguments.kills:
                leader = cluster.wait_for_leader()
                jobs.add(library.backlog, script.random.uniform(0.1, 0.5))
                leader.kill()
                kills += (waiting := jobs.waiting) > 0
                script.say(f"{cluster.directory.name}: kill {kills}, with {waiting} jobs waiting")
                cluster.wait_for_leader(other_than=leader)
                leader.start()
                cluster.wait_until_caught_up(leader)
            return True, f"{kills} kills, {jobs.judge(cluster, script.arguments.patience)}"
        except AssertionError as error:
            return False, f"{kills} kills, {error}"


def run(script: Script) -> str:
    verdicts, lines = [], []
    for name in script.arguments.only:
        (directory := script.directory / name).mkdir()
        with script.cluster(directory=directory) as cluster:
            cluster.start()
            is_ok, figures = work_through_kills(script, cluster, LIBRARIES[name])
            script.say(f"{name}: gateway: {cluster.gateway_counts()}")
        verdicts.append(is_ok)
        lines.append(f"{name}: {figures}")
        script.say(lines[-1])
    assert all(verdicts), "; ".join(lines)
    return "; ".join(lines)


def main(arguments: list[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=0.0)
    script.parser.set_defaults(via="resume")
    script.parser.add_argument("--only", nargs="+", choices=LIBRARIES, default=list(LIBRARIES))
    script.add_number("--kills", 5, "for each library")
    # Long enough for a library to recover a job whose lock has expired.
    script.add_number("--patience", 130.0, "give up after this time without progress", "SECONDS")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
