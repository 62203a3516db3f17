"""Operators who copy a node's data directory, and later start the node on that copy.

A copy is taken from a stopped node, from a frozen file system, or from the blocks of a running
node. It stays usable after the node has taken a new disk id, as a volume snapshot does.

No cluster can notice a copy that has everything that its other voters know of. So a node goes back
only if the disks show that each quorum with this node has a voter that knows better. An old copy
counts as a lost disk, so there is only one at a time, and only while all other disks are admitted.
"""

from __future__ import annotations

import random
import zlib
from collections import Counter
from typing import NamedTuple

import msgspec

from raftkv.engine.messages import Append, AppendReply, Message, VoteReply
from raftkv.kv.catalog import cluster_version
from raftkv.storage.snapshots import index_of
from raftkv.types import Configuration, NodeId
from tests.support.sim.cluster import SimCluster, SimNode, Violation
from tests.support.sim.disk import SimDisk
from tests.support.sim.mix import FIRST_MISHAP_SEED
from tests.support.storage.crashing_disk import Content

KINDS = (
    "old_copy_of_stopped", "old_copy_of_running", "old_copy_of_leader", "old_copy_without_leader",
    "old_copy_noticed",
)  # fmt: skip
PAUSE_MS = (200, 1200)
# After a node has gone back. Clients get too few answers if that happens more often.
REST_MS = (15_000, 45_000)

# The term and the index of an entry.
Floor = tuple[int, int]


def floors_on(disk: SimDisk) -> dict[str, Floor]:
    """Return the floors that a power cut would leave on a disk, read without the product's code."""
    data = bytes(disk.durable["floors"].durable) if "floors" in disk.durable else b""
    saves = [(0, {})]
    for slot in (data[:4096], data[4096:]):
        body = slot[16 : 16 + int.from_bytes(slot[8:12], "little")]
        if body and zlib.crc32(slot[:12] + body) == int.from_bytes(slot[12:16], "little"):
            saves.append(msgspec.msgpack.decode(body)[1:])
    return {name: tuple(floor) for name, floor in max(saves, key=lambda one: one[0])[1].items()}


class Copy:
    """A node's data directory at one moment. With `synced_only`, it lacks the page cache."""

    def __init__(self, node: SimNode, *, synced_only: bool = False) -> None:
        self.node = node
        self.is_of_running = node.alive
        self.disk_id = node.replica.disk_id
        self.first_disk_id = node.replica.log.admission.identity.wal_disk_id
        self.configuration = node.replica.configuration
        record = node.cluster.invariants.record_of(self.disk_id)
        assert record is not None
        self._record = record.copy()
        disk = node.disk
        self._files = {
            name: bytes(content.durable if synced_only else content.seen)
            for name, content in (disk.durable if synced_only else disk.seen).items()
        }
        self._snapshot_index = disk.snapshot_index
        self._keys = node.keeper.keys if node.keeper else []

    def lacks(self, floor: Floor) -> bool:
        """Whether neither the log nor a snapshot of the copy has this entry."""
        term, index = floor
        snapshots = [index_of(name) for name in self._files if name.endswith(".snapshot")]
        cell = self._record.cells.get(index)
        is_covered = index <= max([self._record.base_index, *snapshots])
        return not is_covered and (cell is None or cell.term != term)

    def put_back(self) -> None:
        """Stop the node, and replace its directory."""
        node, disk = self.node, self.node.disk
        node.crash(power_cut=False)
        node.cluster.invariants.went_back(node, self.disk_id, self._record.copy())
        disk.wipe()
        disk.seen = {name: Content(data) for name, data in self._files.items()}
        disk.durable, disk.snapshot_index = dict(disk.seen), self._snapshot_index
        if node.keeper:
            node.keeper.went_back(disk, self._keys)


class _Unnoticed(NamedTuple):
    """A copy that is in use, the disks that know better, and the least that one of them knows."""

    copy: Copy
    knowing: list[str]
    floor: Floor


class OldCopyNemesis:
    """Takes copies and puts them back at random, from `FIRST_MISHAP_SEED` on."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._dice = random.Random(f"old copies of seed {cluster.world.seed}")
        self._copies: dict[str, Copy] = {}
        self._unnoticed: _Unnoticed | None = None
        self._rests_until_ms = 0.0
        self.running = cluster.world.seed >= FIRST_MISHAP_SEED
        self.fired: Counter[str] = Counter()
        if self.running:
            cluster.invariants.message_listeners.append(self.an_old_copy_promises_nothing)
            self._next()

    def _next(self) -> None:
        self._cluster.world.after(self._dice.uniform(*PAUSE_MS), self._act)

    def _act(self) -> None:
        if not self.running:
            return
        self._next()
        if self._is_unnoticed() or self._cluster.world.now_ms < self._rests_until_ms:
            return
        copies = list(self._copies.values())
        self._dice.shuffle(copies)
        if self._dice.random() < 0.3:
            copies.sort(key=lambda copy: copy.node is not self._cluster.leader())
        if self._dice.random() < 0.4 and any(self._go_back(copy) for copy in copies):
            return
        node = self._dice.choice(self._cluster.insiders())
        if node.alive and (node.name not in self._copies or self._dice.random() < 0.3):
            if self._dice.random() < 0.3:
                node.crash(power_cut=False)
                self._restart_later(node, 200)
            if not node.disk.rotten:
                is_synced_only = node.alive and self._dice.random() < 0.5
                self._copies[node.name] = Copy(node, synced_only=is_synced_only)

    def stop(self) -> None:
        self.running = False

    def finish(self) -> None:
        """Check a cluster that has converged."""
        if self._is_unnoticed():
            raise Violation(self._cluster.describe(), invariant="an_old_copy_is_noticed")

    def _restart_later(self, node: SimNode, within_ms: float) -> None:
        delay_ms = self._dice.uniform(20, within_ms)
        node.world.after(delay_ms, lambda: None if node.alive else node.start())

    # ---------------------------------------------------------------- going back

    def _go_back(self, copy: Copy) -> bool:
        cluster, node = self._cluster, copy.node
        if not self._is_whole() or node not in cluster.insiders():
            return False
        if node.replica.log.admission.identity.wal_disk_id != copy.first_disk_id:
            return False
        floors = {
            other.replica.disk_id: floor
            for other in cluster.insiders()
            if other is not node
            and (floor := floors_on(other.disk).get(copy.disk_id))
            and copy.lacks(floor)
        }
        known = [copy.configuration, *(one.replica.configuration for one in cluster.insiders())]
        if not floors or any(self._can_elect_without(list(floors), one) for one in known):
            return False
        leader = cluster.leader()
        self.fired["old_copy_of_running" if copy.is_of_running else "old_copy_of_stopped"] += 1
        self.fired["old_copy_of_leader"] += leader is node
        self.fired["old_copy_of_replaced_disk"] += copy.disk_id != node.replica.disk_id
        if leader is not None and self._dice.random() < 0.5:
            leader.crash(power_cut=self._dice.random() < 0.5)
            self._restart_later(leader, 1500)
        copy.put_back()
        self._rests_until_ms = cluster.world.now_ms + self._dice.uniform(*REST_MS)
        self.fired["old_copy_without_leader"] += cluster.leader() is None
        self._unnoticed = _Unnoticed(copy, list(floors), min(floors.values()))
        cluster.invariants.has_old_copy = True
        self._restart_later(node, 200)
        return True

    def _is_whole(self) -> bool:
        """Whether each member runs this release, on an intact disk that is admitted."""
        cluster = self._cluster
        for member in cluster.members:
            node, record = (
                cluster.nodes.get(member.id),
                cluster.invariants.record_of(member.disk_id),
            )
            if node is None or record is None or record.is_lost or node.disk.rotten:
                return False
            identity = node.replica.log.admission.identity
            if not identity.admitted or identity.disk_id != member.disk_id:
                return False
            if cluster.versions.level_of(node.name) < cluster_version.NEWEST:
                return False
        return True

    def _can_elect_without(self, knowing: list[str], configuration: Configuration) -> bool:
        """Whether the voters that do not know better are a quorum."""
        others = [voter for voter in configuration.voters if voter.disk_id not in knowing]
        return len(others) >= configuration.quorum

    # -------------------------------------------------------------------- checks

    def _is_unnoticed(self) -> bool:
        """Whether a copy is in use with its old id, and still lacks what others know of."""
        if self._unnoticed is None:
            return False
        copy, _, (term, index) = self._unnoticed
        record = self._cluster.invariants.record_of(copy.disk_id)
        assert record is not None
        if not record.is_lost and not record.holds(index, term):
            return True
        # Otherwise it was removed, or a leader that knew no better has refilled it.
        self.fired["old_copy_noticed"] += record.is_renamed
        self._unnoticed, self._cluster.invariants.has_old_copy = None, False
        return False

    def an_old_copy_promises_nothing(self, node: SimNode, target: NodeId, message: Message) -> None:
        """It does not lead, and gives no vote or acknowledgement to a voter that knows better."""
        if self._unnoticed is None or node is not self._unnoticed.copy.node:
            return
        self._cluster.invariants.checks["an_old_copy_promises_nothing"] += 1
        copy, knowing, _ = self._unnoticed
        is_promise = (type(message) is VoteReply and message.granted) or (
            type(message) is AppendReply and message.success
        )
        is_known = self._cluster.network.nodes[target].replica.disk_id in knowing
        if node.replica.disk_id == copy.disk_id and (
            type(message) is Append or (is_promise and is_known)
        ):
            if self._is_unnoticed():
                raise Violation(
                    f"{node.name} runs on an old copy, and sends {target} {type(message).__name__}",
                    invariant="an_old_copy_promises_nothing",
                )
