"""Compares raftkv with a replicated Valkey and with one Redis, under timed loads.

The servers take turns on each load, in alternating order. Valkey gets a turn for each way to wait
for a replica, and only its faster way is kept.
"""

from __future__ import annotations

import statistics
import sys
from collections.abc import Sequence
from functools import partial
from itertools import batched
from pathlib import Path

from tests.support.cluster.wire import Wire
from tests.tools.bench.harness.cost_workloads import Request, checked
from tests.tools.bench.harness.loads import TIMEOUT_S
from tests.tools.bench.harness.measuring import (
    Cost,
    Costs,
    charged,
    median,
    ratio,
    wait_for_snapshot,
)
from tests.tools.bench.harness.report import number, table
from tests.tools.bench.harness.rivals import Cluster, Rival
from tests.tools.bench.harness.timed_loads import Load

_FILL_DEPTH = 100


def _knows(server: Rival, load: Load) -> bool:
    """Whether the server has the load's commands; Redis needs modules for JSON and search."""
    with Wire(server.address) as wire:
        names = {request[0] for request in load.measured.requests}
        return not names or None not in wire.call("COMMAND", "INFO", *names)


def _fill(server: Rival, load: Load) -> None:
    with Wire(server.address, timeout_s=TIMEOUT_S) as wire:
        checked([wire.call("FLUSHALL")])
        for requests in batched(load.data(), _FILL_DEPTH, strict=False):
            checked(wire.pipeline(list(requests)))


def _turn(
    server: Rival, confirmation: Sequence[Request], load: Load, seconds: float, directory: Path
) -> Cost:
    if load.setting and isinstance(server, Cluster):
        with Wire(server.address) as wire:
            checked([wire.call("CONFIG", "SET", *load.setting)])
    cost = charged(server, partial(load.run, server, confirmation, seconds, directory))
    wait_for_snapshot(server)
    return cost


def compare(
    servers: Sequence[Rival], loads: Sequence[Load], rounds: int, seconds: float, directory: Path
) -> Costs:
    """Measure each load on every server that has its commands."""
    costs: Costs = {}
    held: dict[Rival, object] = {}
    for load in loads:
        ways: dict[tuple[Rival, tuple[Request, ...]], list[Cost]] = {}
        for server in (one for one in servers if _knows(one, load)):
            if held.get(server) is not load.data:
                _fill(server, load)
                wait_for_snapshot(server)
                held[server] = load.data
            for confirmation in server.confirmations[: None if load.measured.writes else 1]:
                ways[server, confirmation] = []
        for done in range(rounds):
            for way in list(ways)[:: -1 if done % 2 else 1]:
                ways[way].append(_turn(*way, load, seconds, directory))
        costs[load.name] = {
            server.name: max(own, key=lambda turns: statistics.median(one.rate for one in turns))
            for server in servers
            if (own := [turns for (other, _), turns in ways.items() if other is server])
        }
        rates = [f"{name} {median(turns, 'rate')}" for name, turns in costs[load.name].items()]
        print(f"{load.name}: {', '.join(rates)}", file=sys.stderr, flush=True)
    return costs


def tables(title: str, costs: Costs, servers: Sequence[Rival]) -> str:
    """Return the first server's rates beside the others', and then every server's costs."""
    first, *others = (server.name for server in servers)
    rates, details = [], []
    for load, turns in costs.items():
        spreads = [ratio(turns, first, other, "rate") for other in others]
        rates.append([
            load, median(turns[first], "rate"), median(turns[first], "p50_ms", 2),
            *(median(turns[other], "rate") if other in turns else "-" for other in others),
            *(spread.text() if spread else "-" for spread in spreads),
        ])  # fmt: skip
        for name, own in turns.items():
            relay_share = statistics.median(cost.relay_us * cost.rate / 1e4 for cost in own)
            details.append([
                load, name, *(median(own, one, 2) for one in ("p50_ms", "p99_ms")),
                *(median(own, one, 1) for one in ("leader_us", "follower_us", "gateway_us")),
                number(relay_share or None, 0),
            ])  # fmt: skip
    ratios = [f"÷ {other}" for other in others]
    used = ["leader, µs", "each follower, µs", "gateway, µs", "relay, % of a core"]
    return "\n".join([
        table([title, f"{first}, per second", "wait, ms", *others, *ratios], rates),
        table([title, "server", "p50, ms", "p99, ms", *used], details),
    ])  # fmt: skip
