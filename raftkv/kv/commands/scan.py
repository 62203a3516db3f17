"""Commands on the whole store: SCAN, KEYS, RANDOMKEY, counts, flush.

Nothing here looks at a million keys in one piece. KEYS and COUNTKEYSINSLOT are
generators which freeze a view up to their first yield, and then walk it and yield
between slices. SCAN walks the
buckets in order and each bucket in the order of a hash of its keys; its cursor
is a position in that order, the same on every node, so a scan may go on at
another node and behind a change of leader. A key that is there from begin to
end of a scan is returned at least once, because its position never changes.

Same rules as `strings`: the docstring of a handler is the layout of its command
behind the opcode.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Generator
from itertools import count
from typing import Final, TypeAlias
from zlib import crc32

from raftkv.config.schema import Limits
from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.algorithms.glob_match import compile_pattern
from raftkv.kv.algorithms.hash_slots import key_slot
from raftkv.kv.algorithms.prng import next_random
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.arguments import (
    SCAN_COUNT_DEFAULT,
    SYNTAX_ERROR,
    Parser,
    integer_argument,
    parse_cursor,
)
from raftkv.kv.catalog.databases import DATABASES, MARK, database_of, prefix_in, prefix_of
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.commands.generic import type_name
from raftkv.kv.commands.strings import Handler
from raftkv.kv.state.database_counts import (
    expiring_count,
    flush_database,
    has_others,
    key_counts,
)
from raftkv.kv.state.keyspace import BUCKET_COUNT, SLOT_SHIFT, Keyspace

SlicedHandler: TypeAlias = Callable[[Keyspace, Command], Generator[None, None, object]]

# Limit: keys that one SCAN call returns or skips at most, whatever COUNT says.
SCAN_KEYS_MAX: Final = 10_000

# Limit: keys whose hashes one SCAN call computes before it ends at a bucket's end: of a
# million keys those of one bucket.
SCAN_HASHED_KEYS_MAX: Final = 768

# Limit: buckets whose order is kept for the next call, about 50 bytes a key.
SCAN_ORDERS_MAX: Final = 32

# Limit: keys looked at in one slice of a sliced read, to the end of a bucket: likewise.
SLICE_KEYS: Final = 768
_random_key_seeds: Final = count(1)

# A cursor has 42 bits, so that clients which keep it as a float lose nothing.
_HASH_BITS: Final = 32
_HASH_MASK: Final = (1 << _HASH_BITS) - 1
_RANDOM_TRIES: Final = 100
# RANDOMKEY chooses among this many keys of a database, or among those that it has found after
# looking at this many more of any database.
_SAMPLE_KEYS: Final = 32
_SAMPLE_LOOKED_AT: Final = 8192
_OTHER_DATABASES: Final = tuple(map(prefix_of, range(1, DATABASES)))


def parse_scan(arguments: list[bytes], _limits: Limits) -> Command:
    """SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]"""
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
    return (int(Opcode.SCAN), cursor, pattern, limit, wanted_type)


def scan(keyspace: Keyspace, command: Command) -> object:
    """(cursor, pattern or nil, count, type name or nil)

    The server adds a function behind them where not all keys may be shown to a client; such a
    command is in no log.

    Returns:
        [next cursor as decimal text, keys]; the cursor is 0 at the end.
    """
    _, cursor, pattern, count, wanted_type, *shown = command
    matches = None if pattern is None else compile_pattern(pattern)
    hidden = _hidden(keyspace, pattern)
    number, first_hash = cursor >> _HASH_BITS, cursor & _HASH_MASK
    now_ms = keyspace.log_time_ms
    has_lost = keyspace.leases.has_dead(keyspace.lease_time_ms)
    found: list[bytes] = []
    room = min(count, SCAN_KEYS_MAX)
    hashed = 0
    while number < BUCKET_COUNT and room > 0 and hashed < SCAN_HASHED_KEYS_MAX:
        bucket = keyspace.buckets[number]
        if bucket:
            if number not in keyspace.orders:
                hashed += len(bucket)
            hashes, keys = _order_of(keyspace, number)
            first = bisect_left(hashes, first_hash)
            end = min(first + room, len(keys))
            # Keys of equal hash go together: a cursor cannot point between them.
            while 0 < end < len(keys) and hashes[end] == hashes[end - 1]:
                end += 1
            room -= end - first
            found += [
                key
                for key in keys[first:end]
                if not 0 < bucket[key][1] <= now_ms
                and not (has_lost and keyspace.find(key) is None)
                and (matches is None or matches(key))
                and not (hidden and key.startswith(hidden))
                and (wanted_type is None or type_name(bucket[key][0]).encode() == wanted_type)
                and (not shown or shown[0](key))
            ]
            if end < len(keys):
                first_hash = hashes[end]
                break
        number, first_hash = number + 1, 0
    position = (number << _HASH_BITS | first_hash) if number < BUCKET_COUNT else 0
    return [b"%d" % position, found]


def _hidden(keyspace: Keyspace, pattern: bytes | None) -> tuple[bytes, ...]:
    """Return the beginnings of the names that a pattern must not find.

    One with a database prefix stays in that database by itself. A reserved name that an earlier
    release stored in database 0 is found only by a pattern that begins with `MARK`.
    """
    pattern = pattern or b""
    if keyspace.databases is None or prefix_in(pattern):
        return ()
    return _OTHER_DATABASES if pattern.startswith(MARK) else (MARK,)


def _order_of(keyspace: Keyspace, number: int) -> tuple[list[int], list[bytes]]:
    """Return the hashes and keys of a bucket in the order of a scan."""
    order = keyspace.orders.get(number)
    if order is None:
        bucket = keyspace.buckets[number]
        pairs = sorted(zip(map(crc32, bucket), bucket, strict=True))
        order = [pair[0] for pair in pairs], [pair[1] for pair in pairs]
        if len(keyspace.orders) >= SCAN_ORDERS_MAX:
            del keyspace.orders[next(iter(keyspace.orders))]
        keyspace.orders[number] = order
    return order


def parse_pattern(arguments: list[bytes], _limits: Limits) -> Command:
    """KEYS pattern"""
    return (int(Opcode.KEYS), arguments[1])


def keys(keyspace: Keyspace, command: Command) -> Generator[None, None, object]:
    """(pattern); and a function, as in `scan`"""
    found: list[bytes] = []
    view = keyspace.view()
    looked_at = 0
    try:
        yield
        matches = compile_pattern(command[1])
        hidden = _hidden(keyspace, command[1])
        shown = command[2:]
        now_ms = view.log_time_ms
        for _ in range(BUCKET_COUNT):
            bucket = view.take_next_held()
            found += [
                key
                for key, entry in bucket.items()
                if not 0 < entry[1] <= now_ms
                and matches(key)
                and not (hidden and key.startswith(hidden))
                and (not shown or shown[0](key))
            ]
            looked_at += len(bucket)
            if looked_at >= SLICE_KEYS:
                looked_at = 0
                yield
    finally:
        view.close()
    return found


def count_keys_in_slot(keyspace: Keyspace, command: Command) -> Generator[None, None, object]:
    """(slot)"""
    slot = command[1]
    count = 0
    view = keyspace.view()
    looked_at = 0
    try:
        yield
        now_ms = view.log_time_ms
        for number in range(BUCKET_COUNT):
            # A key without a hash tag is in the bucket of its slot.
            is_home = number == slot >> SLOT_SHIFT
            bucket = view.take_next_held()
            for key, entry in bucket.items():
                if (is_home or b"{" in key) and key_slot(key) == slot:
                    count += not 0 < entry[1] <= now_ms
            looked_at += len(bucket)
            if looked_at >= SLICE_KEYS:
                looked_at = 0
                yield
    finally:
        view.close()
    return count


def parse_random_key(_arguments: list[bytes], _limits: Limits) -> Command:
    """RANDOMKEY"""
    return (int(Opcode.RANDOMKEY), next(_random_key_seeds))


def random_key(keyspace: Keyspace, command: Command) -> object:
    """(seed of 64 bits, database; 0 where it is missing)"""
    state, *rest = command[1:]
    if rest or has_others(keyspace):
        choose = _sampled_key if keyspace.level >= cluster_version.VERSION_4 else _random_key_of
        return choose(keyspace, state, rest[0] if rest else 0)
    total = keyspace.entry_count()
    if not keyspace.key_count():
        return None
    for _ in range(_RANDOM_TRIES):
        state, chosen = next_random(state)
        key = _key_at(keyspace, chosen % total)
        if keyspace.find(key) is not None:
            return key
    # Nearly all keys are dead and wait for their removal: take the first live one.
    for number in range(BUCKET_COUNT):
        for key in _order_of(keyspace, number)[1]:
            if keyspace.find(key) is not None:
                return key
    return None


def _sampled_key(keyspace: Keyspace, seed: int, database: int) -> bytes | None:
    """Return a random key of one database, out of those in some buckets from a random one on."""
    state, first = next_random(seed)
    prefix = prefix_of(database)
    found: list[bytes] = []
    looked_at = 0
    for step in range(BUCKET_COUNT):
        bucket = keyspace.buckets[(first + step) % BUCKET_COUNT]
        if database:
            keys = [key for key in bucket if key.startswith(prefix)]
        else:
            keys = [key for key in bucket if not key.startswith(MARK)]
        found += [key for key in keys if keyspace.find(key) is not None]
        if found:
            looked_at += len(bucket)
            if len(found) >= _SAMPLE_KEYS or looked_at >= _SAMPLE_LOOKED_AT:
                break
    return sorted(found)[next_random(state)[1] % len(found)] if found else None


def _random_key_of(keyspace: Keyspace, seed: int, database: int) -> bytes | None:
    """Return a key of one database as entries below level 4 do; close seeds give the same."""
    first = seed % BUCKET_COUNT
    for number in (*range(first, BUCKET_COUNT), *range(first)):
        keys = [key for key in keyspace.buckets[number] if database_of(key) == database]
        living = sorted(key for key in keys if keyspace.find(key) is not None)
        if living:
            chosen: bytes = living[seed // BUCKET_COUNT % len(living)]
            return chosen
    return None


def _key_at(keyspace: Keyspace, position: int) -> bytes:
    """Return one of the keys, counted through all buckets in the order of a scan."""
    for number, bucket in enumerate(keyspace.buckets):
        if position < len(bucket):
            return _order_of(keyspace, number)[1][position]
        position -= len(bucket)
    raise AssertionError("there are fewer keys than counted")


def _parse_nothing(opcode: Opcode) -> Parser:
    def parse(_arguments: list[bytes], _limits: Limits) -> Command:
        return (int(opcode),)

    return parse


def dbsize(keyspace: Keyspace, command: Command) -> object:
    """(database; 0 where it is missing; nil for all, with how many of their keys may expire)"""
    counts = key_counts(keyspace)
    if len(command) > 1 and command[1] is None:
        return [
            [database, count, expiring_count(keyspace, database)]
            for database, count in sorted(counts.items())
            if count
        ]
    return counts.get(command[1] if len(command) > 1 else 0, 0)


def parse_flush(arguments: list[bytes], _limits: Limits) -> Command:
    """FLUSHALL [ASYNC | SYNC]; both free memory in slices, behind the answer."""
    if len(arguments) > 2 or (
        len(arguments) == 2 and arguments[1].upper() not in (b"ASYNC", b"SYNC")
    ):
        raise CommandError(SYNTAX_ERROR)
    if arguments[0].upper() == b"FLUSHALL":
        return (int(Opcode.FLUSH),)
    return (int(Opcode.FLUSH), 0)


def flush(keyspace: Keyspace, command: Command) -> object:
    """(database; all of them where it is missing)"""
    if len(command) > 1:
        flush_database(keyspace, command[1])
    elif keyspace.flush():
        keyspace.revision += 1
    return OK


def checkpoint(keyspace: Keyspace, command: Command) -> object:
    """()

    Changes nothing that is replicated: it only tells the replica where it is.
    """
    keyspace.at_checkpoint = True
    return OK


def limit_dataset(keyspace: Keyspace, command: Command) -> object:
    """(bytes, 0 for no limit)"""
    bytes_max = command[1]
    if bytes_max.__class__ is not int or bytes_max < 0:
        raise TypeError("a limit that is no number of bytes")
    keyspace.limit_dataset(bytes_max)
    return OK


def set_level(keyspace: Keyspace, command: Command) -> object:
    """(level)

    Raises:
        ProtocolError: This version does not know what begins with it; the node must stop.
    """
    (_, level) = command
    if level > cluster_version.NEWEST:
        raise ProtocolError(f"level {level} is not known to this version")
    keyspace.level = max(keyspace.level, level)
    return OK


HANDLERS: Final[dict[Opcode, Handler]] = {
    Opcode.SCAN: scan,
    Opcode.RANDOMKEY: random_key,
    Opcode.DBSIZE: dbsize,
    Opcode.FLUSH: flush,
    Opcode.CHECKPOINT: checkpoint,
    Opcode.LIMIT_DATASET: limit_dataset,
    Opcode.SET_LEVEL: set_level,
}
SLICED_HANDLERS: Final[dict[Opcode, SlicedHandler]] = {
    Opcode.KEYS: keys,
    Opcode.COUNTKEYSINSLOT: count_keys_in_slot,
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"KEYS": parse_pattern,
    b"SCAN": parse_scan,
    b"RANDOMKEY": parse_random_key,
    b"DBSIZE": _parse_nothing(Opcode.DBSIZE),
    b"FLUSHDB": parse_flush,
    b"FLUSHALL": parse_flush,
}
