"""The faults that clients of `raftkv gateway` must not notice."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence

from tests.support.chaos.script import Script
from tests.support.cluster.processes import ClusterNode
from tests.support.cluster.production import ProductionCluster

FAULTS = ("kill", "stop", "freeze", "silence", "majority")
# Longer than the 10 s to which a maintenance notice raises redis-py's timeout.
MAJORITY_AWAY_S = 12.0


class ClusterWithLinks(ProductionCluster):
    needs_links = True


def add_options(script: Script, *, faults: int) -> None:
    """Add the options of the scripts that run clients with their default settings."""
    script.parser.set_defaults(via="resume")
    script.add_number("--faults", faults, f"minimum number; every {len(FAULTS)} include each kind")
    script.add_number("--patience", 60.0, "give up after this time without progress", "SECONDS")
    add = script.parser.add_argument
    add("--only", nargs="+", choices=FAULTS, default=FAULTS, help="the kinds of faults")
    add("--no-durable-pubsub", dest="durable_pubsub", action="store_false",
        help="turn the setting off; the run must fail")  # fmt: skip


def schedule(script: Script, kinds: Sequence[str]) -> Iterator[str]:
    """Yield the kinds in shuffled rounds, until --faults and --duration are reached."""
    count, order = 0, []
    while count < script.arguments.faults or not script.is_over:
        order = order or script.random.sample(kinds, len(kinds))
        yield order.pop()
        count += 1


def _disable(
    cluster: ProductionCluster, node: ClusterNode, fault: str, repairs: contextlib.ExitStack
) -> None:
    if fault in ("kill", "stop"):
        getattr(node, fault)()
        repairs.callback(node.start)
    elif fault == "freeze":
        node.pause()
        repairs.callback(node.resume)
    elif fault == "cut":
        cluster.links.cut(cluster.links.of(node.id))
        repairs.callback(cluster.links.restore)
    else:
        repairs.enter_context(cluster.links.silenced(node.id))


def strike(
    script: Script, cluster: ProductionCluster, fault: str, wait_for_clients: Callable[[], None],
    spared: ClusterNode | None = None,
) -> str:  # fmt: skip
    """Disable the leader until another leads, or any majority for a while; return what was done.

    If a majority is killed, the node `spared` is only frozen.
    """
    leader = cluster.wait_for_leader()
    time.sleep(script.random.uniform(0.0, 1.0))
    with contextlib.ExitStack() as repairs:
        if fault == "majority":
            nodes = [leader, *cluster.others(leader)]
            victims = script.random.sample(nodes, len(nodes) // 2 + 1)
            fault = script.random.choice(("kill", "freeze", "silence"))
            for node in victims:
                is_spared = node is spared and fault == "kill"
                _disable(cluster, node, "freeze" if is_spared else fault, repairs)
            time.sleep(MAJORITY_AWAY_S)
        else:
            victims = [leader]
            _disable(cluster, leader, fault, repairs)
            cluster.wait_for_leader(other_than=leader)
            # Otherwise the old leader may return while connections are still moving.
            if script.random.random() < 0.5:
                wait_for_clients()
    for node in victims:
        cluster.wait_until_caught_up(node)
    wait_for_clients()
    names = (f"{'leader' if node is leader else 'follower'} {node.id}" for node in victims)
    return f"{fault} {' and '.join(names)}"
