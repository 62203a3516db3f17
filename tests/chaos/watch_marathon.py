#!/usr/bin/env python3
"""Watches from revision 1 while leaders are killed and a node installs a snapshot.

    python tests/chaos/watch_marathon.py --events 100000 --kills 5 --seed 1

Clients write continuously. One watch follows the whole history, moving between nodes as needed, and
must receive every revision once and in order. Between kills, one follower stays down until it needs
a snapshot. Once it has installed that, two more watches start on it, from revision 1 and from the
middle, and must receive the same events. At the end the history is compacted, and a watch from
before the oldest revision must fail with an error that names that revision.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import contextlib
import sys
import threading
import time
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from raftkv import Change, Client, CompactedError, RequestError
from tests.support.chaos.script import FINDS_THE_LEADER, Script
from tests.support.cluster.processes import SMALL_SEGMENTS, ClusterNode, RealCluster
from tests.support.threads import Threads

HISTORY = ("limits.history_revisions=200000", "limits.history_bytes_max=268435456")
PIPELINE = 50
WRITERS = 2
WAIT_S = 600.0


class Writers(Threads):
    """Clients that set keys, one revision each, until they are stopped."""

    def __init__(self, addresses: list[str]) -> None:
        self._addresses = addresses
        super().__init__([partial(self._write, number) for number in range(WRITERS)], WAIT_S)

    def _write(self, number: int) -> None:
        count = 0
        with Client(self._addresses, deadline_s=WAIT_S) as client:
            while not self.ended.is_set():
                pipeline = client.pipeline()
                for _ in range(PIPELINE):
                    count += 1
                    pipeline.set(f"writer:{number}:{count % 1000}", f"{number}:{count}")
                # The revisions show which of these writes a killed leader committed.
                pipeline.execute(raise_first=False)


class Spectator:
    """A watch in its own thread, and the events that it received.

    Attributes:
        seen: Keys and values of the events, by revision.
        last: Revision of the newest change.
        defect: Why the watch ended early.
    """

    def __init__(self, client: Client[bytes], first: int) -> None:
        self.first = first
        self.seen: list[list[tuple[bytes, bytes | None]]] = []
        self.last = first - 1
        self.defect = ""
        self._watch = client.watch(prefix="", from_revision=first)
        self._thread = threading.Thread(target=self._look, daemon=True)
        self._thread.start()

    def _look(self) -> None:
        try:
            for change in self._watch:
                self._note(change)
        except (AssertionError, RequestError) as error:
            self.defect = str(error)

    def _note(self, change: Change[bytes]) -> None:
        assert change.revision == self.last + 1, f"{change.revision} came after {self.last}"
        self.seen.append([(event.key, event.value) for event in change.events])
        self.last = change.revision

    def stop(self) -> None:
        self._watch.close()
        self._thread.join(WAIT_S)


class Marathon:
    """One watch run on one cluster.

    Attributes:
        kills: Number of killed leaders.
        spectators: The watches, by where they run.
    """

    def __init__(self, script: Script, cluster: RealCluster) -> None:
        self.kills = 0
        self.spectators: dict[str, Spectator] = {}
        self._script = script
        self._cluster = cluster
        self._client = Client(cluster.urls, deadline_s=WAIT_S)

    def watch(self, name: str, first: int, node: ClusterNode | None = None) -> None:
        client = self._client if node is None else self._client.node(node.client)
        self.spectators[name] = Spectator(client, first)

    def wait_for(self, name: str, revision: int) -> None:
        """Wait until a watch has reached a revision."""

        def come() -> bool:
            spectator = self.spectators[name]
            assert not spectator.defect, f"{name}: {spectator.defect}"
            return spectator.last >= revision

        self._cluster.wait_until(come, f"{name} sees revision {revision}", WAIT_S)

    def kill_leader(self) -> None:
        self._cluster.fail_over()
        self.kills += 1

    def feed_by_snapshot(self) -> ClusterNode:
        """Keep a follower down until the others have dropped the log that it needs."""
        fed = self._cluster.followers()[0]
        fed.kill()
        # The node's log grew until it stopped; only the leader's is sure to be as long.
        leader = self._cluster.wait_for_leader()
        status = self._cluster.wait_until(leader.status, f"{leader.id} answers")
        index = status["last_index"] + 1
        self._cluster.wait_until(
            lambda: self._cluster.has_dropped(index),
            f"the log up to index {index} is dropped",
            WAIT_S,
        )
        before = fed.log_text().count("snapshot_installed")
        fed.start()

        def installed() -> bool:
            return fed.log_text().count("snapshot_installed") > before

        self._cluster.wait_until(installed, f"{fed.id} installs a snapshot", WAIT_S)
        return fed

    def check_equal(self) -> None:
        """Check that every watch received the same events as the first."""
        everything = self.spectators["anywhere"]
        for name, spectator in self.spectators.items():
            assert not spectator.defect, f"{name}: {spectator.defect}"
            part = everything.seen[spectator.first - 1 :]
            assert spectator.seen == part, f"{name} received different events"

    def check_compacted(self) -> int:
        """Compact the history, and request a compacted revision from every node."""
        self._client.flushall()
        self._client.set("behind", "the cut")
        (oldest,) = self._client.execute("KV", "REVISIONS", "behind")
        for node in self._cluster.nodes:
            self._cluster.wait_until_caught_up(node)
            for first in (1, oldest - 1):
                try:
                    self._client.node(node.client).watch(prefix="", from_revision=first)
                except CompactedError as error:
                    assert error.oldest == oldest, f"{node.id} names {error.oldest}"
                else:
                    raise AssertionError(f"{node.id} watches from {first}; {oldest} is the oldest")
        return int(oldest)

    def close(self) -> None:
        for spectator in self.spectators.values():
            spectator.stop()
        self._client.close()


def run(script: Script) -> str:
    goal: int = script.arguments.events
    # A snapshot holds the whole history, so take a few rather than hundreds.
    log = (f"limits.snapshot_log_bytes={max(65536, 10 * goal)}", "limits.snapshot_keep_log_bytes=0")
    with script.cluster(*HISTORY, *log, *SMALL_SEGMENTS) as cluster:
        cluster.start()
        with contextlib.closing(Marathon(script, cluster)) as marathon:
            return _race(script, cluster, marathon)


def _race(script: Script, cluster: RealCluster, marathon: Marathon) -> str:
    goal: int = script.arguments.events
    kills: int = script.arguments.kills
    started_s = time.monotonic()
    with Writers(cluster.urls):
        marathon.watch("anywhere", 1)
        for number in range(1, kills + 1):
            marathon.wait_for("anywhere", goal * number // (kills + 2))
            marathon.kill_leader()
            script.say(f"kill {number}: revision {marathon.spectators['anywhere'].last}")
        fed = marathon.feed_by_snapshot()
        middle = marathon.spectators["anywhere"].last // 2
        marathon.watch("fed node, from 1", 1, fed)
        marathon.watch("fed node, from the middle", middle, fed)
        script.say(f"{fed.id} installed a snapshot; watching it from 1 and {middle}")
        marathon.wait_for("anywhere", goal)
    took_s = time.monotonic() - started_s
    cluster.wait_until_converged()
    newest = revision_of(cluster)
    for name in marathon.spectators:
        marathon.wait_for(name, newest)
    for spectator in marathon.spectators.values():
        spectator.stop()
    marathon.check_equal()
    oldest = marathon.check_compacted()
    return (
        f"{newest} revisions in {took_s:.0f} s, {marathon.kills} leaders killed; each seen "
        f"once and in order, from 1 and from {middle} on {fed.id} after its snapshot; "
        f"every node rejects watches from before {oldest}"
    )


def revision_of(cluster: RealCluster) -> int:
    """Return the newest revision of the cluster."""
    reply = cluster.wait_for_leader().call("KV", "HISTORY")
    return int(dict(zip(reply[::2], reply[1::2], strict=True))[b"newest"])


def main(arguments: list[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=0.0, no_via=FINDS_THE_LEADER)
    script.add_number("--events", 100_000, "minimum number of changes")
    script.add_number("--kills", 5, "leader kills")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
