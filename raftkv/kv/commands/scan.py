"""Commands on the whole keyspace, such as SCAN, KEYS, RANDOMKEY, DBSIZE and FLUSHDB.

KEYS and COUNTKEYSINSLOT are generators, so that a large keyspace does not block the node. They open
a frozen view before their first yield, then read it incrementally.

SCAN visits the buckets in order, and the keys of each bucket in the order of their CRC-32. The
cursor is a position in that order, which is the same on every node, so a scan can continue on
another node or after a change of leader. A key's position never changes, so a key that exists
throughout a scan is returned at least once. Keys of other databases do not count towards a page.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Generator
from itertools import chain
from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.glob_match import compile_pattern
from raftkv.kv.algorithms.hash_slots import key_slot
from raftkv.kv.algorithms.prng import next_random
from raftkv.kv.catalog.arguments import (
    KEY_SEEDS,
    SCAN_COUNT_DEFAULT,
    SYNTAX_ERROR,
    Parser,
    integer_argument,
    parse_cursor,
)
from raftkv.kv.catalog.databases import DATABASES, MARK, database_of, prefix_in, prefix_of
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.commands.generic import type_name
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.guard import GUARD
from raftkv.kv.state.buckets import BUCKET_COUNT, SLOT_SHIFT
from raftkv.kv.state.database_counts import (
    has_other_databases,
    key_count,
    stored_count,
    summaries,
)
from raftkv.kv.state.entries import DEADLINE, VALUE, Bucket
from raftkv.kv.state.flushing import (
    drop_indexes,
    flush_all,
    flush_database,
    leave_tombstones,
    set_generations,
)
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.system.generations import after_flush

type SlicedHandler = Callable[[Keyspace, Command], Generator[None, None, object]]

# Limit: keys that one SCAN call returns or skips, regardless of COUNT.
SCAN_KEYS_MAX: Final = 10_000

# Limit: after hashing this many keys, a SCAN call stops at the end of the bucket. With a million
# keys in the store, that is one bucket per call.
SCAN_HASHED_KEYS_MAX: Final = 768
# Limit: the same for keys that it searches for those of its database, unless it is logged.
SCAN_SEARCHED_KEYS_MAX: Final = 16_384

# Limit: keys examined per step of an incremental read, rounded up to the end of a bucket.
SLICE_KEYS: Final = 768

# A cursor has 42 bits, so that clients can store it as a float without loss.
_HASH_BITS: Final = 32
_HASH_MASK: Final = (1 << _HASH_BITS) - 1
_RANDOM_TRIES: Final = 100
# RANDOMKEY samples this many keys of the database. It settles for fewer once it has examined
# `_SAMPLE_EXAMINED_MAX` keys since the first hit.
_SAMPLE_KEYS: Final = 32
_SAMPLE_EXAMINED_MAX: Final = 8192
_OTHER_DATABASES: Final = tuple(map(prefix_of, range(1, DATABASES)))


def parse_scan(arguments: list[bytes], _limits: Limits) -> Command:
    """SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]"""
    return (int(Opcode.SCAN), *scan_operands(arguments))


def scan_operands(arguments: list[bytes]) -> Command:
    """Parse a SCAN request into its operands."""
    cursor = parse_cursor(arguments[1])
    pattern: bytes | None = None
    wanted_type: bytes | None = None
    limit = SCAN_COUNT_DEFAULT
    options = arguments[2:]
    for option, value in zip(options[::2], options[1::2], strict=False):
        option = option.upper()
        if option == b"COUNT":
            limit = integer_argument(value)
            if limit < 1:
                raise CommandError(SYNTAX_ERROR)
        elif option == b"MATCH":
            pattern = value
        elif option == b"TYPE":
            wanted_type = value.lower()
        else:
            raise CommandError(SYNTAX_ERROR)
    if len(options) % 2:
        raise CommandError(SYNTAX_ERROR)
    return (cursor, pattern, limit, wanted_type)


def scan(keyspace: Keyspace, command: Command, *, is_logged: bool = False) -> object:
    """Execute SCAN. Operands: cursor, pattern or nil, count, type name or nil.

    If the client may not see all keys, the server appends a filter function. Such a command never
    enters the log. With `is_logged`, the size of the page does not depend on this node's cache.

    Returns:
        [next cursor as decimal text, keys]; the cursor is 0 at the end.
    """
    _, cursor, pattern, count, wanted_type, *key_filter = command
    matches = None if pattern is None else compile_pattern(pattern)
    hidden = _hidden_prefixes(keyspace, pattern)
    database = listed_database(keyspace, pattern)
    start = cursor >> _HASH_BITS
    now_ms = keyspace.log_time_ms
    needs_peek = keyspace.needs_peek()
    found: list[bytes] = []
    room = min(count, SCAN_KEYS_MAX)
    hashed = searched = position = 0
    for number in keyspace.buckets_of(database, range(start, BUCKET_COUNT)):
        bucket = keyspace.bucket(number)
        is_charged = is_logged or not keyspace.has_scan_order(number, database)
        if is_charged and not is_logged and keyspace.must_search(database, number):
            searched += len(bucket)
        hashes, keys = keyspace.scan_order(number, database)
        if is_charged:
            hashed += len(keys)
        first = bisect_left(hashes, cursor & _HASH_MASK) if number == start else 0
        end = min(first + room, len(keys))
        # Return keys with equal hashes together: a cursor cannot point between them.
        while 0 < end < len(keys) and hashes[end] == hashes[end - 1]:
            end += 1
        room -= end - first
        found += [
            key
            for key in keys[first:end]
            if not 0 < bucket[key][DEADLINE] <= now_ms
            and (not needs_peek or keyspace.peek(key))
            and (matches is None or matches(key))
            and not (hidden and key.startswith(hidden))
            and (
                wanted_type is None or type_name(bucket[key][VALUE]).lower().encode() == wanted_type
            )
            and (not key_filter or key_filter[0](key))
        ]
        if end < len(keys):
            position = number << _HASH_BITS | hashes[end]
            break
        if room <= 0 or hashed >= SCAN_HASHED_KEYS_MAX or searched >= SCAN_SEARCHED_KEYS_MAX:
            position = (number + 1) % BUCKET_COUNT << _HASH_BITS
            break
    return [b"%d" % position, found]


def listed_database(keyspace: Keyspace, pattern: bytes | None) -> int | None:
    """Return the database that SCAN or KEYS with this pattern examines; None for all keys."""
    if not keyspace.rules.lists_one_database:
        return None
    if pattern and pattern.startswith(MARK):
        return database_of(pattern) if prefix_in(pattern) else None
    return 0 if has_other_databases(keyspace) else None


def _hidden_prefixes(keyspace: Keyspace, pattern: bytes | None) -> tuple[bytes, ...]:
    """Return the key prefixes that `pattern` must not match.

    A pattern with a database prefix cannot match outside that database anyway. A reserved name that
    an earlier release stored in database 0 is matched only by a pattern that starts with `MARK`.
    """
    pattern = pattern or b""
    if not keyspace.indexes_databases or prefix_in(pattern):
        return ()
    return _OTHER_DATABASES if pattern.startswith(MARK) else (MARK,)


def parse_pattern(arguments: list[bytes], _limits: Limits) -> Command:
    """KEYS pattern"""
    return (int(Opcode.KEYS), arguments[1])


def keys(keyspace: Keyspace, command: Command) -> Generator[None, None, object]:
    """Execute KEYS. Operands: pattern, then optionally a filter function as in `scan`."""
    found: list[bytes] = []
    database = listed_database(keyspace, command[1])
    is_empty = database is not None and not stored_count(keyspace, database)
    if database is not None and 2 * stored_count(keyspace, database) > keyspace.entry_count():
        # Copying whole buckets is faster than picking its keys.
        database = None
    view = keyspace.view()
    examined = 0
    try:
        yield
        matches = compile_pattern(command[1])
        hidden = _hidden_prefixes(keyspace, command[1])
        key_filter = command[2:]

        def matching(bucket: Bucket, now_ms: int) -> list[bytes]:
            return [
                key
                for key, entry in bucket.items()
                if not 0 < entry[DEADLINE] <= now_ms
                and matches(key)
                and not (hidden and key.startswith(hidden))
                and (not key_filter or key_filter[0](key))
            ]

        for _ in range(0 if is_empty else BUCKET_COUNT):
            bucket, cost = view.take_next_of(database)
            if bucket:
                found += GUARD.run(matching, bucket, view.log_time_ms)
            examined += cost
            if examined >= SLICE_KEYS:
                examined = 0
                yield
    finally:
        view.close()
    return found


def count_keys_in_slot(keyspace: Keyspace, command: Command) -> Generator[None, None, object]:
    """Execute CLUSTER COUNTKEYSINSLOT. Operands: slot."""
    slot = command[1]
    count = 0
    view = keyspace.view()
    examined = 0
    try:
        yield
        now_ms = view.log_time_ms
        for number in range(BUCKET_COUNT):
            # A key without a hash tag is in the bucket of its slot.
            is_home = number == slot >> SLOT_SHIFT
            bucket = view.take_next_held()
            for key, entry in bucket.items():
                if (is_home or b"{" in key) and key_slot(key) == slot:
                    count += not 0 < entry[DEADLINE] <= now_ms
            examined += len(bucket)
            if examined >= SLICE_KEYS:
                examined = 0
                yield
    finally:
        view.close()
    return count


def parse_random_key(_arguments: list[bytes], _limits: Limits) -> Command:
    """RANDOMKEY"""
    return (int(Opcode.RANDOMKEY), KEY_SEEDS.take())


def _sampled_key(keyspace: Keyspace, seed: int, database: int) -> bytes | None:
    """Return a random key of `database`, sampled from a random range of consecutive buckets."""
    state, first = next_random(seed)
    first %= BUCKET_COUNT
    numbers = chain(range(first, BUCKET_COUNT), range(first))
    found: list[bytes] = []
    examined = 0
    for number in keyspace.buckets_of(database, numbers):
        keys = keyspace.keys_in(database, number)
        visible = keys if database else [key for key in keys if not key.startswith(MARK)]
        found += [key for key in visible if keyspace.peek(key)]
        if found:
            examined += len(keys)
            if len(found) >= _SAMPLE_KEYS or examined >= _SAMPLE_EXAMINED_MAX:
                break
    return sorted(found)[next_random(state)[1] % len(found)] if found else None


def random_key(
    keyspace: Keyspace,
    command: Command,
    choose: Callable[[Keyspace, int, int], bytes | None] = _sampled_key,
) -> object:
    """Execute RANDOMKEY. Operands: 64-bit seed, then optionally the database (default 0)."""
    state, *rest = command[1:]
    if rest or has_other_databases(keyspace):
        return choose(keyspace, state, rest[0] if rest else 0)
    total = keyspace.entry_count()
    if not keyspace.key_count():
        return None
    for _ in range(_RANDOM_TRIES):
        state, chosen = next_random(state)
        key = _key_at(keyspace, chosen % total)
        if keyspace.peek(key):
            return key
    # Nearly all keys are expired but not yet removed: take the first live one.
    for number in range(BUCKET_COUNT):
        for key in keyspace.scan_order(number)[1]:
            if keyspace.peek(key):
                return key
    return None


def _key_at(keyspace: Keyspace, position: int) -> bytes:
    """Return the key at `position` in scan order, counting across all buckets."""
    for number in range(BUCKET_COUNT):
        bucket = keyspace.bucket(number)
        if position < len(bucket):
            return keyspace.scan_order(number)[1][position]
        position -= len(bucket)
    raise AssertionError("the keyspace has fewer keys than its key count")


def _parse_no_arguments(opcode: Opcode) -> Parser:
    def parse(_arguments: list[bytes], _limits: Limits) -> Command:
        return (int(opcode),)

    return parse


def dbsize(keyspace: Keyspace, command: Command) -> object:
    """Execute DBSIZE. Operands: optionally the database (default 0).

    With nil, which is never logged, returns the `summaries` of all databases.
    """
    if len(command) > 1 and command[1] is None:
        return summaries(keyspace)
    return key_count(keyspace, command[1] if len(command) > 1 else 0)


def parse_flush(arguments: list[bytes], _limits: Limits) -> Command:
    """FLUSHALL [ASYNC | SYNC]; both modes free the memory incrementally, after the reply."""
    if len(arguments) > 2 or (
        len(arguments) == 2 and arguments[1].upper() not in (b"ASYNC", b"SYNC")
    ):
        raise CommandError(SYNTAX_ERROR)
    if arguments[0].upper() == b"FLUSHALL":
        return (int(Opcode.FLUSH),)
    return (int(Opcode.FLUSH), 0)


def flush(keyspace: Keyspace, command: Command) -> object:
    """Execute FLUSHALL or FLUSHDB. Operands: optionally the database (default: all databases)."""
    revision = keyspace.revision
    flushed = command[1] if len(command) > 1 else None
    leave_tombstones(keyspace, flushed)
    set_generations(keyspace, after_flush(keyspace.system.generations, flushed))
    if len(command) > 1:
        flush_database(keyspace, command[1])
    elif flush_all(keyspace):
        keyspace.revision += 1
    if keyspace.system.indexes and not any(command[1:]):
        drop_indexes(keyspace)
        keyspace.revision = revision + 1
    keyspace.local.flush_count += keyspace.revision > revision
    return OK


def checkpoint(keyspace: Keyspace, command: Command) -> object:
    """Notify the replica of a checkpoint, at which all nodes compare hashes of their state.

    No operands; changes no replicated state.
    """
    keyspace.local.at_checkpoint = True
    return OK


def set_cluster_version(keyspace: Keyspace, command: Command) -> object:
    """Raise the cluster version. Operands: new cluster version.

    Raises:
        ProtocolError: This release does not support that version; the node must stop.
    """
    (_, version) = command
    keyspace.raise_cluster_version(version)
    return OK


OPERATIONS: Final = {
    Opcode.SCAN: Operation(scan, NO_KEYS),
    Opcode.RANDOMKEY: Operation(random_key, NO_KEYS),
    Opcode.DBSIZE: Operation(dbsize, NO_KEYS),
    Opcode.FLUSH: Operation(flush, NO_KEYS),
    Opcode.CHECKPOINT: Operation(checkpoint, NO_KEYS, Cost.SMALL),
    Opcode.SET_LEVEL: Operation(set_cluster_version, NO_KEYS, Cost.SMALL),
    Opcode.KEYS: Operation(keys, NO_KEYS),
    Opcode.COUNTKEYSINSLOT: Operation(count_keys_in_slot, NO_KEYS),
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"KEYS": parse_pattern,
    b"SCAN": parse_scan,
    b"RANDOMKEY": parse_random_key,
    b"DBSIZE": _parse_no_arguments(Opcode.DBSIZE),
    b"FLUSHDB": parse_flush,
    b"FLUSHALL": parse_flush,
}
