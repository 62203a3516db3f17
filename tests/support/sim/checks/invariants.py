"""Safety invariants that the simulator checks after every step.

Each is a method, and is reported under its name. They inspect only what the step changed: written
records, sent messages and applied entries. Durability is read from the simulated disk and claims
from the messages, never from a node's own state.

`DiskRecord` tracks one data directory by its disk id, so a wiped disk is not mistaken for its
successor.
"""

from __future__ import annotations

import copy
import zlib
from collections import Counter, deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from raftkv.engine import messages
from raftkv.engine.ready import (
    EntryRecord,
    HardStateRecord,
    Ready,
    SnapshotRecord,
    TruncateRecord,
)
from raftkv.replica.cluster.floors import decode_report
from raftkv.types import NodeId, Term
from raftkv.types.peer_frames import PEER_FLOORS, PEER_RAFT
from tests.support.sim.checks.histories import Histories

if TYPE_CHECKING:
    from raftkv.kv.store import KvStore
    from tests.support.sim.disk import SimDisk
    from tests.support.sim.node import SimNode


class Violation(BaseException):
    """The simulated cluster violated an invariant.

    It derives from `BaseException` so that the product's exception handlers cannot swallow it.

    Attributes:
        invariant: Name of the invariant.
        detail: Description of the violation.
    """

    def __init__(self, detail: str, *, invariant: str = "scenario") -> None:
        super().__init__(f"{invariant}: {detail}")
        self.invariant = invariant
        self.detail = detail


class _Cell(NamedTuple):
    """One entry on one disk, with the sequence number of its write."""

    term: int
    digest: int
    sequence: int


class DiskRecord:
    """What was written to one data directory, and how much of it is durable.

    Attributes:
        earlier: If this is an old copy, the directory with the same disk id that it has replaced.
        is_renamed: The directory has taken a new disk id, under which another record goes on.
    """

    def __init__(self, disk: SimDisk) -> None:
        self._disk = disk
        self._writes: deque[tuple[int, int]] = deque()
        self._durable_sequence = self._snapshot_index = 0
        self._terms: deque[tuple[int, int, NodeId | None]] = deque()
        self.term = 0
        self.vote: NodeId | None = None
        self._durable_term: tuple[int, NodeId | None] = (0, None)
        self.cells: dict[int, _Cell] = {}
        self.base_index = 0
        self.base_term = 0
        self.last_index = 0
        self.is_lost = self.is_renamed = False
        self.earlier: DiskRecord | None = None

    def copy(self) -> DiskRecord:
        """Return the record of a copy of the directory, which may lack what is not durable."""
        other = copy.copy(self)
        other._writes, other._terms = deque(self._writes), deque(self._terms)
        other.cells = dict(self.cells)
        other.crashed()
        # Until it is used, it does not follow the disk.
        other.is_lost = True
        return other

    def restarted(self, core: Any) -> None:
        """Adopt the recovered state, all of which must be durable."""
        log = core.log
        self._writes.clear()
        self._terms.clear()
        self._durable_sequence = log.synced
        self.term, self.vote = log.hard_state
        self._durable_term = (self.term, self.vote)
        # Only part of a long log is in memory; keep the old records for the rest.
        indexes = range(log.base_index + 1, log.last_index + 1)
        cells = {index: self.cells[index] for index in indexes if index in self.cells}
        for index in indexes:
            entry = log.entry_at(index)
            if entry is not None:
                cells[index] = _Cell(entry[2], zlib.crc32(entry[0]), 0)
        self.cells = {index: cells[index]._replace(sequence=0) for index in sorted(cells)}
        self.base_index, self.base_term = log.base_index, log.base_term
        self.last_index = log.last_index

    def crashed(self) -> None:
        """Forget the writes that are not durable, since they may be lost."""
        self.refresh()
        self._writes.clear()
        self._terms.clear()

    def wrote(self, sequence: int, number: int) -> None:
        """Record that the WAL frame `sequence` is disk write `number`."""
        self._writes.append((sequence, number))

    def add(self, index: int, cell: _Cell) -> None:
        self.cells[index] = cell
        self.last_index = index

    def truncate(self, first: int) -> None:
        for index in range(first, self.last_index + 1):
            self.cells.pop(index, None)
        self.last_index = first - 1

    def restart_behind(self, index: int, term: int) -> None:
        """Replace the log with a snapshot."""
        self.cells.clear()
        self.base_index, self.base_term, self.last_index = index, term, index

    def set_hard_state(self, sequence: int, term: int, vote: NodeId | None) -> None:
        self.term, self.vote = term, vote
        self._terms.append((sequence, term, vote))

    def refresh(self) -> None:
        """Update what is durable from the disk. A lost disk keeps its last state."""
        if self.is_lost:
            return
        self._snapshot_index = max(self._snapshot_index, self._disk.snapshot_index)
        number, writes = self._disk.wal_durable_to, self._writes
        while writes and writes[0][1] <= number:
            self._durable_sequence = writes.popleft()[0]
        terms = self._terms
        while terms and terms[0][0] <= self._durable_sequence:
            _, term, vote = terms.popleft()
            self._durable_term = (term, vote)

    @property
    def durable_term(self) -> tuple[int, NodeId | None]:
        """Term and vote that a power cut now would leave."""
        self.refresh()
        return self._durable_term

    def holds(self, index: int, term: int | None = None) -> bool:
        """Return whether the entry is durable here, and has `term` if one is given."""
        self.refresh()
        if index <= self.base_index:
            return True
        cell = self.cells.get(index)
        return (
            cell is not None
            and cell.sequence <= self._durable_sequence
            and term in (None, cell.term)
        )

    def has_held(self, index: int, term: int | None = None) -> bool:
        """Like `holds`, but also if the directory has gone back in time since."""
        return self.holds(index, term) or bool(self.earlier and self.earlier.has_held(index, term))

    def has_snapshot_of(self, index: int) -> bool:
        """Return whether a durable snapshot covers the entry. It can be ahead of a slow WAL."""
        self.refresh()
        return index <= self._snapshot_index

    def has_had_snapshot_of(self, index: int) -> bool:
        """Like `has_snapshot_of`, but also if the directory has gone back in time since."""
        earlier = self.earlier
        return self.has_snapshot_of(index) or bool(earlier and earlier.has_had_snapshot_of(index))

    def last_durable(self) -> int:
        """Return the highest durable index."""
        self.refresh()
        for index in range(self.last_index, self.base_index, -1):
            if self.cells[index].sequence <= self._durable_sequence:
                return index
        return self.base_index

    def last_durable_term(self) -> int:
        """Return the term of the last durable entry."""
        cell = self.cells.get(self.last_durable())
        return self.base_term if cell is None else cell.term


class Invariants:
    """Records what the nodes of one cluster do, and checks the invariants.

    Attributes:
        checks: Number of evaluations per invariant.
        leaders: Leader of each term.
        has_old_copy: A node is on an old copy of its directory, and has not noticed yet.
    """

    def __init__(self, *, check_hashes: bool = True) -> None:
        self.checks: Counter[str] = Counter()
        self.leaders: dict[int, str] = {}
        self.has_old_copy = False
        self.message_listeners: list[Callable[[SimNode, NodeId, messages.Message], None]] = []
        self.step_listeners: list[Callable[[SimNode, Ready], None]] = []
        self.apply_listeners: list[Callable[[KvStore], None]] = []
        self._check_hashes = check_hashes
        self._disks: dict[str, DiskRecord] = {}
        self._records: dict[str, DiskRecord] = {}
        self._entries: dict[tuple[int, int], tuple[int, int]] = {}
        self._committed: dict[int, tuple[int, int]] = {}
        # Term of the first node that knew each index was committed.
        self._committed_in: dict[int, int] = {}
        self._committed_to = 0
        self._commits: dict[str, int] = {}
        self._applied: dict[str, int] = {}
        self._hashes: dict[int, tuple[tuple[bytes, int], str]] = {}
        self._histories = Histories()

    def _broken(self, invariant: str, node: SimNode, detail: str) -> Violation:
        return Violation(f"{node.name} {detail}", invariant=invariant)

    # ---- -------------------------------------------------------------------- events

    def founded(self, index: int) -> None:
        """Called before the nodes of a new cluster start from a snapshot at `index`."""
        self._committed_to = index

    @property
    def commit_index(self) -> int:
        """The highest index that any node has committed."""
        return self._committed_to

    def record_of(self, disk_id: str) -> DiskRecord | None:
        """Return the record of a disk, even a lost one."""
        return self._disks.get(disk_id)

    def restarted(self, node: SimNode) -> None:
        """Called when a node has recovered from its disk."""
        core, disk_id = node.replica._core, node.replica.disk_id
        if disk_id not in self._disks and node.replica.log.admission.identity.first_disk_id:
            self._took_new_id(node)
        before = self._disks.get(disk_id)
        if before is None:
            self._disks[disk_id] = DiskRecord(node.disk)
        else:
            self.restart_keeps_what_was_durable(node, before)
        self.what_was_recovered_is_durable(node)
        record = self._records[node.name] = self._disks[disk_id]
        record.restarted(core)
        for index, cell in record.cells.items():
            self.log_matching(node, record, index, cell)
        self._commits[node.name] = core.log.base_index
        self.a_restart_commits_nothing(node)
        self._note_commit(node, record)
        self._applied[node.name] = node.replica.store.applied_index
        self.applied_sequences_are_equal(
            node, node.replica.store.applied_index, node.replica.store.state_hash
        )
        self.histories_are_equal(node, whole=True)

    def crashed(self, node: SimNode) -> None:
        """Called when a process ends. Its disk keeps at least what is durable now."""
        self._records[node.name].crashed()

    def disk_lost(self, node: SimNode) -> None:
        """Called when a data directory is lost. Its contents still count as once durable."""
        record = self._records.pop(node.name, None)
        if record is not None:
            record.is_lost = True

    def went_back(self, node: SimNode, disk_id: str, record: DiskRecord) -> None:
        """Called before a stopped node's directory is replaced by a copy with this disk id."""
        self.disk_lost(node)
        record.earlier, record.is_lost = self._disks[disk_id], False
        self._disks[disk_id] = self._records[node.name] = record

    def _took_new_id(self, node: SimNode) -> None:
        """Continue a record under the node's new disk id. Nothing later counts for the old id."""
        record = self._records[node.name]
        self.no_honest_node_is_an_old_copy(node, record)
        (old_id,) = (disk_id for disk_id, one in self._disks.items() if one is record)
        self._disks[old_id] = record.copy()
        self._disks[old_id].is_renamed = True
        record.earlier = None
        self._disks[node.replica.disk_id] = record

    def stepped(self, node: SimNode, ready: Ready) -> None:
        """Called after an engine step, before any of its effects."""
        if node.replica.disk_id not in self._disks:
            self._took_new_id(node)
        record = self._records[node.name]
        for one in ready.records:
            if type(one) is EntryRecord:
                cell = _Cell(one.term, zlib.crc32(one.command), ready.sequence)
                record.add(one.index, cell)
                self.log_matching(node, record, one.index, cell)
            elif type(one) is TruncateRecord:
                self.committed_entries_stay(node, one.first)
                record.truncate(one.first)
            elif type(one) is HardStateRecord:
                self.hard_state_never_goes_back(node, record, one.term, one.vote)
                record.set_hard_state(ready.sequence, one.term, one.vote)
            elif type(one) is SnapshotRecord:
                record.restart_behind(one.index, one.term)
        self._note_commit(node, record, ready.records)
        if ready.install is not None:
            self._applied[node.name] = ready.install.index
        for listener in self.step_listeners:
            listener(node, ready)

    def _note_commit(
        self, node: SimNode, record: DiskRecord, written: Sequence[object] = ()
    ) -> None:
        core = node.replica._core
        commit, before = core.commit_index, self._commits[node.name]
        if commit == before:
            return
        self.commit_index_never_goes_back(node, before, commit)
        for index in range(max(before, record.base_index) + 1, commit + 1):
            self.committed_entries_never_change(node, record, index)
        if commit > self._committed_to:
            self.only_leaders_commit_first(node, commit)
        if core.is_leader:
            self.committed_means_durable_on_a_quorum(node, commit, written)
        self._commits[node.name] = commit
        self._committed_to = max(self._committed_to, commit)

    def wrote(self, node: SimNode, sequence: int) -> None:
        """Called when a WAL frame has been written but not yet synced."""
        self._records[node.name].wrote(sequence, node.disk.number)

    def sent(self, node: SimNode, target: NodeId, kind: int, body: bytes) -> None:
        """Called before a node sends a frame."""
        self.nothing_leaves_a_stopped_node(node)
        if kind == PEER_RAFT:
            message = messages.decode(body)
            self.no_message_before_its_write(node, target, message)
            for listener in self.message_listeners:
                listener(node, target, message)
        elif kind == PEER_FLOORS:
            node.cluster.versions.gets_new_frame(target)
            self.floors_are_true(node, decode_report(body).floors)

    def answered(self, node: SimNode) -> None:
        """Called before a node replies to a client."""
        self.nothing_leaves_a_stopped_node(node)

    def applied(self, node: SimNode, index: int, state_hash: bytes) -> None:
        """Called after a node applies an entry."""
        self.only_committed_entries_are_applied_in_order(node, index)
        self.applied_sequences_are_equal(node, index, state_hash)
        self.histories_are_equal(node, whole=False)
        self._applied[node.name] = index
        if not node.is_witness:
            self.seen_applied(node.replica.store)

    def seen_applied(self, store: KvStore) -> None:
        """Notify the listeners of an entry applied in a turn or during recovery."""
        for listener in self.apply_listeners:
            listener(store)

    def turned(self, node: SimNode) -> None:
        """Called after each turn of a live node."""
        replica = node.replica
        self.a_failed_disk_stops_the_node(node)
        if replica._core.is_leader:
            term = replica._core.term
            if self.leaders.get(term) != node.name:
                self.one_leader_a_term(node, term)
                self.leader_completeness(node, term)
        if node.has_other_store():
            # A snapshot was installed.
            self.applied_sequences_are_equal(
                node, replica.store.applied_index, replica.store.state_hash
            )
            self.histories_are_equal(node, whole=True)

    # --------------------------------------------------------------------- rules

    def one_leader_a_term(self, node: SimNode, term: int) -> None:
        self.checks["one_leader_a_term"] += 1
        leader = self.leaders.setdefault(term, node.name)
        if leader != node.name:
            raise self._broken("one_leader_a_term", node, f"leads term {term}, as {leader} does")

    def log_matching(self, node: SimNode, record: DiskRecord, index: int, cell: _Cell) -> None:
        """Index and term identify an entry and, by induction, all entries before it."""
        self.checks["log_matching"] += 1
        before = record.cells.get(index - 1)
        if before is not None:
            previous_term = before.term
        elif index - 1 == record.base_index:
            previous_term = record.base_term
        else:
            raise self._broken("log_matching", node, f"has entry {index} behind a gap")
        mine = (cell.digest, previous_term)
        if self._entries.setdefault((index, cell.term), mine) != mine:
            raise self._broken(
                "log_matching", node, f"has another entry {index} of term {cell.term}, or history"
            )

    def leader_completeness(self, node: SimNode, term: int) -> None:
        """A leader has every entry that was committed before its term."""
        self.checks["leader_completeness"] += 1
        record = self._records[node.name]
        for index in range(record.base_index + 1, self._committed_to + 1):
            known = self._committed.get(index)
            cell = record.cells.get(index)
            # A node that wakes up to old votes may lead a term that is already over.
            if self._committed_in.get(index, 0) > term:
                break
            if known is not None and (cell is None or cell[:2] != known):
                raise self._broken(
                    "leader_completeness", node, f"leads term {term} without committed {index}"
                )

    def committed_entries_stay(self, node: SimNode, first: int) -> None:
        self.checks["committed_entries_stay"] += 1
        if first <= self._commits[node.name]:
            raise self._broken(
                "committed_entries_stay",
                node,
                f"drops entries from {first} on; it knew {self._commits[node.name]} as committed",
            )

    def committed_term(self, index: int) -> Term | None:
        """Return the term of a committed entry; None if it is not known to be committed."""
        known = self._committed.get(index)
        return None if known is None else Term(known[0])

    def committed_in(self, index: int) -> int:
        """Return the term in which an entry was committed."""
        return self._committed_in[index]

    def committed_entries_never_change(self, node: SimNode, record: DiskRecord, index: int) -> None:
        self.checks["committed_entries_never_change"] += 1
        cell = record.cells.get(index)
        if cell is None:
            raise self._broken(
                "committed_entries_never_change", node, f"commits {index}, which it does not have"
            )
        known = self._committed.setdefault(index, cell[:2])
        self._committed_in.setdefault(index, node.replica._core.term)
        if known != cell[:2]:
            raise self._broken(
                "committed_entries_never_change",
                node,
                f"commits another entry {index}, of term {cell.term} and not {known[0]}",
            )

    def commit_index_never_goes_back(self, node: SimNode, before: int, now: int) -> None:
        self.checks["commit_index_never_goes_back"] += 1
        if now < before:
            raise self._broken("commit_index_never_goes_back", node, f"from {before} to {now}")

    def a_restart_commits_nothing(self, node: SimNode) -> None:
        """A restarted node's commit index covers only entries that were already committed."""
        self.checks["a_restart_commits_nothing"] += 1
        commit = node.replica._core.commit_index
        if commit > self._committed_to:
            raise self._broken(
                "a_restart_commits_nothing",
                node,
                f"wakes with commit index {commit}; nobody had more than {self._committed_to}",
            )

    def only_leaders_commit_first(self, node: SimNode, index: int) -> None:
        self.checks["only_leaders_commit_first"] += 1
        core = node.replica._core
        if not core.is_leader and self.leaders.get(core.term) != node.name:
            raise self._broken(
                "only_leaders_commit_first",
                node,
                f"follows and commits {index}; nobody had more than {self._committed_to}",
            )

    def committed_means_durable_on_a_quorum(
        self, node: SimNode, index: int, written: Sequence[object]
    ) -> None:
        """Verify the leader's count of copies against the disks."""
        self.checks["committed_means_durable_on_a_quorum"] += 1
        history = node.replica._core._engine.members.configurations
        configuration = history.in_force
        if any(type(one) is EntryRecord and one.index == history.last_index for one in written):
            # A leader promotes a witness after it has counted the copies in that step.
            earlier = history.at(history.last_index - 1)
            if any(
                one.joining and configuration.member(one.id) in configuration.voters
                for one in earlier.members
            ):
                configuration = earlier
        term = self._committed[index][0] if index in self._committed else None
        holders = []
        for voter in configuration.voters:
            record = self._disks.get(voter.disk_id) or self._records.get(voter.id)
            if record is not None and record.has_held(index, term):
                holders.append(voter.id)
        if len(holders) < configuration.quorum:
            raise self._broken(
                "committed_means_durable_on_a_quorum",
                node,
                f"commits {index}, durable on {holders} of {len(configuration.voters)} voters",
            )

    def hard_state_never_goes_back(
        self, node: SimNode, record: DiskRecord, term: int, vote: NodeId | None
    ) -> None:
        self.checks["hard_state_never_goes_back"] += 1
        if term < record.term or (term == record.term and record.vote not in (None, vote)):
            raise self._broken(
                "hard_state_never_goes_back",
                node,
                f"goes from term {record.term}, vote {record.vote}, to {term}, {vote}",
            )

    def restart_keeps_what_was_durable(self, node: SimNode, record: DiskRecord) -> None:
        """A restart loses no synced term, vote or entry."""
        self.checks["restart_keeps_what_was_durable"] += 1
        log = node.replica._core.log
        term, vote = record.durable_term
        now = log.hard_state
        if now.term < term or (now.term == term and vote not in (None, now.vote)):
            raise self._broken(
                "restart_keeps_what_was_durable",
                node,
                f"had term {term}, vote {vote}, and wakes with {now.term}, {now.vote}",
            )
        index = record.last_durable()
        base = record.cells.get(log.base_index)
        if base is not None and base.term != log.base_term:
            # A durable snapshot conflicts with the log, which had not been reset yet.
            return
        if index > max(record.base_index, log.base_index):
            if log.term_at(index) != record.cells[index].term:
                raise self._broken(
                    "restart_keeps_what_was_durable",
                    node,
                    f"had entry {index} of term {record.cells[index].term} and wakes without",
                )

    def no_honest_node_is_an_old_copy(self, node: SimNode, record: DiskRecord) -> None:
        self.checks["no_honest_node_is_an_old_copy"] += 1
        if record.earlier is None:
            raise self._broken(
                "no_honest_node_is_an_old_copy", node, "takes a new disk id, but never went back"
            )

    def floors_are_true(self, node: SimNode, floors: dict[str, tuple[int, int]]) -> None:
        """A floor is committed and has been durable on its disk, so it accuses no honest node."""
        self.checks["floors_are_true"] += 1
        for disk_id, (term, index) in floors.items():
            # A recovered directory still lists the disks of its former cluster.
            record = self._disks.get(disk_id)
            if record is None:
                continue
            was_durable = record.has_held(index, term) or record.has_had_snapshot_of(index)
            if index > self._committed_to or not was_durable:
                raise self._broken(
                    "floors_are_true", node, f"says that {disk_id} holds committed entry {index}"
                )

    def what_was_recovered_is_durable(self, node: SimNode) -> None:
        """A node acts on what it recovered, so that must survive the next power cut."""
        self.checks["what_was_recovered_is_durable"] += 1
        if not node.disk.is_all_durable("wal"):
            raise self._broken(
                "what_was_recovered_is_durable", node, "relies on bytes that are in no sync"
            )

    def nothing_leaves_a_stopped_node(self, node: SimNode) -> None:
        self.checks["nothing_leaves_a_stopped_node"] += 1
        stopped = node.replica.context.stopped
        if node.disk.failed or (stopped is not None and not node.retired):
            raise self._broken("nothing_leaves_a_stopped_node", node, "speaks after its end")

    def a_failed_disk_stops_the_node(self, node: SimNode) -> None:
        self.checks["a_failed_disk_stops_the_node"] += 1
        if node.disk.failed and node.replica.context.stopped is None:
            raise self._broken("a_failed_disk_stops_the_node", node, "goes on")

    def no_message_before_its_write(
        self, node: SimNode, target: NodeId, message: messages.Message
    ) -> None:
        """The term, vote or entries that a message promises must be durable."""
        self.checks["no_message_before_its_write"] += 1
        record = self._records[node.name]
        kind = type(message)
        vote: NodeId | None = None
        if type(message) is messages.VoteRequest:
            if message.pre:
                return
            vote = NodeId(node.name)
        elif type(message) is messages.VoteReply:
            if message.pre and message.granted:
                return
            vote = target if message.granted else None
        term, durable_vote = record.durable_term
        if term < message.term or (term == message.term and vote not in (None, durable_vote)):
            raise self._broken(
                "no_message_before_its_write",
                node,
                f"sends {kind.__name__} of term {message.term}, vote {vote}; "
                f"durable are {term}, {durable_vote}",
            )
        if type(message) is messages.AppendReply and message.success:
            # A reply from an older term has no effect.
            if message.term == record.term and message.index <= record.last_index:
                if not record.holds(message.index):
                    raise self._broken(
                        "no_message_before_its_write",
                        node,
                        f"acknowledges entry {message.index} before it is durable",
                    )

    def only_committed_entries_are_applied_in_order(self, node: SimNode, index: int) -> None:
        self.checks["only_committed_entries_are_applied_in_order"] += 1
        expected = self._applied[node.name] + 1
        if index != expected or index > self._committed_to:
            raise self._broken(
                "only_committed_entries_are_applied_in_order",
                node,
                f"applies {index}; next is {expected}, committed is {self._committed_to}",
            )

    def applied_sequences_are_equal(self, node: SimNode, index: int, state_hash: bytes) -> None:
        """All nodes have the same state hash and dataset size at each index.

        The hash covers everything applied so far. The size is not hashed, but decides which writes
        are rejected.
        """
        if not self._check_hashes or node.is_witness:
            return
        self.checks["applied_sequences_are_equal"] += 1
        shown = (state_hash, node.replica.store.dataset.used)
        known, first = self._hashes.setdefault(index, (shown, node.name))
        if known != shown:
            raise self._broken(
                "applied_sequences_are_equal", node, f"differs from {first} after index {index}"
            )

    def histories_are_equal(self, node: SimNode, *, whole: bool) -> None:
        """All nodes have the same changes per revision and have compacted equally far."""
        if not self._check_hashes or node.is_witness:
            return
        self.checks["histories_are_equal"] += 1
        difference = self._histories.difference(node.name, node.replica.store, whole=whole)
        if difference:
            raise self._broken("histories_are_equal", node, difference)
