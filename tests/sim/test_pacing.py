"""Background work pauses only while clients need a node, and no reply waits for a timer."""

from __future__ import annotations

from collections.abc import Callable
from statistics import mean

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.snapshot import writer
from raftkv.replica.clock.batch_clock import TICK_INTERVAL_MS
from raftkv.replica.runtime.demand import QUIET_MS
from raftkv.replica.snapshots.checkpoints import SLICE_PAUSE_MS
from raftkv.replica.snapshots.snapshotter import PIECE_INTERVAL_MS
from raftkv.server.clients.flush_queue import FlushQueue
from raftkv.server.listener import TICK_S
from tests.support.kv.commands import parsed
from tests.support.server.simulated import ServedCluster
from tests.support.sim.checks.invariants import Violation
from tests.support.sim.healthy_cluster import call, submit

PIECES = 60
BATCHES = 6
LOADS = [
    ("leader", "SET other 1"),
    ("leader", "GET other"),
    ("follower", "SET other 1"),
    ("follower", "GET other"),
]


def time_until(cluster: ServedCluster, condition: Callable[[], object]) -> int:
    for waited_ms in range(10_000):
        if condition():
            return waited_ms
        cluster.sim.run(1)
    raise AssertionError("the condition was never met")


def keep_asking(cluster: ServedCluster, via: str, request: str) -> None:
    client = cluster.client(via)

    def ask() -> None:
        if client.connection.pipeline.is_idle:
            cluster.send(client, request)
        cluster.sim.world.after(4, ask)

    ask()


def filled(monkeypatch: pytest.MonkeyPatch) -> ServedCluster:
    monkeypatch.setattr(writer, "PIECE_BYTES_MAX", 1000)
    cluster = ServedCluster()
    sim, leader = cluster.sim, cluster.server("leader").replica
    writes = [(int(Opcode.SET), b"%d" % number, bytes(600)) for number in range(PIECES)]
    call(sim, leader.writes.propose, writes)
    return cluster


def snapshot_ms(monkeypatch: pytest.MonkeyPatch, load: tuple[str, str] | None) -> int:
    """Return how long the leader takes to write a snapshot that a follower's hash confirms."""
    cluster = filled(monkeypatch)
    leader = cluster.server("leader").replica
    if load:
        keep_asking(cluster, *load)
    answers = submit(leader.snapshots.take)
    return time_until(cluster, lambda: answers)


def test_an_idle_cluster_writes_and_hashes_a_snapshot_without_pauses(monkeypatch) -> None:
    # The simulated disk takes about half of a pause for each piece.
    assert snapshot_ms(monkeypatch, None) < 0.8 * PIECES * PIECE_INTERVAL_MS


def test_idle_followers_hash_without_pauses(monkeypatch) -> None:
    cluster = filled(monkeypatch)
    checkpoints = cluster.server("follower").replica.snapshots.checkpoints
    submit(cluster.server("leader").replica.snapshots.take)
    time_until(cluster, lambda: checkpoints.is_hashing)
    hashing_ms = time_until(cluster, lambda: not checkpoints.is_hashing)
    assert hashing_ms < 0.6 * PIECES * SLICE_PAUSE_MS


@pytest.mark.slow
@pytest.mark.parametrize("load", [("leader", "SET other 1"), ("leader", "PING")])
def test_a_snapshot_pauses_for_clients(monkeypatch, load) -> None:
    assert snapshot_ms(monkeypatch, load) >= PIECES * PIECE_INTERVAL_MS


@pytest.mark.parametrize("load", LOADS)
def test_the_clients_of_any_node_keep_a_quorum_from_being_idle(load) -> None:
    cluster = ServedCluster()
    sim, replicas = cluster.sim, [server.replica for server in cluster.servers.values()]

    def idle() -> list[bool]:
        return [one.context.demand.is_idle(one.context.clock.now_ms()) for one in replicas]

    sim.run_until(lambda: all(idle()))
    keep_asking(cluster, *load)
    sim.run(QUIET_MS)
    for _ in range(10):
        sim.run(10)
        assert idle().count(False) >= 2


def test_a_follower_that_confirms_the_reads_of_a_gateway_is_not_idle() -> None:
    cluster = ServedCluster()
    follower = cluster.server("follower").replica
    demand, clock = follower.context.demand, follower.context.clock
    time_until(cluster, lambda: demand.is_idle(clock.now_ms()))
    follower.reads.term_report()
    assert not demand.is_idle(clock.now_ms())


@pytest.mark.slow
@pytest.mark.parametrize("is_idle", [True, False])
def test_expiry_pauses_only_for_clients(is_idle: bool) -> None:
    cluster = ServedCluster()
    sim, leader = cluster.sim, cluster.server("leader").replica
    call(sim, leader.writes.propose, [parsed(f"SET {n} x PX 300") for n in range(512 * BATCHES)])
    if not is_idle:
        keep_asking(cluster, "leader", "PING")
    time_until(cluster, lambda: leader.store.status.is_expiring)
    first = leader.store.applied_index
    expiring_ms = time_until(cluster, lambda: not leader.store.status.is_expiring)
    share = expiring_ms / ((BATCHES - 1) * TICK_INTERVAL_MS)
    assert share < 0.5 if is_idle else share > 0.9
    sim.run(200)
    assert leader.store.applied_index - first == BATCHES - 1


def read_blocks(cluster: ServedCluster) -> list[int]:
    """Return how long each of some reads of a backup takes; a worker completes them."""
    client = cluster.client("leader")
    (offer,) = cluster.ask(client, "RAFT BACKUP BEGIN")
    index, waits_ms = offer[offer.index(b"index") + 1], []
    for _ in range(20):
        cluster.send(client, f"RAFT BACKUP READ {index} 0")
        waits_ms.append(time_until(cluster, lambda: client.connection.pipeline.is_idle))
        assert type(client.replies()[0]) is bytes
    return waits_ms


def test_a_reply_that_a_worker_completes_leaves_at_once() -> None:
    assert mean(read_blocks(ServedCluster())) < 1000 * TICK_S / 4


def test_every_simulated_server_notices_a_reply_that_waits(monkeypatch) -> None:
    monkeypatch.setattr(FlushQueue, "_flush_leftovers", lambda _queue: None)
    with pytest.raises(Violation, match="a reply waits"):
        read_blocks(ServedCluster())
