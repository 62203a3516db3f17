"""Keeps a log archive up to date with a cluster, one step at a time.

Invariants: the archive gets only entries that are proved to continue it; it is declared complete up
to a time only if it holds all that a node had applied after confirming that time, and its newest
base and the log after it are intact; a gap or a new history is accepted only once no reachable node
continues it. See docs/adr/0073-unattended-archives.md.
"""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from raftkv.backup.archive import Location, Span
from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.backup_file import BackupHeader
from raftkv.backup.continuity import Continuity, continuity_by_replay, continuity_of
from raftkv.backup.nodes import Nodes
from raftkv.backup.records import NodeFailedError
from raftkv.errors import DamagedDataError
from raftkv.kv.state.wall_time import to_log_time

# A log of this size replays in about a second, so no base is worth taking for less.
BASE_AFTER_BYTES: Final = 8 * 1024 * 1024
# With retention, a period has at least this many bases, and the archive exceeds it by one of them.
BASES_PER_PERIOD: Final = 4
# Time before a base that is not urgent is tried again.
BASE_RETRY_S: Final = 60.0
# Files that look untouched are read again at this average rate, to find what the disk has changed.
SCRUB_BYTES_PER_S: Final = 256 * 1024
SCRUB_S_MIN: Final = 10.0
PRUNE_S_MAX: Final = 600.0
# Time for which the log is fetched in turn with a base, or with the check of a file.
_TURN_S: Final = 1.0
NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)


class Policy(NamedTuple):
    """When to take a base, and what to delete.

    Attributes:
        keep_ms: Every moment of this period stays restorable; 0 deletes nothing.
        base_after_bytes: No base is taken for a shorter log, unless retention needs it.
    """

    keep_ms: int = 0
    base_after_bytes: int = BASE_AFTER_BYTES

    def wants_base(self, span: Span, base: BackupHeader) -> bool:
        if span.last_index == span.newest_base:
            return False
        is_old = 0 < self.keep_ms <= (span.until_ms - base.time_ms) * BASES_PER_PERIOD
        return is_old or span.replay_bytes > max(self.base_after_bytes, base.load_bytes)


class BackedUp(NamedTuple):
    """A base was added to the archive.

    Attributes:
        overtaken: The span that could not be continued, if any. Unless the cluster has diverged
            from it, the log from its end to the base is missing.
        history: If it has diverged, the directory of the new history.
    """

    header: BackupHeader
    overtaken: Span | None = None
    history: Location | None = None


class Followed(NamedTuple):
    """The archive was extended as far as one reply goes.

    Attributes:
        lag_entries: Committed entries that the archive still lacks.
        lag_ms: How long before the request the archive was last complete.
    """

    span: Span
    lag_entries: int
    lag_ms: int


class Stalled(NamedTuple):
    """No node could serve the request; `reasons` has one message per node."""

    reasons: list[str]


class Postponed(NamedTuple):
    """A base could not be taken, and the archive can do without it for now."""

    reasons: list[str]


class Damaged(NamedTuple):
    """The newest state cannot be restored; the next steps take a new base."""

    error: DamagedDataError


class Pruned(NamedTuple):
    """Files that the retention period does not need were deleted."""

    files: Sequence[Location]


Outcome = BackedUp | Followed | Stalled | Postponed | Damaged | Pruned


class ArchiveFollower:
    """Follows one cluster into one archive.

    Attributes:
        on_progress: Told how the log advances during a step that takes a base, which may be long.
    """

    def __init__(
        self,
        nodes: Nodes,
        writer: ArchiveWriter,
        policy: Policy = Policy(),  # noqa: B008 immutable
        *,
        now_s: Callable[[], float],
        wall_ms: Callable[[], int],
    ) -> None:
        self.on_progress: Callable[[Followed], None] = lambda _followed: None
        self._cluster_ms = 0
        self._nodes = nodes
        self._writer = writer
        self._policy = policy
        self._now_s = now_s
        self._wall_ms = wall_ms
        # A node cannot change its history without a restart, so a proof lasts as long as this.
        self._proved_connection: object = None
        self._applied: tuple[object, int] = (None, 0)
        self._base: BackupHeader | None = None
        self._is_damaged = False
        self._held_back = (now_s(), Stalled([]))
        self._base_due_s = self._scrub_due_s = self._prune_due_s = self._turn_due_s = now_s()

    def step(self) -> Outcome:
        """Fetch the next entries, and do one piece of upkeep if any is due.

        Raises:
            BackupError: The user may not take backups, a key is missing, or the archive is of
                another cluster.
            OSError: The archive cannot be written.
        """
        try:
            return self._step()
        except OSError as error:
            if error.errno in NO_SPACE and (pruned := self._prune(lambda: None)):
                return pruned
            raise

    def require_base(self, after_s: float, meanwhile: Stalled) -> None:
        """Stop relying on the log so far: only append for this time, then take a new base."""
        self._is_damaged = True
        self._held_back = (max(self._held_back[0], self._now_s() + after_s), meanwhile)

    def _step(self) -> Outcome:
        if self._writer.span is None:
            return self._start_again(has_diverged=False)
        followed = self._extend()
        if isinstance(followed, Continuity):
            return self._start_again(has_diverged=followed is Continuity.DIVERGED)
        if isinstance(followed, Stalled):
            return followed
        self._turn_due_s = self._now_s() + _TURN_S
        if self._is_damaged or not self._writer.has_proved_base:
            due_s, stalled = self._held_back
            return self._add_base() if self._now_s() >= due_s else self._stall(stalled)
        try:
            return self._upkeep(followed) or followed
        except DamagedDataError as error:
            self._is_damaged = True
            return Damaged(error)

    def _upkeep(self, followed: Followed) -> BackedUp | Postponed | Pruned | None:
        writer, now_s = self._writer, self._now_s()
        if self._base is None or now_s >= self._scrub_due_s or writer.files.have_changed:
            self._base = writer.verify_newest(self._take_turn)
            pause_s = max(SCRUB_S_MIN, writer.files.size / SCRUB_BYTES_PER_S)
            self._scrub_due_s = self._now_s() + pause_s
        if now_s >= self._prune_due_s and (pruned := self._prune(self._take_turn)):
            return pruned
        if now_s >= self._base_due_s and self._policy.wants_base(followed.span, self._base):
            try:
                added = self._add_base()
            except OSError as error:
                if error.errno not in NO_SPACE:
                    raise
                added = Stalled([f"{writer.directory}: {error.strerror}"])
            if isinstance(added, Stalled):
                self._base_due_s = self._now_s() + BASE_RETRY_S
                return Postponed(added.reasons)
            # However fast the log grows, the cluster spends at most a fifth of its time on bases.
            self._base_due_s = now_s + 5 * (self._now_s() - now_s)
            return added
        return None

    def _prune(self, meanwhile: Callable[[], None]) -> Pruned | None:
        keep_ms, span = self._policy.keep_ms, self._writer.span
        if not keep_ms or span is None:
            return None
        # One clock that jumps ahead must not empty the archive.
        own_ms = to_log_time(self._wall_ms(), span.wall_offset_ms)
        present_ms = min(self._cluster_ms or span.until_ms, own_ms)
        files = self._writer.prune(present_ms - keep_ms, meanwhile)
        self._prune_due_s = self._now_s() + min(PRUNE_S_MAX, keep_ms / 20_000)
        return Pruned(files) if files else None

    # ------------------------------------------------------------ the log

    def _extend(self) -> Followed | Stalled | Continuity:
        """Append entries from the first node that continues the archive, or say why none does."""
        nodes = self._nodes
        outcome = self._ask_each(may_replay=False)
        nodes.adjust_patience(has_failed=isinstance(outcome, Stalled))
        if isinstance(outcome, Continuity):
            # A node that was passed over as slow may be the one that has the entries.
            with nodes.patiently():
                outcome = self._ask_each(may_replay=True)
        return outcome

    def _ask_each(self, *, may_replay: bool) -> Followed | Stalled | Continuity:
        reasons: list[str] = []
        found: set[Continuity] = set()
        for _ in self._nodes.each():
            try:
                outcome = self._append()
                if outcome is Continuity.UNPROVED and may_replay:
                    outcome = self._prove_and_append()
            except NodeFailedError as error:
                reasons.append(str(error))
                continue
            if isinstance(outcome, Followed):
                return outcome
            found.add(outcome)
            may_replay &= outcome is Continuity.COMPACTED
        if Continuity.DIVERGED in found:
            return Continuity.DIVERGED
        return found.pop() if found else Stalled(reasons)

    def _prove_and_append(self) -> Followed | Continuity:
        connection = self._nodes.connection
        try:
            found = continuity_by_replay(self._writer.open_newest_base(), self._nodes)
        except DamagedDataError:
            return Continuity.UNPROVED
        if found is not Continuity.PROVED:
            return found
        self._proved_connection = connection
        return self._append()

    def _append(self) -> Followed | Continuity:
        nodes, writer, span = self._nodes, self._writer, self._writer.span
        assert span is not None
        reply = nodes.read_log(span.last_index + 1)
        writer.expect_cluster(reply.cluster_id.decode(errors="replace"))
        self._cluster_ms = reply.time_ms
        found = continuity_of(span, reply)
        is_same_node = nodes.connection is self._proved_connection is not None
        if found is not Continuity.PROVED and not (found is Continuity.UNPROVED and is_same_node):
            return found
        self._proved_connection = nodes.connection
        connection, before_ms = self._applied
        apply_ms = reply.apply_ms - before_ms if connection is nodes.connection else 0
        self._applied = (nodes.connection, reply.apply_ms)
        block = reply.block(span.last_index + 1)
        lag_entries = reply.applied_index - span.last_index - len(block.entries)
        if lag_entries:
            span = writer.append(block, apply_ms=apply_ms)
        else:
            span = writer.append(
                block,
                until_ms=reply.time_ms,
                revision=reply.revision,
                apply_ms=apply_ms,
                wall_offset_ms=reply.wall_offset_ms,
            )
        return Followed(span, lag_entries, max(0, reply.time_ms - span.until_ms))

    # ------------------------------------------------------------ bases

    def _start_again(self, *, has_diverged: bool) -> BackedUp | Stalled:
        """Take a base that the archive's log does not lead to."""
        nodes, writer, overtaken, reasons = self._nodes, self._writer, self._writer.span, []
        directory = writer.directory
        for _ in nodes.each():
            try:
                offer = nodes.begin(keeps_log=True)
                writer.expect_cluster(offer.cluster_id.decode(errors="replace"))
                if writer.directory == directory and (has_diverged or writer.is_past(offer.index)):
                    writer.start_history()
                header = writer.add_backup(offer.index, offer.origin, nodes.blocks_of(offer))
            except NodeFailedError as error:
                reasons.append(str(error))
                continue
            writer.start_span(header)
            self._is_damaged, self._proved_connection = False, nodes.connection
            history = None if writer.directory == directory else writer.directory
            return BackedUp(header, overtaken, history)
        return Stalled(reasons)

    def _add_base(self) -> BackedUp | Stalled:
        """Take a base inside the span, on a second connection, while the log is followed."""
        writer, reasons = self._writer, []
        # The base must not depend on a log file that may be damaged.
        writer.close_log()
        with contextlib.closing(self._nodes.twin(meanwhile=self._take_turn)) as nodes:
            for _ in nodes.each():
                try:
                    offer = nodes.begin()
                    writer.expect_cluster(offer.cluster_id.decode(errors="replace"))
                    blocks = nodes.blocks_of(offer)
                    header = writer.add_backup(offer.index, offer.origin, blocks, self._reach)
                except NodeFailedError as error:
                    reasons.append(str(error))
                    continue
                writer.adopt_base(header)
                self._is_damaged = False
                return BackedUp(header)
        return self._stall(Stalled(reasons))

    def _stall(self, stalled: Stalled) -> Stalled:
        # The caller pauses now, and the log must not fall behind for that.
        self._turn_due_s = 0
        self._take_turn()
        return stalled

    @property
    def _is_intact(self) -> bool:
        writer = self._writer
        return not (self._is_damaged or writer.files.have_changed) and writer.has_proved_base

    def _take_turn(self) -> None:
        if (start_s := self._now_s()) < self._turn_due_s:
            return
        while isinstance(found := self._ask_each(may_replay=False), Followed):
            if not found.lag_entries or self._now_s() > start_s + _TURN_S:
                if self._is_intact:
                    self.on_progress(found)
                break
        self._turn_due_s = self._now_s() + _TURN_S

    def _reach(self, header: BackupHeader) -> None:
        """Follow the log up to a new base. Continuity before and after it puts it in the span."""
        while isinstance(found := self._extend(), Followed):
            if found.span.last_index >= header.meta.index:
                return
            if not found.lag_entries:
                break
        raise NodeFailedError(f"the log does not lead to the snapshot of {header.origin.node}")
