"""Clients that watch keys while nodes crash, lag and install snapshots.

Each client is served by the production watch hub of its node. It resumes on another node after its
last received revision when the node fails, when it has missed too much, or at random. Events in
flight are lost with the connection. Some clients read slowly.

Every client must receive all watched changes once and in order. The reference is what the nodes
applied, which `histories_are_equal` keeps consistent. It is recorded per entry, because a later
entry of the same turn may flush the history while a slower node still sends the earlier changes.

Uses its own random generator, so the rest of a run does not depend on it.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple

import hiredis

from raftkv.kv.catalog.databases import database_of
from raftkv.kv.state.entries import is_string
from raftkv.kv.state.history.edits import type_name
from raftkv.kv.state.history.history import Change, CompactedError
from raftkv.kv.store import KvStore
from raftkv.server.push.key_watches import WatchHub
from raftkv.server.push.watch_index import KeyWatch
from tests.support.kv.edits import entry_after
from tests.support.sim.checks.invariants import Violation
from tests.support.sim.cluster import SimCluster
from tests.support.sim.node import SimNode

CLIENTS = 6
# Probabilities per turn of a node.
LEAVES, RECEIVES = 0.002, 0.5


class Pace(NamedTuple):
    """A client's behaviour, as probabilities per turn.

    Attributes:
        connects: A disconnected client connects to the node.
        stalls: It stops reading.
        reads_on: It resumes reading.
    """

    connects: float
    stalls: float
    reads_on: float


QUICK = Pace(connects=0.2, stalls=0.01, reads_on=0.1)
# Slow enough that the history is compacted before the client has read it.
SLOW = Pace(connects=0.01, stalls=0.3, reads_on=0.004)

TICK_MS = 50

# A key event: (kind, key, type, value, deadline, create revision, version).
_Event = tuple[Any, ...]
_WORDS = (b"put", b"delete", b"expire")


def _event_of(store: KvStore, change: Change) -> _Event:
    """Convert a change to the event that a client receives."""
    _, kind, key, _, _ = change
    after = entry_after(store, change)
    if after is None:
        return (_WORDS[kind], key, None, None, 0, 0, 0)
    value, deadline_ms, create_revision, _, version = after
    told = bytes(value) if is_string(value) else None
    name = type_name(value).encode()
    return (_WORDS[kind], key, name, told, deadline_ms, create_revision, version)


class _Client:
    """One client with one watch, which moves between nodes; implements `Watcher`.

    Attributes:
        received: Revision up to which it has received everything; None at first.
        node: The node that it is connected to.
    """

    def __init__(self, watchers: Watchers, number: int, key: bytes, *, is_prefix: bool) -> None:
        self._watchers = watchers
        self.protocol = 2 + number % 2
        self.values_bytes_max = 1 << 30
        self.name = f"client {number} of {'prefix ' if is_prefix else ''}{key!r}"
        self.key = key
        self.is_prefix = is_prefix
        self.pace = SLOW if number % 3 == 2 else QUICK
        self.received: int | None = None
        self.node: SimNode | None = None
        self.watch: KeyWatch | None = None
        self.is_writable = True
        self._under_way: list[bytes] = []
        self._reader = hiredis.Reader()

    def has_room(self) -> bool:
        return self.is_writable

    def push_parts(self, parts: list[bytes]) -> int:
        self._under_way += parts
        return sum(map(len, parts))

    def watch_ended(self, number: int) -> None:
        self.watch = None

    def connect(self, node: SimNode, hub: WatchHub) -> None:
        """Resume at a node, or start over if the node has compacted the needed changes."""
        first = None if self.received is None else self.received + 1
        self._reader = hiredis.Reader()
        self._under_way = []
        self.is_writable = True
        self.watch = KeyWatch(self, 1, self.key, is_prefix=self.is_prefix, previous=False)
        try:
            position = hub.add(self.watch, first)
        except CompactedError as error:
            self.missed(error.oldest + 1)
            first = None
            self.watch = KeyWatch(self, 1, self.key, is_prefix=self.is_prefix, previous=False)
            position = hub.add(self.watch, None)
        if first is None:
            self.received = position
        self.node = node

    def disconnect(self, hub: WatchHub | None) -> None:
        """Disconnect and lose the events in flight. `hub` is None if the node crashed."""
        if hub is not None and self.watch is not None:
            hub.remove(self.watch)
        self.node = self.watch = None
        self._under_way = []

    def receive(self) -> None:
        """Read the messages in flight."""
        for data in self._under_way:
            self._reader.feed(data)
        self._under_way = []
        while (message := self._reader.gets()) is not False:
            what, revision, *rest = message[2:] if self.protocol == 3 else message[2]
            if what == b"compacted":
                self.missed(revision)
            else:
                events = [tuple(event[:7]) for event in rest[0]] if rest else []
                self._told(revision, events, is_progress=what == b"progress")

    def missed(self, oldest: int) -> None:
        """Check that needed changes really were compacted, then start over."""
        counts = self._watchers
        counts.counts["watch_compacted"] += 1
        if self.received is None or oldest <= self.received + 1:
            raise Violation(
                f"{self.name} lost changes below {oldest} and needs those behind {self.received}",
                invariant="a_watch_ends_only_if_changes_are_gone",
            )
        self.received = None

    def _told(self, revision: int, events: list[_Event], *, is_progress: bool) -> None:
        checks = self._watchers.cluster.invariants.checks
        checks["watches_tell_everything_once_in_order"] += 1
        received = self.received
        assert received is not None
        if revision < received or (revision == received and not is_progress):
            raise self._broken(f"was told {revision} behind {received}")
        for passed in range(received + 1, revision + is_progress):
            if self._watchers.matching(passed, self.key, is_prefix=self.is_prefix):
                raise self._broken(f"was told {revision} and not {passed}, behind {received}")
        if not is_progress:
            wanted = self._watchers.matching(revision, self.key, is_prefix=self.is_prefix)
            if events != wanted:
                raise self._broken(f"was told {events} of {revision}, which is {wanted}")
            self._watchers.counts["watch_told"] += 1
        self.received = revision

    def _broken(self, detail: str) -> Violation:
        return Violation(f"{self.name} {detail}", invariant="watches_tell_everything_once_in_order")


class Watchers:
    """All watching clients of a run, and the events that they must receive.

    Create it before the first write: earlier changes are not recorded.

    Attributes:
        counts: Client events by name.
    """

    def __init__(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        self.counts: Counter[str] = Counter()
        self._random = random.Random(f"watches of seed {cluster.world.seed}")
        self._events: dict[int, list[_Event]] = {}
        self._newest = 0
        self._hubs: dict[str, tuple[int, WatchHub, float]] = {}
        self._is_calm = False
        wishes = [(b"", True), (b"", True), (b"k", True), (b"", True)]
        self._clients = [
            _Client(self, number, *wishes[number % 4][:1], is_prefix=wishes[number % 4][1])
            for number in range(CLIENTS)
        ]
        cluster.invariants.apply_listeners.append(self._note_history)
        cluster.turn_listeners.append(self._turned)
        cluster.crash_listeners.append(self._crashed)

    def matching(self, revision: int, key: bytes, *, is_prefix: bool) -> list[_Event]:
        """Return the events of a revision that match a watch, in order."""
        wanted: Callable[[bytes], bool] = key.__eq__
        if is_prefix:
            wanted = lambda other: other.startswith(key)  # noqa: E731 - beside its sibling
        # All watches are in database 0.
        events = self._events.get(revision, ())
        return [event for event in events if wanted(event[1]) and not database_of(event[1])]

    def finish(self, limit_ms: float = 30_000) -> None:
        """Stop disturbing the clients, and wait until each has received everything."""
        self._is_calm = True

        def told() -> bool:
            newest = max(self._events, default=0)
            return all((client.received or 0) >= newest for client in self._clients)

        self.cluster.run_until(told, limit_ms, invariant="a_watch_is_told_in_time")

    # ---- ------------------------------------------------------------------- events

    def _crashed(self, node: SimNode) -> None:
        self._hubs.pop(node.name, None)
        for client in self._clients:
            if client.node is node:
                client.disconnect(None)

    def _turned(self, node: SimNode) -> None:
        """After a node's turn, push new events and let the clients act."""
        hub = self._hub_of(node)
        hub.turn()
        chance = self._random.random
        for client in self._clients:
            if self._is_calm and node not in self.cluster.insiders():
                # The node is not a member. Real clients notice that from its staleness.
                if client.node is node:
                    client.disconnect(hub)
            elif client.node is None:
                if self._is_calm or chance() < client.pace.connects:
                    client.connect(node, hub)
                    self.counts["watch_connected"] += 1
            elif client.node is node:
                self._live(client, hub, chance)

    def _live(self, client: _Client, hub: WatchHub, chance: Callable[[], float]) -> None:
        if self._is_calm:
            self._go_on(client, hub)
            client.receive()
        elif chance() < LEAVES:
            client.disconnect(hub)
            return
        elif client.is_writable:
            client.is_writable = chance() >= client.pace.stalls
        elif chance() < client.pace.reads_on:
            self._go_on(client, hub)
        if chance() < RECEIVES:
            client.receive()
        if client.watch is None:
            # The changes were compacted, so the client starts over on any node.
            client.receive()
            client.disconnect(None)

    def _go_on(self, client: _Client, hub: WatchHub) -> None:
        client.is_writable = True
        if client.watch is not None:
            hub.resume([client.watch])

    def _hub_of(self, node: SimNode) -> WatchHub:
        life, now_ms = node.life, self.cluster.world.now_ms
        known = self._hubs.get(node.name)
        if known is None or known[0] != life:
            hub = WatchHub(
                lambda: node.replica.history,
                lambda key: node.replica.held(key),
                lambda _pause_s: None,
            )
            self._hubs[node.name] = (life, hub, now_ms)
            return hub
        _, hub, ticked_ms = known
        if now_ms - ticked_ms >= TICK_MS:
            hub.tick(int(now_ms - ticked_ms))
            self._hubs[node.name] = (life, hub, now_ms)
        return hub

    def _note_history(self, store: KvStore) -> None:
        """Record an entry's changes when the first node applies it.

        `histories_are_equal` checks that the other nodes agree.
        """
        history = store.history
        if self._newest < history.revision:
            position = max(self._newest, history.compacted)
            for change in history.changes_after(position, history.change_count + 1):
                self._events.setdefault(change[0], []).append(_event_of(store, change))
            self._newest = history.revision
