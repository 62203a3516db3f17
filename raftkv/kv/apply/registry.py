"""The registry of all value types and command families.

To add a type, write a module with its `Collection` and its handlers, and list it here. A test
reports what is missing in the snapshot format, the codec or the format documentation.
"""

from __future__ import annotations

from typing import Final, cast

from raftkv.kv.catalog.arguments import Parser
from raftkv.kv.catalog.opcodes import SLICED_OPCODES, Opcode
from raftkv.kv.commands import (
    acl,
    backup_times,
    bitmaps,
    caches,
    counters,
    database_limits,
    exec_reads,
    expire,
    generic,
    geo,
    hash_expire,
    hash_value,
    hashes,
    hyperloglog,
    indexes,
    leases,
    lists,
    messages,
    move,
    mvcc_reads,
    ranges,
    scan,
    sets,
    settings,
    sort,
    sorted_set_algebra,
    sorted_set_ranges,
    sorted_set_value,
    sorted_sets,
    strings,
    wall_offset,
)
from raftkv.kv.commands.json import reads, requests, writes
from raftkv.kv.commands.json.value import Document
from raftkv.kv.commands.operation import Operation
from raftkv.kv.commands.scan import SlicedHandler
from raftkv.kv.commands.streams import claims, deletion, delivery, entries, groups, info
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.rdb import dump_restore
from raftkv.kv.scripts import eval as scripts
from raftkv.kv.scripts import functions
from raftkv.kv.state.collection import Collection

# By snapshot type code.
COLLECTIONS: Final[dict[int, type[Collection]]] = {
    family.type_code: family
    for family in (
        hash_value.Hash,
        hash_value.ExpiringHash,
        lists.List,
        sets.Set,
        sorted_set_value.SortedSet,
        Stream,
        Document,
    )
}

# Families that also provide parsers; the others' are in the server or, for JSON, in `requests`.
_DATA: Final = (
    strings, counters, generic, expire, scan, hashes, hash_expire, sets, lists,
    sorted_sets, sorted_set_ranges, sorted_set_algebra, geo, hyperloglog, bitmaps, sort,
    entries, deletion, delivery, claims, groups, info, dump_restore, scripts, functions, acl,
    indexes,
)  # fmt: skip
_OTHERS: Final = (
    exec_reads, mvcc_reads, ranges, leases, settings, backup_times, caches, database_limits,
    messages, move, reads, writes, wall_offset,
)  # fmt: skip

# Request parsers by uppercase command name.
PARSERS: Final[dict[bytes, Parser]] = {
    name: parser for family in (*_DATA, requests) for name, parser in family.PARSERS.items()
}

OPERATIONS: Final[dict[Opcode, Operation]] = {
    opcode: one for family in _DATA + _OTHERS for opcode, one in family.OPERATIONS.items()
}
HANDLERS: Final = {
    opcode: one.handler for opcode, one in OPERATIONS.items() if opcode not in SLICED_OPCODES
}
SLICED_HANDLERS: Final = {
    opcode: cast(SlicedHandler, OPERATIONS[opcode].handler) for opcode in SLICED_OPCODES
}
