"""Disk faults for a cluster under load, one context manager each; see `context`.

They stay within what the guarantees cover: only a minority loses its disks, and no disk is wiped
before the previous one is admitted again.
"""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Iterator
from pathlib import Path

from raftkv.lab import faults
from raftkv.lab.faults import restart_nodes
from tests.support.chaos.context import (
    EXIT_DAMAGED,
    EXIT_DISK_FAILED,
    Field,
    may_end,
    nemesis,
)
from tests.support.chaos.faulty_cluster import FaultyNode
from tests.support.cluster.damage import Place, covered_by_sync, flip_bit, snapshots

# A wiped node must be accepted by the cluster before the transfer starts.
_TRANSFER_S = 4.0


@nemesis
def slow_sync(field: Field) -> Iterator[None]:
    """Delay every sync of some nodes by up to half a second."""
    nodes = field.minority() if field.dice.random() < 0.7 else list(field.cluster.nodes)
    if field.dice.random() < 0.5 and field.leader not in nodes:
        nodes.append(field.leader)
    field.strikes()
    with faults.slow_disks({node: field.dice.choice((0.005, 0.05, 0.2, 0.5)) for node in nodes}):
        yield


@nemesis
def failing_sync(field: Field) -> Iterator[None]:
    """Fail every sync of a node; it must exit with code 6, and loses its unsynced writes."""
    node = field.leader_or_random()
    failed = node.fault_flags.syncs_failed
    field.strikes()
    node.fault_flags.sync_fails = 1
    try:
        with may_end(node, EXIT_DISK_FAILED):
            yield
    finally:
        if node.fault_flags.syncs_failed > failed:
            node.resume()
            code = node.wait_for_exit(10.0)
            assert code == EXIT_DISK_FAILED, f"{node.id} ended with {code} after a failed sync"
            field.facts["nodes that stopped at a failed sync"] += 1
            node.fault_flags.sync_fails = 0
            # The disk's contents are undefined after a failed sync; assume the worst case.
            field.facts["bytes lost at failed syncs"] += node.cut_power(None)
        node.fault_flags.sync_fails = 0
        restart_nodes([node])


@nemesis
def failing_write(field: Field) -> Iterator[None]:
    """Fail every write of a node; it must exit with code 6."""
    node = field.leader_or_random()
    failed = node.fault_flags.writes_failed
    field.strikes()
    node.fault_flags.write_fails = 1
    try:
        with may_end(node, EXIT_DISK_FAILED):
            yield
    finally:
        if node.fault_flags.writes_failed > failed:
            node.resume()
            code = node.wait_for_exit(10.0)
            assert code == EXIT_DISK_FAILED, f"{node.id} ended with {code} after a failed write"
            field.facts["nodes that stopped at a failed write"] += 1
        node.fault_flags.write_fails = 0
        restart_nodes([node])


@nemesis
def full_disk(field: Field) -> Iterator[None]:
    """Fill the file systems of a minority, of the leader, or of all nodes."""
    nodes = field.dice.choice((field.minority(), [field.leader], list(field.cluster.nodes)))
    field.strikes()
    try:
        with faults.full_disks(nodes):
            yield
    finally:
        for node in nodes:
            assert node.ended_as_expected, (
                f"{node.id} ended with a full disk: {node.log_since_start()[-2000:]}"
            )


@contextlib.contextmanager
def _without_power(field: Field, nodes: list[FaultyNode]) -> Iterator[None]:
    field.strikes()
    for node in nodes:
        if node.is_running:
            node.signal(signal.SIGKILL)
    for node in nodes:
        torn = field.dice if field.dice.random() < 0.5 else None
        field.facts["bytes lost at power cuts"] += node.cut_power(torn)
    try:
        yield
    finally:
        restart_nodes(nodes)


@nemesis
def power_cut_one(field: Field) -> Iterator[None]:
    """Cut the power of one node, usually the leader; all unsynced bytes are lost."""
    with _without_power(field, [field.leader_or_random()]):
        yield


@nemesis
def power_cut_all(field: Field) -> Iterator[None]:
    """Cut the power of all nodes at once."""
    with _without_power(field, list(field.cluster.nodes)):
        field.pause(0.0, 0.2)
    yield


@nemesis
def wiped_disk(field: Field) -> Iterator[None]:
    """Kill a node and restart it with an empty disk, so that it needs a snapshot."""
    if not field.everybody_counts():
        yield
        return
    node = field.leader_or_random()
    field.strikes()
    node.kill()
    node.wipe()
    node.spawn()
    yield


@nemesis
def interrupted_snapshot(field: Field) -> Iterator[None]:
    """Kill the follower or the leader, or cut their link, during a snapshot transfer.

    The follower starts with an empty disk, and its links are slowed to prolong the transfer.
    """
    if not field.everybody_counts():
        yield
        return
    leader = field.leader
    follower = field.dice.choice(field.cluster.others(leader))
    links = field.cluster.links
    follower.kill()
    follower.wipe()
    links.shape(links.of(follower.id), delay_ms=field.dice.choice((30, 80)), jitter_ms=20)
    told = leader.log.stat().st_size
    follower.spawn()
    end_s = time.monotonic() + _TRANSFER_S
    while not (is_sending := _tells_of_sending(leader.log, told)) and time.monotonic() < end_s:
        time.sleep(0.01)
    field.facts["snapshots interrupted"] += is_sending
    field.pause(0.0, 0.2)
    field.strikes()
    victim = field.dice.choice((follower, leader, None))
    between = links.between([follower.id], [leader.id])
    if victim is None:
        links.cut(between)
    else:
        victim.kill()
    try:
        yield
    finally:
        links.restore(between)
        links.unshape()
        restart_nodes([follower, leader])


def _tells_of_sending(log: Path, position: int) -> bool:
    """Whether a node has logged the start of a snapshot transfer after the given log offset."""
    with log.open("rb") as file:
        file.seek(position)
        return b"snapshot_sending" in file.read()


@nemesis
def rotten_disk(field: Field) -> Iterator[None]:
    """Flip a bit in a stopped node's files; its next start must fail with exit code 3.

    The node is then wiped, as its error message advises. The bit is in the newest snapshot or in
    the synced part of the WAL: later damage looks like a torn write (see the guarantees).
    """
    if not field.everybody_counts():
        yield
        return
    node = field.dice.choice(field.cluster.nodes)
    field.strikes()
    node.kill()
    place, bit = _place_to_rot(field, node.data_dir), field.dice.randrange(8)
    flip_bit(place, bit)
    node.spawn()
    code = node.wait_for_exit()
    assert code == EXIT_DAMAGED, (
        f"{node.id} ended with {code}, and bit {bit} of {place} had flipped: "
        f"{node.log_since_start()[-2000:]}"
    )
    field.facts["nodes that refused rotten files"] += 1
    node.wipe()
    node.spawn()
    yield


def _place_to_rot(field: Field, data_dir: Path) -> Place:
    found = snapshots(data_dir)
    if found and field.dice.random() < 0.35:
        return Place(found[-1], field.dice.randrange(found[-1].stat().st_size))
    return covered_by_sync(data_dir).choose(field.dice)
