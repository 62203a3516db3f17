"""Plain SETs and GETs in a row: the hot path of requests and of the store.

The same as `strings` does with each, as far as nothing about them is out of the ordinary;
whatever is ends the run, and is for `strings`. Nothing here is reached in another way.
"""

from __future__ import annotations

from binascii import crc_hqx
from collections.abc import Sequence
from itertools import islice
from typing import Final

from raftkv.config.schema import Limits
from raftkv.kv.catalog.arguments import RunParser
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.state.history import CHANGE_BYTES, CHUNK_CHANGES, PUT
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory_accounting import ENTRY_BYTES

_SET: Final = int(Opcode.SET)
_GET: Final = int(Opcode.GET)


def parse_set_run(
    requests: list[list[bytes]], first: int, end: int, limits: Limits
) -> list[Command]:
    """SET key value, as often as it comes in a row with nothing wrong."""
    key_max, value_max = limits.key_bytes_max, limits.value_bytes_max
    word = requests[first][0]
    commands: list[Command] = []
    append = commands.append
    try:
        for name, key, value in islice(requests, first, end):
            if name != word or len(key) > key_max or len(value) > value_max:
                break
            append((_SET, key, value))
    except ValueError:
        pass  # Another number of words.
    return commands


def parse_get_run(
    requests: list[list[bytes]], first: int, end: int, limits: Limits
) -> list[Command]:
    """GET key, as often as it comes in a row with nothing wrong."""
    key_max = limits.key_bytes_max
    word = requests[first][0]
    commands: list[Command] = []
    append = commands.append
    try:
        for name, key in islice(requests, first, end):
            if name != word or len(key) > key_max:
                break
            append((_GET, key))
    except ValueError:
        pass  # Another number of words.
    return commands


def set_run(keyspace: Keyspace, commands: Sequence[Command], first: int) -> int:
    """Carry out plain SETs in a row, as far as nothing about them is out of the ordinary.

    What `set_plain` does to a key that is new or a string without deadline and lease. Such
    a command cannot fail, so it notes no undo and goes into the history at once; any
    other ends the run before it has changed anything. So does the end of a chunk.

    Args:
        keyspace: Of the store.
        commands: Of the batch.
        first: Position in it where to begin.

    Returns:
        Position of the first command that was not carried out.
    """
    # The hot path of the store: it writes the buckets and the history itself.
    buckets, orders, history = keyspace.buckets, keyspace.orders, keyspace.history
    bindings = keyspace.leases.bindings if keyspace.leases.bound else None
    frontier, databases = keyspace.frontier(), keyspace.databases
    before = revision = keyspace.revision
    add_change = history.recent.append
    changed = 0
    size, bound = keyspace.dataset_bytes, keyspace.dataset_bound
    try:
        for opcode, key, value in islice(commands, first, first + CHUNK_CHANGES):
            if opcode != _SET or value.__class__ is not bytes or size > bound:
                break
            number = crc_hqx(key, 0) >> 4 & 1023
            bucket = buckets[number]
            old = bucket.get(key)
            following = revision + 1
            if old is None:
                entry = (value, 0, following, following, 1)
                grown = len(key) + len(value) + ENTRY_BYTES
                if orders:
                    orders.pop(number, None)
                if databases is not None:
                    databases.add(key)
            elif old[1] or old[0].__class__ is not bytes or (bindings and key in bindings[number]):
                break
            else:
                entry = (value, 0, old[2], following, old[4] + 1)
                length = len(old[0])
                grown = len(value) - length
                changed += length
            if number >= frontier:
                keyspace.note(number, key, old)
            bucket[key] = entry
            revision = following
            add_change((following, PUT, key, old, entry))
            changed += len(key)
            size += grown
    except (TypeError, ValueError):
        # Not a key, or another number of fields: as yet nothing has changed.
        pass
    if revision != before:
        keyspace.revision = revision
        keyspace.dataset_bytes = size
        count = revision - before
        history.extended(count, changed + count * CHANGE_BYTES, revision)
    return first + revision - before


def get_run(
    keyspace: Keyspace, commands: Sequence[Command], first: int, results: list[object]
) -> int:
    """Answer GETs in a row, as far as each finds a string or nothing.

    Args:
        keyspace: Of the store.
        commands: Of the batch or run.
        first: Position in it where to begin.
        results: Receives what `get` would return for each.

    Returns:
        Position of the first command that was not answered.
    """
    if keyspace.leases.has_dead(keyspace.lease_time_ms):
        return first
    buckets, log_time_ms = keyspace.buckets, keyspace.log_time_ms
    add_result = results.append
    before = len(results)
    try:
        for opcode, key in islice(commands, first, None):
            if opcode != _GET:
                break
            entry = buckets[crc_hqx(key, 0) >> 4 & 1023].get(key)
            if entry is None or 0 < entry[1] <= log_time_ms:
                add_result(None)
            elif entry[0].__class__ is bytes:
                add_result(entry[0])
            else:
                break
    except (TypeError, ValueError):
        # Not a key, or another number of fields.
        pass
    keyspace.note_found(results[before:] if before else results)
    return first + len(results) - before


RUN_PARSERS: Final[dict[bytes, RunParser]] = {b"SET": parse_set_run, b"GET": parse_get_run}
