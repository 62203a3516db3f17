"""Bitmap commands (SETBIT, BITCOUNT, BITOP, BITFIELD, ...), with the semantics of Redis 7.

Bit 0 is the most significant bit of the first byte.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.algorithms.long_string import String, inverse_edit, is_equal, overwritten
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import SYNTAX_ERROR, Parser, check_key, integer_argument
from raftkv.kv.catalog.opcodes import (
    BitfieldKind,
    BitOperation,
    Command,
    ExtendedBitOperation,
    Opcode,
    Overflow,
)
from raftkv.kv.commands.events import Effect, Events, emits_for_target, key_events
from raftkv.kv.commands.operation import ONE_KEY, Cost, Keys, Operation
from raftkv.kv.commands.strings import put_string, stored_string, string_of
from raftkv.kv.state.entries import DEADLINE, VALUE
from raftkv.kv.state.history.edits import UNCHANGED
from raftkv.kv.state.keyspace import Keyspace

BAD_POSITION: Final = "ERR bit offset is not an integer or out of range"
BAD_BIT: Final = "ERR bit is not an integer or out of range"
NEITHER_BIT: Final = "ERR The bit argument must be 1 or 0."
NOT_NEEDS_ONE_KEY: Final = "ERR BITOP NOT must be called with a single source key."
BAD_TYPE: Final = (
    "ERR Invalid bitfield type. Use something like i16 u8. "
    "Note that u64 is not supported but i64 is."
)
BAD_OVERFLOW: Final = "ERR Invalid OVERFLOW type specified"
READS_ONLY: Final = "ERR BITFIELD_RO only supports the GET subcommand"

# Bytes that BITCOUNT and BITPOS examine at once.
_SLICE_BYTES: Final = 32 * 1024
# Number of integer operands per BITFIELD operation.
_FIELD_OPERANDS: Final = 6
_OPERATORS: Final = {one.name.encode(): one for one in (*BitOperation, *ExtendedBitOperation)}
_KINDS: Final = {one.name.encode(): one for one in BitfieldKind}
_OVERFLOWS: Final = {one.name.encode(): one for one in Overflow}


def _position(text: bytes, limits: Limits, *, bits: int = 0) -> int:
    """Parse a bit offset. If the field width `bits` is given, `#N` means N times that width."""
    counted = bits and text.startswith(b"#")
    number = parse_integer(text[1:] if counted else text)
    if number is None:
        raise CommandError(BAD_POSITION)
    if counted:
        number *= bits
    if number < 0 or (number + max(bits, 1) - 1) >> 3 >= limits.value_bytes_max:
        raise CommandError(BAD_POSITION)
    return number


def parse_setbit(arguments: list[bytes], limits: Limits) -> Command:
    """SETBIT key offset value"""
    _, key, offset, value = arguments
    check_key(key, limits)
    position = _position(offset, limits)
    bit = parse_integer(value)
    if bit not in (0, 1):
        raise CommandError(BAD_BIT)
    return (int(Opcode.SETBIT), key, position, bit)


def setbit(keyspace: Keyspace, command: Command) -> object:
    """Execute SETBIT. Operands: key, bit offset, bit value (0 or 1)."""
    _, key, position, bit = command
    entry = keyspace.find_for_write(key)
    value = stored_string(entry)
    offset, mask = position >> 3, 0x80 >> (position & 7)
    old = value[offset : offset + 1]
    byte = old[0] if old else 0
    new = bytes((byte | mask if bit else byte & ~mask,))
    edit = UNCHANGED
    if new != old:
        edit = (len(value), offset, old) if old else (len(value),)
        value = overwritten(value, offset, new)
    put_string(keyspace, key, value, 0 if entry is None else entry[DEADLINE], edit)
    return 1 if byte & mask else 0


def parse_getbit(arguments: list[bytes], limits: Limits) -> Command:
    """GETBIT key offset"""
    _, key, offset = arguments
    check_key(key, limits)
    return (int(Opcode.GETBIT), key, _position(offset, limits))


def _in_bits(arg: bytes) -> int:
    """Parse the range unit; return 1 for BIT and 0 for BYTE."""
    if arg.upper() not in (b"BIT", b"BYTE"):
        raise CommandError(SYNTAX_ERROR)
    return int(arg.upper() == b"BIT")


def getbit(keyspace: Keyspace, command: Command) -> object:
    """Execute GETBIT. Operands: key, bit offset."""
    _, key, position = command
    return _get(stored_string(keyspace.find(key)), position, 1)


def _get(value: String, position: int, bits: int) -> int:
    """Read an unsigned integer; bits past the end of the string are 0."""
    end = position + bits
    piece = value[position >> 3 : (end + 7) >> 3].ljust(((end + 7) >> 3) - (position >> 3), b"\0")
    return int.from_bytes(piece, "big") >> (-end & 7) & ((1 << bits) - 1)


def _bit_range(first: int, last: int, length: int, in_bits: int) -> tuple[int, int]:
    """Convert an inclusive range of bits or bytes into slice bounds in bits."""
    size = length << 3 if in_bits else length
    if first < 0:
        first = max(first + size, 0)
    if last < 0:
        last = max(last + size, 0)
    end = min(last + 1, size)
    return (first, end) if in_bits else (first << 3, end << 3)


def _masked(value: String, first: int, end: int, outside: int) -> Iterator[tuple[bytearray, int]]:
    """Yield the bytes that hold bits `first` to `end - 1`, with other bits set to `outside`.

    Yields:
        A slice of the bytes, and the offset of its first bit.
    """
    while first < end:
        stop = min((first & ~7) + (_SLICE_BYTES << 3), end)
        piece = bytearray(value[first >> 3 : (stop + 7) >> 3])
        before, after = 0xFF00 >> (first & 7) & 0xFF, (1 << (-stop & 7)) - 1
        for at, mask in ((0, before), (-1, after)):
            piece[at] = piece[at] | mask if outside else piece[at] & ~mask
        yield piece, first & ~7
        first = stop


def parse_bitcount(arguments: list[bytes], limits: Limits) -> Command:
    """BITCOUNT key [start end [BYTE | BIT]]"""
    key, *rest = arguments[1:]
    check_key(key, limits)
    opcode = int(Opcode.BITCOUNT)
    if not rest:
        return (opcode, key, None, None, 0, None)
    try:
        if len(rest) not in (2, 3):
            raise CommandError(SYNTAX_ERROR)
        first, last = integer_argument(rest[0]), integer_argument(rest[1])
        is_empty = first < 0 and last < 0 and first > last
        in_bits = _in_bits(rest[2]) if len(rest) == 3 and not is_empty else 0
    except CommandError as error:
        # Redis validates the arguments only if the key exists.
        return (opcode, key, None, None, 0, error.message.encode())
    return (opcode, key, first, last, in_bits, None)


def bitcount(keyspace: Keyspace, command: Command) -> object:
    """Execute BITCOUNT.

    Operands: key, start offset or nil, end offset or nil, offset unit (1 for BIT, 0 for BYTE),
    error text or nil.

    The error text reports invalid arguments, and is raised only if the key exists.
    """
    _, key, first, last, in_bits, error_text = command
    entry = keyspace.find(key)
    if entry is None:
        return 0
    value = stored_string(entry)
    if error_text is not None:
        raise CommandError(error_text.decode())
    if first is None:
        first, last = 0, -1
    elif first < 0 and last < 0 and first > last:
        return 0
    first, end = _bit_range(first, last, len(value), in_bits)
    if first >= end:
        return 0
    count, stop = 0, (end + 7) >> 3
    for start in range(first >> 3, stop, _SLICE_BYTES):
        count += int.from_bytes(value[start : min(start + _SLICE_BYTES, stop)]).bit_count()
    if in_bits:
        # The bits of the first and the last byte that are outside the range.
        count -= _get(value, first & ~7, first & 7).bit_count()
        count -= _get(value, end, -end & 7).bit_count()
    return count


def parse_bitpos(arguments: list[bytes], limits: Limits) -> Command:
    """BITPOS key bit [start [end [BYTE | BIT]]]"""
    key, wanted, *rest = arguments[1:]
    check_key(key, limits)
    bit = integer_argument(wanted)
    if bit not in (0, 1):
        raise CommandError(NEITHER_BIT)
    opcode = int(Opcode.BITPOS)
    try:
        if len(rest) > 3:
            raise CommandError(SYNTAX_ERROR)
        first = integer_argument(rest[0]) if rest else None
        in_bits = _in_bits(rest[2]) if len(rest) == 3 else 0
        last = integer_argument(rest[1]) if len(rest) > 1 else None
    except CommandError as error:
        return (opcode, key, bit, None, None, 0, error.message.encode())
    return (opcode, key, bit, first, last, in_bits, None)


def bitpos(keyspace: Keyspace, command: Command) -> object:
    """Execute BITPOS.

    Operands: key, bit value to find, start offset or nil, end offset or nil, offset unit (1 for
    BIT, 0 for BYTE), error text or nil.

    The error text reports invalid arguments, and is raised only if the key exists.
    """
    _, key, bit, first, last, in_bits, error_text = command
    entry = keyspace.find(key)
    if entry is None:
        return -1 if bit else 0
    value = stored_string(entry)
    if error_text is not None:
        raise CommandError(error_text.decode())
    first, end = _bit_range(first or 0, -1 if last is None else last, len(value), in_bits)
    if first >= end:
        return -1
    skipped = b"\0" if bit else b"\xff"
    for piece, start in _masked(value, first, end, 1 - bit):
        # Comparing is many times faster than stripping.
        if piece != skipped * len(piece):
            rest = piece.lstrip(skipped)
            byte = rest[0] if bit else rest[0] ^ 0xFF
            return start + ((len(piece) - len(rest)) << 3) + 8 - byte.bit_length()
    # Without an explicit end, the string counts as padded with zeros.
    return -1 if bit or last is not None else end


def parse_bitop(arguments: list[bytes], limits: Limits) -> Command:
    """BITOP AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destination key ..."""
    operation = _OPERATORS.get(arguments[1].upper())
    if operation is None:
        raise CommandError(SYNTAX_ERROR)
    if operation is BitOperation.NOT and len(arguments) != 4:
        raise CommandError(NOT_NEEDS_ONE_KEY)
    is_extended = isinstance(operation, ExtendedBitOperation)
    if is_extended and operation is not ExtendedBitOperation.ONE and len(arguments) == 4:
        name = operation.name
        raise CommandError(f"ERR BITOP {name} must be called with at least two source keys.")
    for key in arguments[2:]:
        check_key(key, limits)
    opcode = Opcode.BITOP_EXTENDED if is_extended else Opcode.BITOP
    return (int(opcode), int(operation), *arguments[2:])


def bitop(keyspace: Keyspace, command: Command) -> object:
    """Execute BITOP. Operands: BitOperation, target, key, ..."""
    _, operation, target, *keys = command
    values = {key: string_of(keyspace.find(key)) or b"" for key in keys}
    size = max(map(len, values.values()))
    if operation == BitOperation.XOR:
        values = {key: values[key] for key, count in Counter(keys).items() if count % 2}
    # Combine the values one at a time, each key once, shortest first. As little-endian integers
    # they need no padding, so each step costs only the length of its own value.
    result = -1 if operation == BitOperation.AND else 0
    for _, key in in_order((len(value), key) for key, value in values.items()):
        number = int.from_bytes(values[key], "little")
        if operation == BitOperation.AND:
            result &= number
        elif operation == BitOperation.OR:
            result |= number
        else:
            result ^= number
    if operation == BitOperation.NOT:
        result ^= (1 << (size << 3)) - 1
    return _store_bits(keyspace, target, result, size)


def bitop_extended(keyspace: Keyspace, command: Command) -> object:
    """Execute BITOP DIFF, DIFF1, ANDOR or ONE. Operands: ExtendedBitOperation, target, key, ..."""
    _, operation, target, *keys = command
    values = {key: string_of(keyspace.find(key)) or b"" for key in keys}
    counts = Counter(keys[1:])
    # The bits that any of the other keys has, and that several have; in the order of `bitop`.
    others = repeated = 0
    for _, key in in_order((len(values[key]), key) for key in counts):
        number = int.from_bytes(values[key], "little")
        repeated |= number if counts[key] > 1 else others & number
        others |= number
    first = int.from_bytes(values[keys[0]], "little")
    if operation == ExtendedBitOperation.DIFF:
        result = first & ~others
    elif operation == ExtendedBitOperation.DIFF1:
        result = others & ~first
    elif operation == ExtendedBitOperation.ANDOR:
        result = first & others
    else:
        result = (first ^ others) & ~repeated
    return _store_bits(keyspace, target, result, max(map(len, values.values())))


def _store_bits(keyspace: Keyspace, target: bytes, result: int, size: int) -> int:
    """Replace `target` with a string of `size` bytes, or remove it if that is empty."""
    if size:
        keyspace.find_for_write(target)
        keyspace.release(target)
        put_string(keyspace, target, result.to_bytes(size, "little"), 0)
    elif keyspace.find_for_write(target) is not None:
        keyspace.remove(target)
        keyspace.revision += 1
    return size


# ---------------------------------------------------------------- BITFIELD


def _fields(args: tuple[int, ...]) -> list[tuple[int, ...]]:
    count = len(args)
    return [args[at : at + _FIELD_OPERANDS] for at in range(0, count, _FIELD_OPERANDS)]


def _read(value: String, signed: int, bits: int, position: int) -> int:
    number = _get(value, position, bits)
    return number - (1 << bits) if signed and number >> (bits - 1) else number


def _field_type(text: bytes) -> tuple[int, int]:
    """Parse a type such as `i16` or `u8` into (signed, bits)."""
    bits = parse_integer(text[1:])
    signed = text[:1] == b"i"
    if bits is None or text[:1] not in (b"i", b"u") or not 1 <= bits <= 63 + signed:
        raise CommandError(BAD_TYPE)
    return int(signed), bits


def _read_fields(args: list[bytes], limits: Limits) -> list[int]:
    """Parse the operations of BITFIELD into six integers each."""
    fields: list[int] = []
    overflow = Overflow.WRAP
    position = 0
    while position < len(args):
        name, rest = args[position].upper(), args[position + 1 : position + 4]
        kind = _KINDS.get(name)
        if name == b"OVERFLOW" and rest:
            chosen = _OVERFLOWS.get(rest[0].upper())
            if chosen is None:
                raise CommandError(BAD_OVERFLOW)
            overflow = chosen
            position += 2
            continue
        if kind is None or len(rest) < (2 if kind is BitfieldKind.GET else 3):
            raise CommandError(SYNTAX_ERROR)
        signed, bits = _field_type(rest[0])
        at = _position(rest[1], limits, bits=bits)
        number = 0 if kind is BitfieldKind.GET else integer_argument(rest[2])
        fields += (int(kind), signed, bits, at, number, int(overflow))
        position += 3 if kind is BitfieldKind.GET else 4
    return fields


def parse_bitfield(arguments: list[bytes], limits: Limits) -> Command:
    """BITFIELD key [GET type offset | [OVERFLOW how] SET | INCRBY type offset number] ..."""
    check_key(arguments[1], limits)
    return (int(Opcode.BITFIELD), arguments[1], *_read_fields(arguments[2:], limits))


def bitfield(keyspace: Keyspace, command: Command) -> object:
    """Execute BITFIELD.

    Operands: key, then per operation: BitfieldKind, signedness (1 if signed), width in bits, bit
    offset, value or increment, Overflow.
    """
    key = command[1]
    fields = _fields(command[2:])
    spans = [(at >> 3, (at + bits + 7) >> 3) for kind, _, bits, at, _, _ in fields if kind]
    entry = keyspace.find_for_write(key)
    before = value = stored_string(entry)
    length = max((end for _, end in spans), default=0)
    if length > len(value):
        value = overwritten(value, length, b"")
    results = []
    for field in fields:
        value, result = _execute_field(value, field)
        results.append(result)
    if spans:
        deadline_ms = 0 if entry is None else entry[DEADLINE]
        put_string(keyspace, key, value, deadline_ms, inverse_edit(before, spans))
    return results


def parse_bitfield_ro(arguments: list[bytes], limits: Limits) -> Command:
    """BITFIELD_RO key [GET type offset] ..."""
    check_key(arguments[1], limits)
    fields = _read_fields(arguments[2:], limits)
    if any(fields[::6]):
        raise CommandError(READS_ONLY)
    fields[5::6] = [0] * (len(fields) // 6)
    return (int(Opcode.BITFIELD_RO), arguments[1], *fields)


def bitfield_ro(keyspace: Keyspace, command: Command) -> object:
    """Execute BITFIELD_RO.

    Operands: key, then per operation: BitfieldKind (always 0), signedness (1 if signed), width in
    bits, bit offset, two unused zeros.
    """
    value = stored_string(keyspace.find(command[1]))
    return [
        _read(value, signed, bits, position)
        for _, signed, bits, position, _, _ in _fields(command[2:])
    ]


def _execute_field(value: String, field: tuple[int, ...]) -> tuple[String, int | None]:
    """Return the value after one BITFIELD operation, for which it is long enough, and the reply."""
    kind, signed, bits, position, number, overflow = field
    before = _read(value, signed, bits, position)
    if kind == BitfieldKind.GET:
        return value, before
    if kind == BitfieldKind.SET:
        # For an unsigned field, a negative number wraps around to a large one.
        wanted = number if signed else number & (1 << 64) - 1
    else:
        wanted = before + number
    lowest = -(1 << (bits - 1)) if signed else 0
    highest = lowest + (1 << bits) - 1
    if not lowest <= wanted <= highest:
        if overflow == Overflow.FAIL:
            return value, None
        if overflow == Overflow.SAT:
            wanted = highest if wanted > highest else lowest
    value = _written(value, position, bits, wanted)
    return value, before if kind == BitfieldKind.SET else (wanted - lowest) % (1 << bits) + lowest


def _written(value: String, position: int, bits: int, number: int) -> String:
    """Return the value with the low `bits` bits of `number` at bit offset `position`."""
    first, end = position >> 3, (position + bits + 7) >> 3
    shift = -(position + bits) & 7
    mask = ((1 << bits) - 1) << shift
    present = int.from_bytes(value[first:end], "big")
    present = present & ~mask | number << shift & mask
    return overwritten(value, first, present.to_bytes(end - first, "big"))


def _setbit_events(_command: Command, _result: Any, effects: list[Effect]) -> Events:
    _, before, after = effect = effects[0]
    if after is not None and (before is None or not is_equal(before[VALUE], after[VALUE])):
        yield from key_events(effect, "$", b"setbit")


OPERATIONS: Final = {
    Opcode.SETBIT: Operation(setbit, ONE_KEY, Cost.LINEAR, _setbit_events),
    Opcode.GETBIT: Operation(getbit, ONE_KEY, Cost.SMALL),
    Opcode.BITCOUNT: Operation(bitcount, ONE_KEY),
    Opcode.BITPOS: Operation(bitpos, ONE_KEY),
    Opcode.BITOP: Operation(bitop, Keys(2, -1), events=emits_for_target("$", b"set")),
    Opcode.BITOP_EXTENDED: Operation(
        bitop_extended, Keys(2, -1), events=emits_for_target("$", b"set")
    ),
    Opcode.BITFIELD: Operation(bitfield, ONE_KEY, events=_setbit_events),
    Opcode.BITFIELD_RO: Operation(bitfield_ro, ONE_KEY),
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"SETBIT": parse_setbit,
    b"GETBIT": parse_getbit,
    b"BITCOUNT": parse_bitcount,
    b"BITPOS": parse_bitpos,
    b"BITOP": parse_bitop,
    b"BITFIELD": parse_bitfield,
    b"BITFIELD_RO": parse_bitfield_ro,
}
