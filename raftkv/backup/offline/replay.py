"""Replays committed log entries on a store, up to a revision or a time. No I/O.

The state *at a time* has every entry whose log time is not later. The state *at a revision* has
everything that precedes the next change of a key: also the users, functions and leases that changed
meanwhile, which take no revision. One entry holds many revisions, so such a replay may end inside
an entry. The store's state hash then matches no node's, and it can only start a new cluster.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Final, NamedTuple

from raftkv.engine.ready import KIND_COMMANDS, KINDS, LogEntry
from raftkv.errors import ProtocolError, RaftKvError
from raftkv.kv.apply.batch_codec import decode_batch, log_time_of
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.replay import EntryFailedError, replay_entry
from raftkv.types import EntryId

# Replaces the commands that are left out: their number decides how many expired keys are removed.
_NO_CHANGE: Final = (int(Opcode.GET), b"")


class ReplayError(RaftKvError):
    """The entries do not continue the store, or do not give the state that the cluster had."""


class Moment(NamedTuple):
    """A point in a cluster's history: a revision, a time, or with neither the newest state.

    Attributes:
        revision: The last revision to include.
        time_ms: The last log time to include; a wall time until `Timeline.readings` translates it.
        offset_ms: What to add to get the wall time.
    """

    revision: int | None = None
    time_ms: int | None = None
    offset_ms: int = 0

    def precedes(self, revision: int, time_ms: int) -> bool:
        """Whether a state with this revision and log time is later than this point in history."""
        if self.revision is not None:
            return self.revision < revision
        return self.time_ms is not None and self.time_ms < time_ms


NEWEST: Final = Moment()


def replay(
    store: KvStore,
    entries: Iterable[LogEntry],
    until: Moment = NEWEST,
    skipped: Container[EntryId] = (),
) -> bool:
    """Apply entries to a store until they end or the next change is past a moment.

    Args:
        store: The state to start from.
        entries: Consecutive committed entries; those that the store has applied are ignored.
        until: Where to stop.
        skipped: The entries that the cluster skips; see `raftkv wal skip`.

    Returns:
        Whether it stopped at the moment, in which case the store must get no further entries. If
        not, all entries were applied whole, and the replay can be continued.

    Raises:
        ReplayError: The store is past the moment, or an entry is missing or cannot be applied.
    """
    if until.precedes(store.revision, store.log_time_ms):
        raise ReplayError(f"the state at revision {store.revision} is past the requested moment")
    for record, index, term in entries:
        if index <= store.applied_index:
            continue
        if index != store.applied_index + 1:
            raise ReplayError(f"entry {store.applied_index + 1} is missing; the next is {index}")
        if not record or record[0] not in KINDS:
            raise ReplayError(f"entry {index} is of a kind that this version does not know")
        try:
            has_commands = record[0] == KIND_COMMANDS and (index, term) not in skipped
            has_stopped = has_commands and _stop_within(store, memoryview(record)[1:], until)
            if not has_stopped:
                replay_entry(store, (index, term), record, skipped)
        except (EntryFailedError, ProtocolError) as error:
            cause = error.cause if isinstance(error, EntryFailedError) else error
            why = cause if isinstance(cause, ProtocolError) else type(cause).__name__
            raise ReplayError(f"entry {index} cannot be applied: {why}") from error
        if until.precedes(store.revision, store.log_time_ms):
            raise ReplayError(
                f"cannot stop at revision {until.revision}: log entry {index} cannot be applied "
                "only up to that revision"
            )
        if has_stopped:
            return True
        while store.free_slice():
            pass
    return False


def check_state(store: KvStore, state_hash: bytes) -> None:
    """Raise `ReplayError` unless the store has the state hash that the cluster had at its index."""
    if store.state_hash != state_hash:
        raise ReplayError(
            f"the state hash after entry {store.applied_index} is {store.state_hash.hex()}, but "
            f"the cluster had {state_hash.hex()}"
        )


def _stop_within(store: KvStore, payload: memoryview, until: Moment) -> bool:
    """If the next batch goes past the target point, apply only its earlier part and return True."""
    if until.revision is None:
        return until.precedes(store.revision, log_time_of(payload))
    # Apart from the first, each revision belongs to a command or a key in the payload or in earlier
    # chunks, and none of these is encoded in less than a byte.
    if store.revision + len(payload) < until.revision and not store.status.has_incomplete_command:
        return False
    batch = decode_batch(payload)
    count = store.commands_up_to(batch, until.revision)
    if count == len(batch.commands):
        return False
    if count is not None:
        left_out = [_NO_CHANGE] * (len(batch.commands) - count)
        store.apply(store.applied_index + 1, payload, [*batch.commands[:count], *left_out])
    return True
