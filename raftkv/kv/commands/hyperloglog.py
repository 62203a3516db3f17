"""HyperLogLog commands (PFADD, PFCOUNT, PFMERGE), with the semantics of Redis 7.

`algorithms.hyperloglog` describes the stored format.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.algorithms.hyperloglog import (
    REGISTERS,
    cardinality,
    encode_registers,
    merged,
    updated,
)
from raftkv.kv.algorithms.long_string import inverse_edit
from raftkv.kv.catalog.arguments import Parser, parse_key_and_elements, parse_keys
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.commands.events import always_emits, emits
from raftkv.kv.commands.operation import ALL_KEYS, ONE_KEY, Cost, Operation
from raftkv.kv.commands.strings import put_string, string_of
from raftkv.kv.state.entries import DEADLINE
from raftkv.kv.state.keyspace import Keyspace

_EMPTY: Final = encode_registers(bytes(REGISTERS))


def pfadd(keyspace: Keyspace, command: Command) -> object:
    """Execute PFADD. Operands: key, element, ..."""
    _, key, *elements = command
    entry = keyspace.find_for_write(key)
    hll = string_of(entry)
    changed = updated(_EMPTY if hll is None else hll, elements)
    if changed is None and hll is not None:
        return 0
    value, spans = changed or (_EMPTY, [])
    edit = inverse_edit(hll, spans) if hll and spans else None
    put_string(keyspace, key, value, 0 if entry is None else entry[DEADLINE], edit)
    return 1


def pfcount(keyspace: Keyspace, command: Command) -> object:
    """Execute PFCOUNT. Operands: key, ..."""
    found = [string_of(keyspace.find(key)) for key in command[1:]]
    return cardinality([hll for hll in found if hll is not None])


def pfmerge(keyspace: Keyspace, command: Command) -> object:
    """Execute PFMERGE. Operands: target, key, ..."""
    keys = command[1:]
    found = [string_of(keyspace.find_for_write(key)) for key in keys]
    registers = merged([hll for hll in found if hll is not None])
    entry = keyspace.find_for_write(keys[0])
    put_string(
        keyspace, keys[0], encode_registers(registers), 0 if entry is None else entry[DEADLINE]
    )
    return OK


PARSERS: Final[dict[bytes, Parser]] = {
    b"PFADD": parse_key_and_elements(Opcode.PFADD),
    b"PFCOUNT": parse_keys(Opcode.PFCOUNT),
    b"PFMERGE": parse_keys(Opcode.PFMERGE),
}

OPERATIONS: Final = {
    Opcode.PFADD: Operation(pfadd, ONE_KEY, Cost.LINEAR, emits("$", b"pfadd")),
    Opcode.PFCOUNT: Operation(pfcount, ALL_KEYS),
    Opcode.PFMERGE: Operation(pfmerge, ALL_KEYS, events=always_emits("$", b"pfadd")),
}
