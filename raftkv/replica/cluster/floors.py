"""Makes a data directory that has gone back in time count as a new disk (ADR 103).

A disk's *floor* is a committed entry that the disk has synced. No honest disk ever loses such an
entry. The leader raises the floors, and every node saves them and passes them on.

Each node checks only itself, so no outdated report can accuse it. The floors are the first frame on
every link, and a link keeps its order. So a node has seen what a peer knows before it votes for
that peer, counts its vote, or acknowledges its entries.

A node that lacks its own floor takes a new disk id, and announces that before any further message.
It keeps its data, and is admitted like any new disk (ADR 13).

A copy from before the cluster grew may need no peer to lead. So the start checks the voter record,
which lies outside the directory. Without a record, such a copy stops for good once a peer tells it.
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import Final

import msgspec

from raftkv.config.join_record import VoterRecord
from raftkv.engine.core import RaftCore
from raftkv.engine.ready import NewDisk, PeerDisk, PeerHello
from raftkv.errors import DiskFullError, ProtocolError, StorageError
from raftkv.replica import previous_release
from raftkv.replica.cluster import belonging
from raftkv.replica.context import ReplicaContext
from raftkv.replica.log.admission import Admission
from raftkv.replica.log.durable_log import DurableLog
from raftkv.replica.ports import RandomSource
from raftkv.seams import Observer
from raftkv.storage.floors import DISKS_MAX, DiskId, FloorTable, load_floors, save_floors
from raftkv.types import NodeId
from raftkv.types.peer_frames import PEER_FLOORS

# How often the leader raises the floors, and a node tries again to save them.
INTERVAL_MS: Final = 1000
# Fewer voters cannot admit a new disk. They need no floors, because each has every committed entry.
VOTERS_MIN: Final = 3

_WARNING: Final = (
    "this data directory is an old copy: it lacks writes that this node had confirmed. The node "
    "keeps its data, and votes again once a leader has brought it up to date"
)


class FloorReport(msgspec.Struct, array_like=True, frozen=True):
    """The body of a frame of floors.

    Attributes:
        new_disk_id: The id that the sender's disk has taken since its process started, or empty.
        syncs: The sender acknowledges only entries that it has synced.
    """

    new_disk_id: DiskId
    syncs: bool
    floors: FloorTable


_DECODER: Final = msgspec.msgpack.Decoder(FloorReport)


def decode_report(body: bytes) -> FloorReport:
    """Decode a frame of floors.

    Raises:
        ProtocolError: It is malformed.
    """
    try:
        return _DECODER.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProtocolError(f"cannot decode the floors: {error}") from None


def check_voter_record(
    record: VoterRecord | None,
    core: RaftCore,
    admission: Admission,
    random: RandomSource,
    observer: Observer,
) -> None:
    """Make a starting node a new disk if it has gone back to before one of the voters joined.

    Any other copy needs a peer to lead, and is left to the peers' floors. The record holds for
    every disk of this node, because a later disk is admitted by a later entry.

    Raises:
        StorageError: The new id cannot be saved.
    """
    configuration = core.configuration
    if (
        record is not None
        and record.cluster_id == configuration.cluster_id
        and core.admitted
        and not {voter.id for voter in configuration.voters}.issuperset(record.voters)
        and core.has_lost(record.term, record.index)
    ):
        core.replace_disk(
            _take_new_id(core.node_id, record.index, core, admission, random, observer)
        )


def _take_new_id(
    peer: NodeId,
    floor_index: int,
    core: RaftCore,
    admission: Admission,
    random: RandomSource,
    observer: Observer,
) -> str:
    disk_id = f"{random.getrandbits(128):032x}"
    observer.event(
        "old_copy_detected",
        peer=peer,
        acknowledged=floor_index,
        last_index=core.log.last_index,
        reason=_WARNING,
    )
    admission.replace_disk(disk_id)
    return disk_id


class DiskFloors:
    """The floors that this node knows."""

    def __init__(
        self, context: ReplicaContext, log: DurableLog, random: RandomSource, *, is_on: bool
    ) -> None:
        self._context = context
        self._core = context.core
        self._log = log
        self._random = random
        self._is_on = is_on
        self._syncs = context.config.durability.sync == "always"
        # Replaced on each change, so that a worker may read it.
        self._floors: FloorTable
        self._saves, self._floors = load_floors(context.disk)
        self._saved = self._floors
        self._is_saving = False
        self._due_ms = 0
        self._new_disk_id = ""
        # For each link: whether the peer reads floors, and what it last said about its disk.
        self._links: dict[NodeId, bool] = {}
        self._disks: dict[NodeId, PeerDisk] = {}
        # The disks of the peers that `wants_to_hear` lets in, before and after their floors.
        self._callers: dict[NodeId, str] = {}
        self._heard: set[str] = set()

    @property
    def warning(self) -> str:
        """`Status.old_copy_warning`."""
        identity = self._log.admission.identity
        return _WARNING if identity.first_disk_id and not identity.admitted else ""

    def wants_to_hear(self, hello: PeerHello) -> bool:
        """Whether a non-member may link once: only its floors can tell an only voter of others."""
        return (
            self._is_on
            and hello.admitted
            and previous_release.has_floors(hello.cluster_version)
            and hello.disk_id not in self._heard
            and [voter.id for voter in self._core.configuration.voters] == [self._core.node_id]
        )

    def linked(self, node: NodeId, hello: PeerHello) -> None:
        """Send the first frame of a link. Call this before anything else is sent on it."""
        self._raise()
        self._disks.pop(node, None)
        if self.wants_to_hear(hello) and not self._core.may_be_new_member(hello):
            self._callers[node] = hello.disk_id
        self._links[node] = self._is_on and previous_release.has_floors(hello.cluster_version)
        self._send(node)
        self._context.network.flush()

    def lost(self, node: NodeId) -> None:
        """Tell the others at once what a peer has acknowledged: it may come back as an old copy."""
        self._links.pop(node, None)
        self._disks.pop(node, None)
        self._due_ms = 0

    def turn(self, now_ms: int) -> None:
        """Raise the floors if that is due. While the log is idle, nothing is sent or written."""
        if now_ms >= self._due_ms:
            self._due_ms = now_ms + INTERVAL_MS
            self._raise()
            self._save()

    def received(self, node: NodeId, body: bytes) -> None:
        """Check this node's directory against a peer's floors, and adopt them.

        Raises:
            ProtocolError: The frame is malformed.
        """
        report = decode_report(body)
        if self._context.stopped is not None:
            return
        disk = PeerDisk(node, report.new_disk_id, report.syncs)
        if self._disks.get(node) != disk:
            self._disks[node] = disk
            self._log.inbox.add(disk)
            self._context.wake()
        floor = report.floors.get(self._log.admission.identity.disk_id)
        if floor is not None and self._core.may_have_forked(*floor, node):
            cluster_id = self._core.configuration.cluster_id
            self._context.fail(belonging.save_fork(self._context.disk, cluster_id))
            return
        if floor is not None and self._core.has_lost(*floor):
            self._become_new_disk(node, floor[1])
        if node in self._callers:
            self._heard.add(self._callers.pop(node))
            if all(member.id != node for member in self._core.contacts):
                self._context.network.drop(node, "not a member")
        self._adopt(report.floors)

    def close(self) -> None:
        """Save what is unsaved at an orderly shutdown. Blocks."""
        stopped = self._context.stopped
        is_unsaved = self._floors is not self._saved and not self._is_saving
        if is_unsaved and (stopped is None or stopped.orderly):
            with contextlib.suppress(StorageError, FileNotFoundError):
                save_floors(self._context.disk, self._saves + 1, self._floors)

    def _raise(self) -> None:
        if self._is_on and previous_release.has_floors(self._context.store.cluster_version):
            self._adopt(self._core.synced_entries(syncs=self._syncs) if self._has_voters else {})

    @property
    def _has_voters(self) -> bool:
        return len(self._core.configuration.voters) >= VOTERS_MIN

    def _adopt(self, floors: FloorTable) -> None:
        known = self._floors
        higher = {disk: floor for disk, floor in floors.items() if floor > known.get(disk, (0, 0))}
        if not higher:
            return
        # The id breaks a tie, so that all nodes keep the same disks, and stop telling each other.
        ranked = sorted((known | higher).items(), key=lambda item: (item[1], item[0]))
        kept = dict(ranked[-DISKS_MAX:])
        if kept != known:
            self._floors = kept
            self._send_to_all()
            self._save()

    def _send_to_all(self) -> None:
        for node in self._links:
            self._send(node)
        self._context.network.flush()

    def _send(self, node: NodeId) -> None:
        if self._links[node] and self._context.stopped is None:
            floors = self._floors if self._has_voters else {}
            body = msgspec.msgpack.encode(FloorReport(self._new_disk_id, self._syncs, floors))
            self._context.network.send(node, PEER_FLOORS, body)

    def _save(self) -> None:
        context = self._context
        if self._floors is not self._saved and not self._is_saving and context.stopped is None:
            self._is_saving = True
            job = partial(save_floors, context.disk, self._saves + 1, self._floors)
            context.background.submit(job, partial(self._save_ended, self._floors))

    def _save_ended(self, floors: FloorTable, outcome: object) -> None:
        self._is_saving = False
        if not isinstance(outcome, BaseException):
            self._saves, self._saved = self._saves + 1, floors
            self._save()
        elif not isinstance(outcome, (DiskFullError, FileNotFoundError)):
            # After those, `turn` tries again: the file may have been deleted a moment ago.
            self._context.fail(outcome)

    def _become_new_disk(self, peer: NodeId, floor_index: int) -> None:
        context, log = self._context, self._log
        try:
            disk_id = _take_new_id(
                peer, floor_index, self._core, log.admission, self._random, context.observer
            )
        except StorageError as error:
            context.fail(error)
            return
        self._new_disk_id = disk_id
        log.inbox.add_first(NewDisk(disk_id))
        for node, reads_floors in list(self._links.items()):
            log.outbox.forget(node)
            if not reads_floors:
                context.network.drop(node, "this node has taken a new disk id")
        self._send_to_all()
        context.wake()
