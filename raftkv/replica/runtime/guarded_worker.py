"""A worker wrapper that stops the node if a job's callback raises.

A callback continues work in progress, such as a half-written snapshot. If it fails because of a bug
or a lack of memory, that work would wait forever for a result that has already arrived, and the
node would silently continue without it. So the node stops, as it does if `Replica.turn` fails.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from raftkv.seams import Worker

T = TypeVar("T")


class GuardedWorker:
    """Implements `seams.Worker` by wrapping another worker."""

    def __init__(self, worker: Worker, fail: Callable[[BaseException], None]) -> None:
        """Pass every job to `worker`, and any exception from its callback to `fail`."""
        self._worker = worker
        self._fail = fail

    def submit(self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Run `job` on the worker, then `done` on the main thread."""
        self._worker.submit(job, partial(self._report, done))

    def _report(self, done: Callable[[Any], None], outcome: Any) -> None:
        try:
            done(outcome)
        except Exception as error:
            self._fail(error)
