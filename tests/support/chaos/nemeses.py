"""Faults of links, processes, clocks and ports, one context manager each; see `context`.

`NEMESES` also includes the disk faults of `disk_nemeses`.
"""

from __future__ import annotations

import contextlib
import random
import socket
import threading
import time
from collections.abc import Iterator

from raftkv.lab import faults
from raftkv.lab.faults import restart_nodes
from raftkv.lab.links import Direction
from tests.support.chaos import disk_nemeses
from tests.support.chaos.context import EXIT_REFUSED, NEMESES, Field, may_end, nemesis
from tests.support.chaos.faulty_cluster import FaultyNode
from tests.support.cluster.wire import ReplyError, Wire, encode

# Longer than any request may take, so that a missing reply is detected.
_PROBE_PATIENCE_S = 8.0

__all__ = ["NEMESES", "disk_nemeses"]

# ------------------------------------------------------------------------- partitions


@contextlib.contextmanager
def _cut(field: Field, directions: set[Direction]) -> Iterator[None]:
    field.strikes()
    with faults.cut(field.cluster.links, directions):
        yield


@nemesis
def leader_alone(field: Field) -> Iterator[None]:
    """Isolate the leader from its peers; clients can still reach it."""
    with _cut(field, field.cluster.links.of(field.leader.id)):
        yield


@nemesis
def one_way(field: Field) -> Iterator[None]:
    """Drop all outgoing or all incoming peer traffic of one node, usually the leader."""
    node = field.leader_or_random()
    side = field.dice.randrange(2)
    with _cut(field, {one for one in field.cluster.links.of(node.id) if one[side] == node.id}):
        yield


@nemesis
def bridge(field: Field) -> Iterator[None]:
    """Split the cluster into two halves, with one node connected to both."""
    nodes = [node.id for node in field.cluster.nodes]
    field.dice.shuffle(nodes)
    half = len(nodes) // 2
    with _cut(field, field.cluster.links.between(nodes[:half], nodes[half + 1 :])):
        yield


@nemesis
def majority_ring(field: Field) -> Iterator[None]:
    """Let every node see a majority, but no two nodes the same one.

    Five nodes form a ring in which each reaches its two neighbours. With three nodes, each receives
    only from its predecessor.
    """
    nodes = [node.id for node in field.cluster.nodes]
    field.dice.shuffle(nodes)
    count = len(nodes)
    places = {node: place for place, node in enumerate(nodes)}
    near = {1} if count <= 3 else {step for one in range(1, count // 4 + 1) for step in (one, -one)}
    steps = {step % count for step in near}
    with _cut(
        field,
        {
            (source, target)
            for source, target in field.cluster.links.directions
            if (places[target] - places[source]) % count not in steps
        },
    ):
        yield


@nemesis
def flapping(field: Field) -> Iterator[None]:
    """Cut and restore the links of one node, usually the leader, several times per second."""
    node = field.leader_or_random()
    ended = threading.Event()

    def flap() -> None:
        dice = random.Random(node.number)
        directions = links.of(node.id)
        while not ended.is_set():
            links.cut(directions)
            ended.wait(dice.uniform(0.05, 0.4))
            links.restore(directions)
            ended.wait(dice.uniform(0.05, 0.4))

    links = field.cluster.links
    thread = threading.Thread(target=flap, daemon=True)
    field.strikes()
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


@nemesis
def bad_links(field: Field) -> Iterator[None]:
    """Delay, drop, duplicate and reorder the packets of one node or of all nodes."""
    directions = set(field.cluster.links.directions)
    if field.dice.random() < 0.6:
        directions = field.cluster.links.of(field.leader_or_random().id)
    field.strikes()
    field.cluster.links.shape(
        directions,
        delay_ms=field.dice.choice((0, 5, 30, 80)),
        jitter_ms=field.dice.choice((1, 20, 60)),
        loss=field.dice.choice((0, 0.02, 0.1)),
        duplicates=field.dice.choice((0, 0.05)),
    )
    try:
        yield
    finally:
        field.cluster.links.unshape()


# -------------------------------------------------------------------------- processes


@contextlib.contextmanager
def _down(field: Field, nodes: list[FaultyNode]) -> Iterator[None]:
    field.strikes()
    with faults.killed(nodes):
        yield


@nemesis
def kill_one(field: Field) -> Iterator[None]:
    """Kill the leader or a random node (kill -9)."""
    with _down(field, [field.leader_or_random()]):
        yield


@nemesis
def kill_majority(field: Field) -> Iterator[None]:
    """Kill a majority at once (kill -9)."""
    with _down(field, field.dice.sample(field.cluster.nodes, field.cluster.majority)):
        yield


@nemesis
def kill_all(field: Field) -> Iterator[None]:
    """Kill all nodes at once (kill -9)."""
    with _down(field, list(field.cluster.nodes)):
        field.pause(0.0, 0.2)
    yield


@nemesis
def restart_storm(field: Field) -> Iterator[None]:
    """Repeatedly kill and restart nodes before they finish starting."""
    field.strikes()
    for _ in range(field.dice.randint(4, 8)):
        node = field.leader_or_random()
        node.kill()
        restart_nodes([node])
        field.pause(0.0, 0.4)
    yield


@nemesis
def clean_restart(field: Field) -> Iterator[None]:
    """Send SIGTERM to a node, usually the leader; it transfers leadership, syncs and exits 0."""
    node = field.leader_or_random()
    node.resume()
    # A node that is not serving yet may not have installed its signal handlers.
    if node.is_running and node.status() is not None:
        field.strikes()
        code = node.stop()
        assert code == 0, f"{node.id} ended with {code} when asked to stop"
    with may_end(node, 0):
        yield
        restart_nodes([node])


@nemesis
def transfer_leadership(field: Field) -> Iterator[None]:
    """Request a leadership transfer, with or without a target."""
    leader = field.leader
    words = (
        [field.dice.choice(field.cluster.others(leader)).id] if field.dice.random() < 0.5 else []
    )
    field.strikes()
    field.ask(leader, "TRANSFER", *words)
    yield


@nemesis
def demoted_member(field: Field) -> Iterator[None]:
    """Demote a voter, sometimes the leader, to learner; the trial promotes it again."""
    leader = field.leader
    node = field.leader_or_random()
    field.strikes()
    field.ask(leader, "MEMBER", "DEMOTE", node.id)
    yield


@nemesis
def removed_member(field: Field) -> Iterator[None]:
    """Remove a member, sometimes the leader; it exits with code 7 and is wiped.

    The trial adds it again as a new node, which needs a snapshot.
    """
    if not field.everybody_counts():
        yield
        return
    leader = field.leader
    node = field.leader_or_random()
    field.strikes()
    node.expected_exits = (*node.expected_exits, EXIT_REFUSED)
    field.ask(leader, "MEMBER", "REMOVE", node.id)
    yield


@nemesis
def pause_leader(field: Field) -> Iterator[None]:
    """Pause the leader (SIGSTOP) and queue reads in its sockets.

    After resuming, it must not reply with stale data. The reads are part of the checked history.
    """
    leader = field.leader
    number = field.strikes_by_name.total()
    probes = [
        field.load.probe(f"probe{number}.{part}", field.cluster.entry(leader)) for part in (1, 2)
    ]
    early, late = (probe if probe.connect() else None for probe in probes)
    field.strikes()
    if leader.is_running:
        leader.pause()
    asked = [early.ask(_PROBE_PATIENCE_S)] if early else []
    try:
        yield
    finally:
        # By now a new leader has accepted writes, unless another fault prevents it.
        asked += [late.ask(_PROBE_PATIENCE_S)] if late else []
        time.sleep(0.01)
        leader.resume()
        for answers in asked:
            for outcome, count in answers.result().items():
                field.facts[f"reads asked of a paused leader: {outcome}"] += count
        for probe in probes:
            probe.close()


@nemesis
def pause_some(field: Field) -> Iterator[None]:
    """Pause a minority or a majority (SIGSTOP), then resume it."""
    count = field.dice.randint(1, field.cluster.majority)
    nodes = field.dice.sample(field.cluster.nodes, count)
    field.strikes()
    with faults.frozen(nodes):
        yield


# ----------------------------------------------------------------- clocks and clients


@nemesis
def wall_clock_jump(field: Field) -> Iterator[None]:
    """Make the wall clocks of some nodes jump by up to a day in either direction.

    Under an unchanged leader, a key's TTL must follow real time, within the slew limit.
    """
    nodes = field.minority() if field.dice.random() < 0.5 else [field.leader]
    witness = _Lifetime(field.leader, f"ttl:{field.strikes_by_name.total()}")
    field.strikes()
    offsets_ms = {
        node: field.dice.choice((-1, 1)) * field.dice.choice((500, 60_000, 86_400_000))
        for node in nodes
    }
    with faults.wrong_clocks(offsets_ms):
        yield
        field.facts["lifetimes held against the clock"] += witness.check()


class _Lifetime:
    """A key whose TTL on one leader is compared with elapsed real time."""

    TTL_MS = 60_000
    # Log time may run faster or slower than the clock by this fraction (ADR 0004). It advances only
    # with batches, at least once per second.
    SLEW = 0.1
    SLACK_MS = 1_500

    def __init__(self, leader: FaultyNode, key: str) -> None:
        self._leader = leader
        self._key = key
        self._term = self._ask_term()
        self._set_s = time.monotonic()
        if self._ask("SET", key, "x", "PX", self.TTL_MS) != b"OK":
            self._term = None

    def _ask(self, *words: str | int) -> object:
        try:
            with Wire(self._leader.client, timeout_s=1.0, connect_timeout_s=1.0) as wire:
                return wire.call(*words)
        except OSError:
            return None

    def _ask_term(self) -> int | None:
        status = self._leader.status()
        return status["term"] if status and status["role"] == "leader" else None

    def check(self) -> bool:
        """Check the TTL if the leader is unchanged; return whether it was checked."""
        left_ms = self._ask("PTTL", self._key)
        passed_ms = (time.monotonic() - self._set_s) * 1000
        if self._term is None or self._ask_term() != self._term or not isinstance(left_ms, int):
            return False
        least_ms = self.TTL_MS - passed_ms * (1 + self.SLEW) - self.SLACK_MS
        most_ms = self.TTL_MS - passed_ms * (1 - self.SLEW) + self.SLACK_MS
        assert least_ms <= left_ms <= most_ms, (
            f"{self._key} has {left_ms} ms left after {passed_ms:.0f} of {self.TTL_MS}; "
            f"allowed: {least_ms:.0f}..{most_ms:.0f}"
        )
        return True


@nemesis
def suspended(field: Field) -> Iterator[None]:
    """Advance a node's boot clock, as after a system suspend."""
    node = field.leader_or_random()
    field.strikes()
    node.fault_flags.boot_offset_ms += field.dice.choice((200, 1_000, 30_000, 3_600_000))
    yield


_LOOP = "for _ = 1, tonumber(ARGV[1]) do end return redis.call(ARGV[2], KEYS[1])"


def _long_requests(dice: random.Random) -> list[tuple[str | int, ...]]:
    """Return requests that take up to a few seconds, in a script or during apply."""
    if dice.random() < 0.5:
        name, command = dice.choice((("EVAL", "INCR"), ("EVAL_RO", "GET")))
        return [(name, _LOOP, 1, "long:count", dice.randint(20, 200) * 1_000_000, command)]
    members = [word for number in range(2000) for word in (number, f"m{number}")]
    unions = [("ZUNIONSTORE", "long:union", 2, "long:set", "long:set")] * dice.randint(50, 300)
    tidying = ("DEL", "long:set", "long:union")
    return [("MULTI",), ("ZADD", "long:set", *members), *unions, tidying, ("EXEC",)]


@nemesis
def long_command(field: Field) -> Iterator[None]:
    """Send the leader a command that takes longer than an election timeout."""
    leader, requests = field.leader, _long_requests(field.dice)
    outcome = "without an answer"
    field.strikes()
    with contextlib.ExitStack() as stack:
        wire = None
        with contextlib.suppress(OSError):
            wire = Wire(leader.client, timeout_s=_PROBE_PATIENCE_S, connect_timeout_s=1.0)
            stack.enter_context(wire).send(b"".join(encode(*words) for words in requests))
        yield
        with contextlib.suppress(OSError):
            if wire is not None:
                *_, last = (wire.read() for _ in requests)
                outcome = "with an error" if isinstance(last, ReplyError) else "with a result"
    field.facts[f"long commands {outcome}"] += 1


@nemesis
def gateway_restart(field: Field) -> Iterator[None]:
    """Restart the clients' gateway, half of the time just after its leader was isolated."""
    links = field.cluster.links
    with _cut(field, links.of(field.leader.id) if field.dice.random() < 0.5 else set()):
        field.facts["reads confirmed by the gateway"] += field.cluster.gateway_counts().get(
            "confirmed", 0
        )
        field.cluster.restart_gateway()
        yield


@nemesis
def connection_flood(field: Field) -> Iterator[None]:
    """Open hundreds of connections to a node that idle, or send half a request or junk."""
    node = field.leader_or_random()
    pieces = (b"", b"*3\r\n$3\r\nSET\r\n$5\r\nhal", b"\x00\xff" * 600, b"GET " + b"x" * 500)
    opened: list[socket.socket] = []
    field.strikes()
    for number in range(400):
        address, _, port = (node.peer if number % 4 == 3 else node.client).rpartition(":")
        one = socket.socket()
        one.setblocking(False)
        with contextlib.suppress(BlockingIOError, OSError):
            one.connect((address, int(port)))
        opened.append(one)
        if number % 50 == 49:
            time.sleep(0.01)
    for one in opened:
        with contextlib.suppress(OSError):
            one.send(field.dice.choice(pieces))
    field.facts["connections of floods"] += len(opened)
    try:
        yield
    finally:
        for one in opened:
            one.close()
