"""Linearizability checks for the client histories of `raftkv lab`.

Checking an arbitrary history is hard. The lab restricts itself to two workloads that can be checked
cheaply and exactly:

* A single-writer register. The writer writes 1, 2, 3, ... and moves to a new register after a write
  with an unknown outcome. A read must not return a value whose write has not started, miss a write
  acknowledged before the read began, or return an older value than an earlier read. (L. Lamport, On
  interprocess communication, 1986)
* A counter that all clients increment. The replies give the order.

Pure. Times are microseconds on one clock. An operation precedes another if it returned before the
other was called.
"""

from __future__ import annotations

import enum
from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple


class WriteOutcome(enum.Enum):
    """Outcome of a write, as the client saw it."""

    ACKNOWLEDGED = "acknowledged"
    REFUSED = "refused"  # definitely not executed
    UNKNOWN = "unknown"  # may have been executed, or may be later


class Write(NamedTuple):
    """A write to a register or a new key, with a unique value."""

    value: int
    called_us: int
    returned_us: int
    outcome: WriteOutcome


class RegisterRead(NamedTuple):
    """A completed read of a register; the value is 0 if the key did not exist."""

    value: int
    called_us: int
    returned_us: int


class Increment(NamedTuple):
    """An increment by one; `result` is valid only if it was acknowledged."""

    result: int
    called_us: int
    returned_us: int
    outcome: WriteOutcome


def register_problems(writes: Sequence[Write], reads: Sequence[RegisterRead]) -> list[str]:
    """Check the history of a register.

    Args:
        writes: The single writer's writes, in order, with ascending values. Only the last may have
            an unknown outcome.
        reads: All clients' reads, in any order.

    Returns:
        One message per violation; empty if and only if the history is linearizable.
    """
    assert all(one.outcome is not WriteOutcome.UNKNOWN for one in writes[:-1])
    effective = {one.value: one for one in writes if one.outcome is not WriteOutcome.REFUSED}
    acknowledged = [one for one in writes if one.outcome is WriteOutcome.ACKNOWLEDGED]
    returned_us = [one.returned_us for one in acknowledged]
    problems = []
    seen: list[tuple[int, int]] = [(-1, 0)]  # (return time, highest value read so far)
    for read in sorted(reads, key=lambda one: one.returned_us):
        seen.append((read.returned_us, max(read.value, seen[-1][1])))
    for read in reads:
        written = bisect_left(returned_us, read.called_us)
        least = acknowledged[written - 1].value if written else 0
        seen_before = seen[bisect_left(seen, (read.called_us, 0)) - 1][1]
        write = effective.get(read.value)
        if read.value and write is None:
            problems.append(f"a read returned {read.value}, which was refused or never written")
        elif write is not None and write.called_us > read.returned_us:
            problems.append(f"a read returned {read.value} before it was written")
        elif read.value < least:
            problems.append(f"a read returned {read.value} after {least} was acknowledged")
        elif read.value < seen_before:
            problems.append(f"a read returned {read.value} after {seen_before} had been read")
    return problems


def counter_problems(increments: Sequence[Increment], final: RegisterRead) -> list[str]:
    """Check the history of a counter.

    Args:
        increments: All clients' increments, in any order.
        final: A read that started after all of them.

    Returns:
        One message per violation; empty if and only if the history is linearizable.
    """
    answered = sorted(one for one in increments if one.outcome is WriteOutcome.ACKNOWLEDGED)
    results = [one.result for one in answered]
    problems = [
        f"two increments returned {one}" for one, other in pairwise(results) if one == other
    ]
    if results and results[-1] > final.value:
        problems.append(
            f"an increment returned {results[-1]}, but the final counter is {final.value}"
        )
    # For each result: the earliest return time among it and all greater results.
    limits_us = [final.returned_us]
    for one in reversed(answered):
        if one.called_us > limits_us[-1]:
            problems.append(
                f"an increment returned {one.result} after a greater value was returned"
            )
        limits_us.append(min(one.returned_us, limits_us[-1]))
    limits_us.reverse()
    known = set(results)
    missing = [value for value in range(1, final.value + 1) if value not in known]
    unknown_us = sorted(one.called_us for one in increments if one.outcome is WriteOutcome.UNKNOWN)
    if len(missing) > len(unknown_us):
        problems.append(
            f"the counter is {final.value}, but {len(results)} increments were acknowledged and "
            f"{len(unknown_us)} are unknown, so some were counted twice"
        )
    # Both lists ascend, so it is optimal to match the earliest unknown increment with the smallest
    # missing value.
    for value, called_us in zip(missing, unknown_us, strict=False):
        if called_us > limits_us[bisect_left(results, value)]:
            problems.append(f"the counter reached {value} before that increment was sent")
    return problems


def key_problems(writes: Sequence[Write], present: set[int], where: str) -> list[str]:
    """Report acknowledged writes that a node lacks, and rejected writes that it has.

    Args:
        writes: One write per key.
        present: Values of the keys that the node holds.
        where: Node id.
    """
    problems = []
    lost = [
        one
        for one in writes
        if one.outcome is WriteOutcome.ACKNOWLEDGED and one.value not in present
    ]
    ghosts = [one for one in writes if one.outcome is WriteOutcome.REFUSED and one.value in present]
    if lost:
        problems.append(f"{where} lacks {len(lost)} acknowledged writes (first: {lost[0].value})")
    if ghosts:
        problems.append(f"{where} holds {len(ghosts)} refused writes (first: {ghosts[0].value})")
    return problems


class Check(NamedTuple):
    """Result of one consistency check.

    Attributes:
        promise: The guarantee that was checked, with its figures.
        problems: Violations; empty if the check passed.
    """

    promise: str
    problems: tuple[str, ...]

    @property
    def holds(self) -> bool:
        """Whether the check passed."""
        return not self.problems
