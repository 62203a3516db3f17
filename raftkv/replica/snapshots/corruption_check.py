"""Detects corruption by exchanging hashes between the nodes and comparing them.

There are two hashes. The state hash rolls over every applied entry and its results; about once per
second, every node sends its latest one with the index. The snapshot hash covers the entire store at
a checkpoint (`replica.snapshots.checkpoints`), including data that no command has touched.

A node has diverged if a quorum of voters agrees on a different hash at the same index. It writes a
report to its directory and stops, and refuses to restart until its data is replaced. A node on the
quorum's side logs which peer differs. If neither side has a quorum, the difference is logged and no
node stops. Witnesses take no part: a quorum here is a majority of the voters that hold data.
"""

from __future__ import annotations

import enum
import json
from collections.abc import Mapping
from typing import Final

import msgspec

from raftkv.errors import DamagedDataError, ProtocolError
from raftkv.kv.snapshot.writer import FORMAT_VERSION
from raftkv.replica.snapshots.recent_hashes import RecentHashes
from raftkv.seams import Disk, Network, Observer
from raftkv.storage.damage import diverged
from raftkv.types import Configuration, NodeId
from raftkv.types.peer_frames import PEER_STATE

REPORT_MS: Final = 1000
# Limits: own state and snapshot hashes kept, indexes for which peers' reports are kept, and
# differences remembered so that they are logged once.
STATES_MAX: Final = 4096
# Limit: state hashes kept, at 24 bytes each. A log archive may be further behind than a peer.
_STATES_KEPT: Final = 65_536
SNAPSHOT_HASHES_MAX: Final = 8
REPORTS_MAX: Final = 64
ALARMS_MAX: Final = 1000
REPORT_NAME: Final = "diverged.json"
_HASH_BYTES: Final = 16


class StateReport(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True
):
    """The hashes that a node reports to its peers. An index is 0 if there is no hash.

    Attributes:
        commit_index: The node's commit index.
        index: Last applied index.
        state_hash: State hash after that index.
        image_index: Latest checkpoint that the node has hashed.
        image_hash: Snapshot hash at that checkpoint.
        image_format: Snapshot format version; only hashes of the same format are comparable.
        wants_checkpoint: The node asks the leader for a checkpoint.
        is_answer: This replies to a report on an older checkpoint, and gets no reply itself.
    """

    commit_index: int
    index: int
    state_hash: bytes
    image_index: int
    image_hash: bytes
    image_format: int
    wants_checkpoint: bool
    is_answer: bool

    @property
    def applied_index(self) -> int:
        """The applied index. A node without a hash has had nothing to apply since it loaded."""
        return self.index or self.commit_index


_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: msgspec.msgpack.Decoder[StateReport] = msgspec.msgpack.Decoder(StateReport)


class Verdict(enum.Enum):
    """The result of comparing snapshot hashes at an index."""

    AGREED = "agreed"  # a quorum of voters has this node's hash, at that index or later
    DIFFERS = "differs"  # some node has a different hash, and no quorum has agreed
    OPEN = "open"


def check_not_diverged(disk: Disk) -> None:
    """Refuse to use the directory of a node that has diverged.

    Raises:
        DamagedDataError: The directory contains a divergence report.
    """
    if disk.exists(REPORT_NAME):
        raise diverged(disk, REPORT_NAME, "this node's state differs from the cluster's")


def decode(body: bytes) -> StateReport:
    """Decode and validate a state report.

    Raises:
        ProtocolError: `body` is not a valid report.
    """
    try:
        report = _DECODER.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ProtocolError(f"cannot decode a peer's state hash report: {error}") from None
    if report.commit_index < 0:
        raise ProtocolError("a peer's state hash report has a negative commit index")
    for index, value in (
        (report.index, report.state_hash),
        (report.image_index, report.image_hash),
    ):
        if index < 0 or len(value) != (_HASH_BYTES if index else 0):
            raise ProtocolError(
                "a peer's state hash report has a negative index or a hash of the wrong length"
            )
    return report


class _Hashes:
    """The state hashes or snapshot hashes of this node and its peers, by log index.

    Attributes:
        own: This node's hashes, oldest first; their owner adds to them.
        reports: The hashes that peers have reported.
        matches: For each peer whose last compared hash was this node's, the index of that hash.
    """

    def __init__(self, own: Mapping[int, bytes]) -> None:
        self.own = own
        self.reports: dict[int, dict[NodeId, bytes]] = {}
        self.matches: dict[NodeId, int] = {}

    def received(self, node: NodeId, index: int, value: bytes) -> None:
        """Remember another node's hash."""
        if index:
            self.reports.setdefault(index, {})[node] = value
            while len(self.reports) > REPORTS_MAX:
                del self.reports[min(self.reports)]

    def differ(self, index: int) -> bool:
        """Whether any peer reported a hash that differs from this node's."""
        mine = self.own.get(index)
        return mine is not None and any(
            theirs != mine for theirs in self.reports.get(index, {}).values()
        )

    def drop_settled(self, applied: int) -> None:
        """Drop the reports that agree, and those that can no longer be compared.

        A disagreement is kept until enough voters have reported.
        """
        for index, reports in sorted(self.reports.items()):
            if (mine := self.own.get(index)) is None:
                continue
            for node, theirs in reports.items():
                if index < self.matches.get(node, 0):
                    continue
                if theirs == mine:
                    self.matches[node] = index
                else:
                    self.matches.pop(node, None)
        self.reports = {
            index: reports
            for index, reports in self.reports.items()
            if index > applied or self.differ(index)
        }


class CorruptionCheck:
    """Keeps this node's hashes and its peers' reports, and compares them."""

    def __init__(
        self, *, node_id: NodeId, disk: Disk, network: Network, observer: Observer, now_ms: int
    ) -> None:
        self._node_id = node_id
        self._disk = disk
        self._network = network
        self._observer = observer
        self._own_states = RecentHashes(_STATES_KEPT)
        self._own_snapshots: dict[int, bytes] = {}
        self._states = _Hashes(self._own_states)
        self._snapshot_hashes = _Hashes(self._own_snapshots)
        self._snapshot_hashes_changed = False
        self._reported_ms = now_ms
        self._urgent = False
        self._wants_checkpoint = False
        self._asking: set[NodeId] = set()
        self._commits: dict[NodeId, int] = {}
        self._commit_index = 0
        self._alarmed: set[tuple[NodeId, int, str]] = set()

    def note_applied(self, index: int, state_hash: bytes) -> None:
        """Record this node's state hash after applying the entry at an index."""
        self._own_states.note(index, state_hash)

    def state_hash_at(self, index: int) -> bytes:
        """Return this node's state hash after a recent entry; empty if it is not known."""
        return self._own_states.get(index, b"")

    def note_snapshot_hash(self, index: int, image_hash: bytes) -> None:
        """Record the snapshot hash at a checkpoint, and report it to the peers immediately."""
        own = self._own_snapshots
        own[index] = image_hash
        if len(own) > SNAPSHOT_HASHES_MAX:
            del own[next(iter(own))]
        self._snapshot_hashes_changed = self._urgent = True

    def forget(self) -> None:
        """Drop this node's hashes, because a snapshot has replaced the store."""
        self._own_states.clear()
        self._own_snapshots.clear()
        self._states.matches.clear()

    @property
    def matches(self) -> Mapping[NodeId, int]:
        """For each peer whose last compared state hash was this node's, the index of that hash."""
        return self._states.matches

    def commit_index_of(self, node: NodeId | None) -> int:
        """Return the commit index that a peer last reported, or 0."""
        return 0 if node is None else self._commits.get(node, 0)

    # -------------------------------------------------------------- checkpoints

    def ask_for_checkpoint(self, wanted: bool) -> None:
        """Set whether this node asks the leader for a checkpoint."""
        self._urgent = self._urgent or (wanted and not self._wants_checkpoint)
        self._wants_checkpoint = wanted

    @property
    def is_asked_for_checkpoint(self) -> bool:
        """Whether a peer has requested a checkpoint."""
        return bool(self._asking)

    def lacks_snapshot_hash(self, index: int) -> bool:
        """Whether a peer has reported a snapshot hash at an index at which this node has none."""
        return index in self._snapshot_hashes.reports and index not in self._own_snapshots

    def checkpoint_reached(self) -> None:
        """Clear all pending checkpoint requests, because a checkpoint was applied."""
        self._asking.clear()
        self._wants_checkpoint = False

    def verdict(self, index: int, configuration: Configuration) -> Verdict:
        """Return whether a quorum has confirmed this node's data as of `index`.

        A later checkpoint also confirms it: anything that was wrong at `index` and is right there
        was overwritten by an entry after `index`.
        """
        verdict = Verdict.OPEN
        for at, mine in self._snapshot_hashes.own.items():
            if at < index:
                continue
            voter_hashes = self._voter_hashes(at, mine, self._snapshot_hashes, configuration)
            if (
                sum(voter_hash == mine for voter_hash in voter_hashes.values())
                >= configuration.data_majority
            ):
                return Verdict.AGREED
            if self._snapshot_hashes.differ(at):
                verdict = Verdict.DIFFERS
        return verdict

    # ----------------------------------------------------------------- exchange

    def turn(
        self, now_ms: int, index: int, configuration: Configuration, *, commit_index: int = 0
    ) -> None:
        """Send this node's hashes if they are due, and compare those that can be compared.

        Raises:
            DamagedDataError: This node has diverged, and has written its report.
        """
        if self._urgent or now_ms - self._reported_ms >= REPORT_MS:
            self._reported_ms = now_ms
            self._urgent = False
            self._commit_index = commit_index
            body = self._report(index, self._newest_snapshot_hash(), is_answer=False)
            for member in configuration.members:
                if member.id != self._node_id:
                    self._network.send(member.id, PEER_STATE, body)
        if self._states.reports:
            self._compare_all("state", self._states, index, configuration)
            self._states.drop_settled(index)
        if self._snapshot_hashes_changed:
            self._snapshot_hashes_changed = False
            self._compare_all("image", self._snapshot_hashes, index, configuration)

    def received(self, node: NodeId, body: bytes) -> StateReport:
        """Record a peer's report, and return it.

        Raises:
            ProtocolError: `body` is not a valid report.
        """
        report = decode(body)
        if not report.is_answer:
            self._commits[node] = report.commit_index
        self._states.received(node, report.index, report.state_hash)
        if report.image_format == FORMAT_VERSION:
            self._snapshot_hashes.received(node, report.image_index, report.image_hash)
            self._snapshot_hashes_changed = True
        if report.is_answer:
            return report
        if report.wants_checkpoint:
            self._asking.add(node)
        else:
            self._asking.discard(node)
        mine = self._snapshot_hashes.own.get(report.image_index)
        if mine is not None and report.image_index < self._newest_snapshot_hash()[0]:
            # The peer is behind, and missed this node's report for that checkpoint.
            answer = self._report(0, (report.image_index, mine), is_answer=True)
            self._network.send(node, PEER_STATE, answer)
        return report

    def report_soon(self) -> None:
        """Send a report in the next `turn`, because the peers should know the applied index."""
        self._urgent = True

    def _newest_snapshot_hash(self) -> tuple[int, bytes]:
        """Return this node's newest checkpoint and its hash, or 0 and an empty hash."""
        return next(reversed(self._own_snapshots.items()), (0, b""))

    def _report(self, index: int, hashed: tuple[int, bytes], *, is_answer: bool) -> bytes:
        state_hash = self._states.own.get(index, b"")
        return _ENCODER.encode(
            StateReport(
                self._commit_index,
                index if state_hash else 0,
                state_hash,
                *hashed,
                FORMAT_VERSION,
                self._wants_checkpoint,
                is_answer,
            )
        )

    # --------------------------------------------------------------- comparison

    def _compare_all(
        self, what: str, hashes: _Hashes, applied: int, configuration: Configuration
    ) -> None:
        for index in sorted(index for index in hashes.reports if index <= applied):
            if hashes.differ(index):
                self._compare(what, index, hashes, configuration)

    def _compare(
        self, what: str, index: int, hashes: _Hashes, configuration: Configuration
    ) -> None:
        mine = hashes.own[index]
        voter_hashes = self._voter_hashes(index, mine, hashes, configuration)
        for theirs in set(voter_hashes.values()) - {mine}:
            if (
                sum(voter_hash == theirs for voter_hash in voter_hashes.values())
                >= configuration.data_majority
            ):
                raise self._diverged(what, index, hashes)
        for node, theirs in hashes.reports[index].items():
            if theirs != mine and (node, index, what) not in self._alarmed:
                if len(self._alarmed) >= ALARMS_MAX:
                    self._alarmed.clear()
                self._alarmed.add((node, index, what))
                self._observer.event("state_differs", peer=node, index=index, what=what)

    def _voter_hashes(
        self, index: int, mine: bytes, hashes: _Hashes, configuration: Configuration
    ) -> dict[NodeId, bytes]:
        """Return the voters' hashes, including this node's if it is a voter."""
        voters = {member.id for member in configuration.data_voters}
        known = {**hashes.reports.get(index, {}), self._node_id: mine}
        return {node: theirs for node, theirs in known.items() if node in voters}

    def _diverged(self, what: str, index: int, hashes: _Hashes) -> DamagedDataError:
        """Write the divergence report, and return the error that stops the node.

        The hashes in it can be compared with each other. If the data is encrypted they are masked,
        so that they cannot be used to guess it.
        """
        shown = self._disk.keys.hide
        recent = list(self._states.own.items())[-50:]
        document = {
            "what": what,
            "index": index,
            "node": self._node_id,
            "hash": shown(hashes.own[index].hex()),
            "others": {
                node: shown(theirs.hex()) for node, theirs in sorted(hashes.reports[index].items())
            },
            "recent": {str(at): shown(known.hex()) for at, known in recent},
            "images": {
                str(at): shown(known.hex()) for at, known in self._snapshot_hashes.own.items()
            },
        }
        data = json.dumps(document, indent=1).encode()
        file = self._disk.open(REPORT_NAME, create=True)
        try:
            file.write(data, 0)
            file.sync()
        finally:
            file.close()
        self._disk.sync_directory("")
        self._observer.event("state_diverged", index=index, what=what)
        return diverged(
            self._disk,
            REPORT_NAME,
            f"after index {index} this node's {what} differs from that of a quorum",
        )
