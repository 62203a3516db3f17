"""Earlier forms of commands on keys, hashes and sorted sets, or of steps within them."""

from __future__ import annotations

from itertools import chain
from operator import itemgetter
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.algorithms.prng import next_random
from raftkv.kv.catalog.databases import MARK
from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.commands.operation import Handler
from raftkv.kv.commands.strings import string_of
from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import NullArray, Pairs

NO_IDLE_TIME: Final = "ERR idle time is not tracked: reads leave no trace in the replicated state"
_SAMPLE_KEYS: Final = 32
_SAMPLE_EXAMINED_MAX: Final = 8192


def kv_get(keyspace: Keyspace, command: Command) -> object:
    """Execute KV GET, for strings only and without the type."""
    entry = keyspace.find(command[1])
    if entry is None:
        return NullArray()
    _, _, create_revision, modify_revision, version = entry
    return Pairs(
        (
            *(b"value", string_of(entry)),
            *(b"create_revision", create_revision),
            *(b"modify_revision", modify_revision),
            *(b"version", version),
        )
    )


def idletime(keyspace: Keyspace, command: Command) -> object:
    """Execute OBJECT IDLETIME, which fails for any key that exists."""
    if keyspace.inspect(command[1]) is None:
        return None
    raise CommandError(NO_IDLE_TIME)


def hgetex(newer: Handler, keyspace: Keyspace, command: Command) -> object:
    """Execute HGETEX; a field that is named again has its value, even if it is now deleted."""
    found: Any = newer(keyspace, command)
    first: dict[bytes, object] = {}
    return [first.setdefault(field, text) for field, text in zip(command[5:], found, strict=True)]


def expire(keyspace: Keyspace, key: bytes) -> None:
    """Remove an expired key under a revision of its own, in the middle of that of SWAPDB."""
    keyspace.find_for_write(key)


def search_by_tree(order: persistent_list.Node, member: bytes) -> int:
    """Find a member's rank; if scores differ, the result depends on the shape of the tree."""
    return persistent_list.rank_of(order, member, key=itemgetter(1))


def key_of_one_bucket(keyspace: Keyspace, seed: int, database: int) -> bytes | None:
    """Choose the key for RANDOMKEY. Nearby seeds give the same key."""
    for number in _buckets_from(seed):
        live = sorted(key for key in keyspace.keys_in(database, number) if keyspace.peek(key))
        if live:
            return live[seed // BUCKET_COUNT % len(live)]
    return None


def key_sampled_among_all(keyspace: Keyspace, seed: int, database: int) -> bytes | None:
    """Choose the key for RANDOMKEY. The keys of other databases count as examined."""
    state, first = next_random(seed)
    found: list[bytes] = []
    examined = 0
    for number in _buckets_from(first):
        keys = keyspace.keys_in(database, number)
        visible = keys if database else [key for key in keys if not key.startswith(MARK)]
        found += [key for key in visible if keyspace.peek(key)]
        if found:
            examined += len(keyspace.bucket(number))
            if len(found) >= _SAMPLE_KEYS or examined >= _SAMPLE_EXAMINED_MAX:
                break
    return sorted(found)[next_random(state)[1] % len(found)] if found else None


def _buckets_from(number: int) -> chain[int]:
    first = number % BUCKET_COUNT
    return chain(range(first, BUCKET_COUNT), range(first))
