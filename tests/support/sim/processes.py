"""Runs a function on many inputs in several processes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context


def spread[Input, Output](
    function: Callable[[Input], Output],
    inputs: Iterable[Input],
    jobs: int,
    prepare: Callable[[], None] | None = None,
) -> Iterator[Output]:
    """Yield the results in input order. Closing the generator cancels pending calls.

    Args:
        function: Must be a module-level function, as must `prepare`.
        inputs: One per call.
        jobs: Number of processes.
        prepare: Called first in each process.
    """
    pool = ProcessPoolExecutor(jobs, get_context("spawn"), initializer=prepare)
    try:
        yield from pool.map(function, inputs, chunksize=1)
    finally:
        # Otherwise Ctrl-C would wait for all remaining calls.
        pool.shutdown(cancel_futures=True)
