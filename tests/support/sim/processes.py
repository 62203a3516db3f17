"""Runs a function on many inputs in several processes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from typing import TypeVar

Input = TypeVar("Input")
Output = TypeVar("Output")


def spread(
    function: Callable[[Input], Output],
    inputs: Iterable[Input],
    jobs: int,
    prepare: Callable[[], None] | None = None,
) -> Iterator[Output]:
    """Yield the results in the order of the inputs; closed early, it begins no further ones.

    Args:
        function: Of the top level of a module, like `prepare`.
        inputs: One a call.
        jobs: Number of processes.
        prepare: Called first in each process.
    """
    pool = ProcessPoolExecutor(jobs, get_context("spawn"), initializer=prepare)
    try:
        yield from pool.map(function, inputs, chunksize=1)
    finally:
        # Ctrl-C would have to wait for all that are left.
        pool.shutdown(cancel_futures=True)
