#!/usr/bin/env python3
"""Checks that subscribers behind `raftkv gateway` miss no message in a failover.

    python tests/chaos/resumed_subscribers.py --faults 30 --seed 5900000

All clients log in as `app` over TLS, and have their default settings. redis-py (threads and
asyncio) and ioredis subscribe to channels, patterns, a shard channel and keyspace events, in RESP2
and RESP3. Socket.IO and Django Channels broadcast. Publishers use the gateway and each node, with
plain commands, MULTI and scripts. The leader is killed, stopped, frozen and silenced, and the
majority is away for 12 seconds.

No client of the gateway may see an error or a closed connection. Each subscriber must get every
acknowledged message once, in its publisher's order. Only a publisher at a node may repeat one,
once for each time that it resent it.

Needs channels-redis in PYTHON_OF_APPS, and ioredis, socket.io, socket.io-client and
@socket.io/redis-adapter in NODE_MODULES_OF_TESTS.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos import network
from tests.support.chaos.application import DefaultClients
from tests.support.chaos.deliveries import by_publisher, flaws
from tests.support.chaos.leader_faults import ClusterWithLinks, add_options, schedule, strike
from tests.support.chaos.script import Script
from tests.support.cluster.production import ProductionCluster

SETTINGS = ("notifications.keyspace_events=Esx", "limits.snapshot_log_bytes=1048576")
SUBSCRIBERS = [
    f"{kind}-resp{protocol}"
    for kind in ("listen", "thread", "asyncio", "ioredis")
    for protocol in (2, 3)
]
PUBLISHERS = ["channel", "pattern", "shard", "multi", "multi-alone", "script", "script-alone",
              "keyspace", "expired", "ioredis"]  # fmt: skip
# The subscriber of each framework, and its publisher.
FRAMEWORKS = {"socket.io": "broadcast", "channels": "group"}
_NUMBERED = re.compile(r"[\w-]+:\d+")


def subscribe(cluster: ProductionCluster, clients: DefaultClients, patience_s: float) -> None:
    clients.launch("subscribers.py")
    clients.launch("pubsub.js", "subscribe")

    def have_subscribed() -> bool:
        # redis-py does not wait for confirmations. These are its last subscriptions.
        leader = cluster.wait_for_leader()
        return (
            set(clients.lines("subscribed")) == {*SUBSCRIBERS, *FRAMEWORKS}
            and leader.call("PUBSUB", "SHARDNUMSUB", "shard")[1] == len(SUBSCRIBERS)
            and leader.call("PUBSUB", "NUMSUB", "asgi__group__chat")[1] == 1
        )

    cluster.wait_until(have_subscribed, "all have subscribed", patience_s)


def numbered(clients: DefaultClients, subscriber: str) -> list[str]:
    """Return a subscriber's messages, without the keyspace events of other applications."""
    return [line for line in clients.lines(subscriber) if _NUMBERED.fullmatch(line)]


def compare(
    clients: DefaultClients, sources: dict[str, list[str]]
) -> Iterator[tuple[str, str, list[int]]]:
    """Yield each flaw: who had it, its kind, and the numbers of the messages."""
    resent = by_publisher(clients.lines("resent"))
    for subscriber, publishers in sources.items():
        received = by_publisher(numbered(clients, subscriber))
        # Keys that expire together have no order.
        received["expired"].sort()
        for name in sorted({*publishers, *received}):
            sent = list(map(int, clients.lines(name))) if name in publishers else []
            for kind, numbers in flaws(sent, received[name], resent[name]).items():
                yield f"{subscriber} from {name}", kind, numbers


def judge(script: Script, clients: DefaultClients, sources: dict[str, list[str]]) -> str:
    due = sum(len(clients.lines(name)) for names in sources.values() for name in names)
    clients.wait_for(lambda: sum(len(set(numbered(clients, name))) for name in sources), due)
    totals, errors = Counter(lost=0, repeated=0, reordered=0), clients.lines("errors")
    for who, kind, numbers in compare(clients, sources):
        script.say(f"{who}: {len(numbers)} {kind}, first {numbers[:5]}")
        totals[kind] += len(numbers)
    for error in errors[:20]:
        script.say(error)
    figures = ", ".join(f"{count} {kind}" for kind, count in totals.items())
    summary = f"{len(errors)} errors or closed connections; of {due} deliveries, {figures}"
    assert not totals.total() + len(errors), summary
    return summary


class Messages:
    """Starts the subscribers and the publishers, and judges what has arrived."""

    def __init__(self, cluster: ProductionCluster, clients: DefaultClients) -> None:
        self._cluster, self._clients = cluster, clients
        direct = [node.id for node in cluster.nodes]
        self._resumed = [*PUBLISHERS, *FRAMEWORKS.values()]
        self.publishers = self._resumed + direct
        self._sources = dict.fromkeys(SUBSCRIBERS, PUBLISHERS + direct)
        self._sources |= {subscriber: [publisher] for subscriber, publisher in FRAMEWORKS.items()}

    def start(self, patience_s: float) -> None:
        subscribe(self._cluster, self._clients, patience_s)
        self._clients.launch("publishers.py")
        self._clients.launch("pubsub.js", "publish")
        self._clients.wait_for_progress(self.publishers)

    def wait_for_progress(self) -> None:
        """Wait for the clients of the gateway."""
        self._clients.wait_for_progress([*self._resumed, *self._sources])

    def judge(self, script: Script) -> str:
        self._clients.finish(self.publishers)
        return judge(script, self._clients, self._sources)


def run(script: Script) -> str:
    options, faults = script.arguments, 0
    with ClusterWithLinks(script.directory, script.profile, size=options.nodes, overrides=SETTINGS,
                          durable_pubsub=options.durable_pubsub) as cluster:  # fmt: skip
        cluster.start_upgraded()
        with DefaultClients(cluster, options.patience) as clients:
            messages = Messages(cluster, clients)
            messages.start(options.patience)
            for fault in schedule(script, options.only):
                clients.wait_for_progress(messages.publishers)
                done = strike(script, cluster, fault, messages.wait_for_progress)
                faults += 1
                script.say(f"{done}: {len(clients.lines('errors'))} errors")
            script.say(f"gateway: {(counts := cluster.gateway_counts())}")
            summary = messages.judge(script)
        cluster.wait_until_converged()
    return f"{counts.get('resumed', 0)} resumptions in {faults} faults, {summary}"


def main() -> int:
    network.enter()
    script = Script(__doc__, default_duration_s=0.0)
    add_options(script, faults=30)
    return script.main(run, None)


if __name__ == "__main__":
    sys.exit(main())
