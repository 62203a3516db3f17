"""Commands on revisions: read a key now or at a past revision, inspect and compact the history."""

from __future__ import annotations

from collections.abc import Generator
from itertools import chain
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.commands.generic import type_name
from raftkv.kv.commands.hash_value import Hash
from raftkv.kv.commands.json.value import Document
from raftkv.kv.commands.lists import List
from raftkv.kv.commands.operation import NO_KEYS, ONE_KEY, Cost, Operation
from raftkv.kv.commands.past_values import changed_fields, rebuild, trail_of
from raftkv.kv.commands.sets import Set
from raftkv.kv.commands.sorted_set_value import SortedSet
from raftkv.kv.commands.streams.entries import entries_result
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.state.collection import Collection, charge
from raftkv.kv.state.entries import MODIFY_REVISION, VALUE, Entry, Value, is_string
from raftkv.kv.state.history.history import CompactedError
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import Members, NullArray, PairList, Pairs

# The result type of the command that lists a whole collection of each type.
_SHAPES: Final[dict[type[Collection], type[list[object]]]] = {
    List: list,
    Set: Members,
    SortedSet: PairList,
}
# As the last operand of KV GET SINCE: the names of deleted fields must not be shown.
_SINCE_UNREADABLE: Final = 2


def compacted_error(revision: int, oldest: int) -> CommandError:
    return CommandError(f"ERR revision {revision} is compacted; the oldest available is {oldest}")


def past_revision(command: Command) -> int | None:
    """Return the earlier revision that a command reads, if any."""
    revision: int | None = None
    if command[0] == Opcode.KV_GET_AT:
        revision = command[2]
    elif command[0] == Opcode.KV_RANGE:
        revision = command[4]
    return revision


def without_the_past(command: Command, revision: int, oldest: int) -> Command:
    """Return the read that a user gets for whom its `revision` lies before the `oldest`.

    Raises:
        CommandError: The read needs that revision.
    """
    if command[0] == Opcode.KV_GET_AT and command[3:]:
        return (*command[:3], _SINCE_UNREADABLE)
    raise compacted_error(revision, oldest)


def check_revision(keyspace: Keyspace, revision: int) -> None:
    """Check that the store can be read at `revision`.

    Raises:
        CommandError: The revision is compacted or in the future, or the store was replaced.
    """
    history = keyspace.history
    if history.compacted > keyspace.revision:
        raise CommandError("TRYAGAIN the store was replaced by a snapshot while it was read")
    if revision > keyspace.revision:
        raise CommandError(
            f"ERR revision {revision} is in the future; the newest is {keyspace.revision}"
        )
    try:
        history.check(revision)
    except CompactedError as error:
        raise compacted_error(revision, error.oldest) from None


def get(keyspace: Keyspace, command: Command) -> object:
    """Return a key's value and revisions. Operands: key."""
    entry = keyspace.find(command[1])
    if entry is not None and isinstance(entry[VALUE], Collection):
        charge(keyspace, entry[VALUE].size * entry[VALUE].width, entry[VALUE].content_bytes)
    return _describe(entry, keyspace.log_time_ms)


def get_at(keyspace: Keyspace, command: Command) -> Generator[None, None, object]:
    """Read a key at a past revision. Operands: key, revision.

    Returns the key as it was right after that revision, even if its deadline has passed since.
    A further operand selects `_get_since`. This command is never logged.
    """
    _, key, revision, *since = command
    yield
    if since:
        entry = keyspace.held(key)
        if since[0] == _SINCE_UNREADABLE and entry and entry[MODIFY_REVISION] != revision:
            revision = 0
        return (yield from _get_since(keyspace, key, revision))
    return _describe((yield from entry_at(keyspace, key, revision)))


def _get_since(keyspace: Keyspace, key: bytes, revision: int) -> Generator[None, None, object]:
    """Read a key; of a hash, only the fields changed since its modify revision, if known."""
    check_revision(keyspace, keyspace.revision)  # The store may have been replaced.
    entry, now_ms = keyspace.find(key), keyspace.log_time_ms
    if entry is None or not isinstance(value := entry[VALUE], Hash):
        return _describe(entry, now_ms)
    fields = None
    # The history does not name expired fields until they are removed.
    if revision and value.at(now_ms) is value:
        fields = yield from changed_fields(keyspace.history, key, revision, entry[MODIFY_REVISION])
    if fields is None:
        return _describe(entry, now_ms)
    changed = Pairs(chain.from_iterable(zip(fields, value.values_of(fields), strict=True)))
    return Pairs((b"changed", changed, *_metadata(entry)))


def entry_at(keyspace: Keyspace, key: bytes, revision: int) -> Generator[None, None, Entry | None]:
    """Return a key's entry as it was right after a revision.

    Raises:
        CommandError: See `check_revision`.
    """
    check_revision(keyspace, revision)
    try:
        trail = yield from trail_of(keyspace.history, keyspace.held, key, revision)
    except CompactedError:
        check_revision(keyspace, revision)
        raise
    return (yield from rebuild(trail))


def _describe(entry: Entry | None, now_ms: int = 0) -> object:
    """Return an entry's value, revisions and type, or nil. `now_ms` is as in `value_result`."""
    if entry is None:
        return NullArray()
    return Pairs((b"value", value_result(entry[VALUE], now_ms), *_metadata(entry)))


def _metadata(entry: Entry) -> tuple[object, ...]:
    value, _, create_revision, modify_revision, version = entry
    return (
        *(b"create_revision", create_revision),
        *(b"modify_revision", modify_revision),
        *(b"version", version),
        *(b"type", type_name(value).encode()),
    )


def value_result(value: Value, now_ms: int) -> object:
    """Return a whole value as GET, JSON.GET, HGETALL, LRANGE, SMEMBERS or ZRANGE WITHSCORES would.

    Args:
        value: The stored value.
        now_ms: Log time for a current value; 0 for a past value, whose deadlines are ignored.
    """
    if is_string(value):
        return bytes(value)
    if type(value) is Document:
        return value.text
    if type(value) is Stream:
        return entries_result(value.part(0, value.length))
    if isinstance(value, Hash):
        return Pairs(value.at(now_ms).without_expired().flattened())
    shape = _SHAPES[type(value)]
    return shape(item for items in value.elements() for item in items)


def history(keyspace: Keyspace, _command: Command) -> object:
    """Report the size and limits of the MVCC history. Operands: none."""
    held = keyspace.history
    return Pairs(
        (
            *(b"newest", held.revision),
            *(b"oldest", held.compacted),
            *(b"events", held.change_count),
            *(b"bytes", held.byte_count),
            *(b"revisions_kept", held.revisions_kept),
            *(b"bytes_kept", held.bytes_kept),
        )
    )


def compact(keyspace: Keyspace, command: Command) -> object:
    """Compact the MVCC history. Operands: revision, revisions to keep, bytes to keep.

    Drops the changes up to `revision`. The two retention limits are the leader's settings.
    """
    _, revision, revisions_kept, bytes_kept = command
    if min(revision, revisions_kept, bytes_kept) < 0:
        raise ValueError("a logged history limit is negative")
    keyspace.history.bound(revisions_kept, bytes_kept)
    keyspace.history.compact(revision)
    return OK


OPERATIONS: Final = {
    Opcode.KV_GET: Operation(get, ONE_KEY, Cost.LINEAR),
    Opcode.HISTORY: Operation(history, NO_KEYS),
    Opcode.COMPACT: Operation(compact, NO_KEYS, Cost.SMALL),
    Opcode.KV_GET_AT: Operation(get_at, ONE_KEY),
}
