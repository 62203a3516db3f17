"""Judges the ledger of tests/chaos/live_move.py against what the store holds at the end.

A request that raised is in doubt: it may take effect once, at any later time, or never. Each check
yields one sentence for each violation. All times come from the machine's monotonic clock.
"""

from __future__ import annotations

import bisect
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple


class Request(NamedTuple):
    """One call of a client library, including the retries that the library hides."""

    operation: str
    subject: Any
    start_s: float
    end_s: float
    reply: Any = None
    error: str = ""

    @property
    def wait_s(self) -> float:
        return self.end_s - self.start_s


def acknowledged(requests: Iterable[Request], operation: str) -> list[Request]:
    return [one for one in requests if one.operation == operation and not one.error]


def check_counter(values: Iterable[int | None], final: int) -> Iterator[str]:
    """Check the values that successive increments gave; None stands for one in doubt."""
    last = in_doubt = 0
    # The final value is checked as if one more increment had followed.
    for value in (*values, final + 1):
        if value is None:
            in_doubt += 1
            continue
        extra = value - last - 1
        if extra < 0:
            yield f"{-extra} increments lost after the value {last}"
        elif extra > in_doubt:
            yield f"{extra - in_doubt} increments applied twice after the value {last}"
        last, in_doubt = value, max(0, in_doubt - max(0, extra))


def check_appends(requests: Sequence[Request], stored: Sequence[int]) -> Iterator[str]:
    """Check that a list or a stream has each acknowledged number once, and in order."""
    counts, sent = Counter(stored), {one.subject for one in requests}
    sure = {one.subject for one in acknowledged(requests, "write")}
    yield from (f"the write of {number} was lost" for number in sorted(sure - counts.keys()))
    for number, count in counts.items():
        if number not in sent:
            yield f"nobody wrote {number}"
        elif count > 1:
            yield f"the write of {number} was applied twice"
    order = [number for number in counts if number in sure]
    if order != sorted(order):
        yield "the writes are out of order"


def check_counter_reads(writes: Sequence[Request], reads: Sequence[Request]) -> Iterator[str]:
    """Check that each read saw the increments that were acknowledged before it began."""
    done = acknowledged(writes, "write")
    for read in acknowledged(reads, "read"):
        before = bisect.bisect_left(done, read.start_s, key=lambda one: one.end_s)
        if before and int(read.reply or 0) < done[before - 1].reply:
            yield f"stale read of {read.reply} after {done[before - 1].reply}"


def check_sessions(requests: Sequence[Request], final: Mapping[str, str | None]) -> Iterator[str]:
    """Check the reads of one thread, and the final values, against that thread's writes."""
    latest: dict[str, str] = {}
    in_doubt: defaultdict[str, set[str]] = defaultdict(set)

    def is_wrong(key: str, value: str | None) -> bool:
        return value != latest.get(key) and value not in in_doubt[key]

    for one in requests:
        if one.operation == "write":
            key, value = one.subject
            if one.error:
                in_doubt[key].add(str(value))
            else:
                latest[key] = str(value)
        elif not one.error and is_wrong(one.subject, one.reply):
            yield f"stale read of {one.reply} from {one.subject} after {latest.get(one.subject)}"
    for key, value in latest.items():
        if is_wrong(key, final.get(key)):
            yield f"the write of {value} to {key} was lost"


def check_locks(requests: Sequence[Request], final: int) -> Iterator[str]:
    """Check that no two holders overlapped, and that the guarded counter is exact."""
    holder = None
    events = [(one.end_s, one) for one in acknowledged(requests, "acquire")]
    events += [(one.start_s, one) for one in requests if one.operation == "release"]
    for _, one in sorted(events, key=lambda event: event[0]):
        if one.operation == "acquire":
            if holder:
                yield f"{one.subject} got the lock while {holder} held it"
            holder = one.subject
        elif one.subject == holder:
            holder = None
    writes = sorted((one for one in requests if one.operation == "write"), key=lambda w: w.start_s)
    yield from check_counter([None if one.error else one.subject for one in writes], final)


def check_deliveries(requests: Sequence[Request], ids: Iterable[str]) -> Iterator[str]:
    """Check that the group got each entry as new at most once, and never after its XACK."""
    new, pending = acknowledged(requests, "new"), acknowledged(requests, "pending")
    counts = Counter(entry for one in new for entry in one.reply)
    yield from (f"{entry} was new twice" for entry, count in counts.items() if count > 1)
    acks = reversed(acknowledged(requests, "ack"))
    acked_s = {entry: one.end_s for one in acks for entry in one.subject}
    for one in pending:
        counts.update(one.reply)
        for entry in one.reply:
            if acked_s.get(entry, one.start_s) < one.start_s:
                yield f"the XACK of {entry} was lost"
    yield from (f"{entry} was never delivered" for entry in ids if entry not in counts)


class Jobs:
    """Compares the jobs that were added with the lines `JOB TIME` that the workers wrote.

    Attributes:
        never_ran: The acknowledged jobs without a run.
        ran_twice: The jobs with several runs.
        delay_s: The longest time from adding a job to its first run.
    """

    def __init__(self, requests: Sequence[Request], runs: Iterable[str]) -> None:
        times: defaultdict[str, list[float]] = defaultdict(list)
        for job, at_s in map(str.split, runs):
            times[job].append(float(at_s))
        added = acknowledged(requests, "add")
        self.count = len(added)
        self.never_ran = [one.subject for one in added if one.subject not in times]
        self.ran_twice = [job for job, all_s in times.items() if len(all_s) > 1]
        delays = (min(times[one.subject]) - one.start_s for one in added if one.subject in times)
        self.delay_s = max(delays, default=0.0)


def error_kinds(lines: Iterable[str]) -> Counter[tuple[str, str]]:
    """Count the lines of the record `errors` by application and by text without numbers."""
    found = (re.fullmatch(r"\d\d:\d\d:\d\d (\S+): (.*)", line) for line in lines)
    numbers = re.compile(r"[0-9a-f-]{36}|0x[0-9a-f]+|\d+")
    return Counter((one[1], numbers.sub("N", one[2])[:160]) for one in found if one)
