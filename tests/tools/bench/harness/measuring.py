"""Measures what one turn of a server costs, and compares the turns of several."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass

from tests.support.cluster.wire import Wire
from tests.tools.bench.harness.contenders import Contender
from tests.tools.bench.harness.cost_workloads import Timing
from tests.tools.bench.harness.loads import TIMEOUT_S
from tests.tools.bench.harness.report import Spread, number
from tests.tools.bench.harness.usage import processor_s

FOLLOWERS_APPLY_S = 0.1


@dataclass(frozen=True)
class Cost(Timing):
    """One turn of one server.

    Attributes:
        processor_us: Processor time of all its processes, per operation.
        leader_us: The share of its first process; for raftkv that is the leader.
        follower_us: That of each follower.
        gateway_us: That of all gateways together.
        relay_us: That of the relay, which `processor_us` leaves out.
    """

    processor_us: float
    leader_us: float
    follower_us: float = 0.0
    gateway_us: float = 0.0
    relay_us: float = 0.0


Costs = dict[str, dict[str, list[Cost]]]  # by workload and server, one per round


def processor_used(pids: Sequence[int], before: Sequence[float]) -> list[float]:
    return [processor_s(pid) - was for pid, was in zip(pids, before, strict=True)]


def charged(server: Contender, run: Callable[[], tuple[Timing, int]]) -> Cost:
    """Call `run`, which returns a timing and a count, and divide the processor time by that."""
    pids = [*server.pids(), *server.relay_pids]
    before = [processor_s(pid) for pid in pids]
    timing, count = run()
    time.sleep(FOLLOWERS_APPLY_S)
    used_us = [seconds * 1e6 / count for seconds in processor_used(pids, before)]
    relay_us = sum(used_us.pop() for _ in server.relay_pids)
    return Cost(
        **asdict(timing),
        processor_us=sum(used_us),
        leader_us=used_us[0],
        follower_us=statistics.fmean(used_us[1 : 1 + server.followers] or [0.0]),
        gateway_us=sum(used_us[len(used_us) - len(server.gateways) :]),
        relay_us=relay_us,
    )


def wait_for_snapshot(server: Contender) -> None:
    """Wait until the server is not writing a snapshot."""
    deadline = time.monotonic() + TIMEOUT_S
    with Wire(server.address) as wire:
        while b"_in_progress:1" in wire.call("INFO", "persistence"):
            if time.monotonic() > deadline:
                raise RuntimeError(f"{server.name} does not finish its snapshot")
            time.sleep(0.1)


def ratio(turns: dict[str, list[Cost]], upper: str, lower: str, metric: str) -> Spread | None:
    """Return one server's metric divided by another's, round by round; None if one lacks it."""
    if not all(name in turns and getattr(turns[name][0], metric) for name in (upper, lower)):
        return None
    pairs = zip(turns[upper], turns[lower], strict=True)
    return Spread.of([getattr(left, metric) / getattr(right, metric) for left, right in pairs])


def median(turns: Sequence[Cost], metric: str, digits: int = 0) -> str:
    return number(statistics.median(getattr(cost, metric) for cost in turns) or None, digits)
