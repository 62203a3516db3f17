"""HyperLogLog cardinality estimation, compatible with Redis 7.

A HyperLogLog is a string in Redis' format, so it can be copied to and from Redis. It has 16,384
registers of 6 bits. Each holds the longest run of trailing zeros, plus one, among the hashes that
map to it. While few registers are set, the sparse encoding stores runs of equal registers. The
estimate uses only operations that IEEE 754 defines exactly, so every node computes the same value.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from itertools import compress
from math import inf, sqrt
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms.interruptible import dict_from_keys, in_order

NOT_A_HYPERLOGLOG: Final = "WRONGTYPE Key is not a valid HyperLogLog string value."
CORRUPTED: Final = "INVALIDOBJ Corrupted HLL object detected"

REGISTERS: Final = 1 << 14
_HASH_BITS: Final = 50  # hash bits left after those that select the register
_ALPHA: Final = 0.721347520444481703680
# The largest integer reply. Only a hand-crafted HyperLogLog can exceed it.
_ESTIMATE_MAX: Final = (1 << 63) - 1

_MAGIC: Final = b"HYLL"
_HEADER_BYTES: Final = 16
_DENSE: Final = 0
_SPARSE: Final = 1
_DENSE_BYTES: Final = _HEADER_BYTES + REGISTERS * 6 // 8
# Limit: size of the sparse encoding, which is decoded and re-encoded for every change.
_RUNS_BYTES_MAX: Final = 1024
# Limits of the sparse encoding: register value, length of a run, length of a short zero run.
_RUN_VALUE_MAX: Final = 32
_RUN_MAX: Final = 4
_ZEROS_MAX: Final = 64

# Estimates that are remembered, each with its string.
_RECENT_ESTIMATES: Final = 128
# The same for several strings together, such as those of the days of a month.
_RECENT_UNIONS: Final = 16
_RECENT_UNION_BYTES: Final = 32 * _DENSE_BYTES

_TOP_BITS: Final = int.from_bytes(b"\x80" * REGISTERS, "little")

# Marks the cached cardinality in the header as stale.
_STALE_CACHE: Final = b"\0\0\0\0\0\0\0\x80"

_MASK: Final = (1 << 64) - 1
_MULTIPLIER: Final = 0xC6A4A7935BD1E995
_SEED: Final = 0xADC83B19


def _hash(element: bytes) -> int:
    """Return the MurmurHash64A hash of an element."""
    size = len(element)
    number = _SEED ^ (size * _MULTIPLIER & _MASK)
    end = size & ~7
    for index in range(0, end, 8):
        word = int.from_bytes(element[index : index + 8], "little") * _MULTIPLIER & _MASK
        word = (word ^ word >> 47) * _MULTIPLIER & _MASK
        number = (number ^ word) * _MULTIPLIER & _MASK
    if size > end:
        number = (number ^ int.from_bytes(element[end:], "little")) * _MULTIPLIER & _MASK
    number = (number ^ number >> 47) * _MULTIPLIER & _MASK
    return number ^ number >> 47


def _register_minimums(elements: Iterable[bytes]) -> dict[int, int]:
    """Hash the elements; return the minimum value that each affected register must have."""
    found: dict[int, int] = {}
    for element in elements:
        number = _hash(element)
        register = number & REGISTERS - 1
        rest = number >> 14 | 1 << _HASH_BITS
        zeros = (rest & -rest).bit_length()
        if zeros > found.get(register, 0):
            found[register] = zeros
    return found


def registers_of(hll: bytes) -> bytearray:
    """Decode a HyperLogLog into one byte per register.

    Raises:
        CommandError: The string is not a valid HyperLogLog.
    """
    return _unpacked(hll[_HEADER_BYTES:]) if _is_dense(hll) else _all_of(_set_registers(hll))


def _is_dense(hll: bytes) -> bool:
    """Check the header, or raise `CommandError`."""
    encoding = hll[4] if len(hll) >= _HEADER_BYTES and hll[:4] == _MAGIC else -1
    if encoding not in (_DENSE, _SPARSE) or (encoding == _DENSE and len(hll) != _DENSE_BYTES):
        raise CommandError(NOT_A_HYPERLOGLOG)
    return encoding == _DENSE


def _all_of(set_registers: dict[int, int]) -> bytearray:
    registers = bytearray(REGISTERS)
    for index, value in set_registers.items():
        registers[index] = value
    return registers


def merged(hlls: Iterable[bytes]) -> bytes:
    """Return the register-wise maximum of several HyperLogLogs.

    Raises:
        CommandError: A string is not a valid HyperLogLog.
    """
    # All registers are compared at once, as the bytes of two large numbers. A register has six
    # bits, so a byte with its top bit set keeps that bit unless a higher register is subtracted.
    highest = 0
    for hll in dict_from_keys(hlls):
        other = int.from_bytes(registers_of(hll), "little")
        stays = ((highest | _TOP_BITS) - other) & _TOP_BITS
        mask = stays - (stays >> 7)
        highest = (highest & mask) | (other & ~mask)
    return highest.to_bytes(REGISTERS, "little")


def _set_registers(hll: bytes) -> dict[int, int]:
    """Decode the sparse encoding into the registers that are not zero, or raise `CommandError`."""
    found: dict[int, int] = {}
    position, size, index = _HEADER_BYTES, len(hll), 0
    while position < size and index < REGISTERS:
        code = hll[position]
        position += 1
        if code & 0x80:
            found[index] = value = (code >> 2 & 31) + 1
            for _ in range(code & 3):
                index += 1
                found[index] = value
        elif code & 0x40:
            index += (code & 63) << 8 | (hll[position] if position < size else 0)
            position += 1
        else:
            index += code
        index += 1
    if index != REGISTERS or position < size:
        raise CommandError(CORRUPTED)
    return found


def _unpacked(packed: bytes) -> bytearray:
    """Unpack 6-bit registers, least significant bits first, into one byte each."""
    registers = bytearray(REGISTERS)
    # Three bytes hold four registers. Unpack all such groups at once.
    first, second, third = packed[::3], packed[1::3], packed[2::3]
    registers[::4] = first.translate(_LOW_6)
    registers[1::4] = _bitwise_or(first.translate(_HIGH_2), second.translate(_LOW_4))
    registers[2::4] = _bitwise_or(second.translate(_HIGH_4), third.translate(_LOW_2))
    registers[3::4] = third.translate(_HIGH_6)
    return registers


def _packed(registers: bytes | bytearray) -> bytes:
    """Pack one byte per register into 6 bits each; the inverse of `_unpacked`."""
    one, two, three, four = [bytes(registers[index::4]) for index in range(4)]
    packed = bytearray(REGISTERS * 6 // 8)
    packed[::3] = _bitwise_or(one, two.translate(_TO_HIGH_2))
    packed[1::3] = _bitwise_or(two.translate(_HIGH_4_OF_6), three.translate(_TO_HIGH_4))
    packed[2::3] = _bitwise_or(three.translate(_HIGH_2_OF_6), four.translate(_TO_HIGH_6))
    return bytes(packed)


def _table(mask: int, shift: int) -> bytes:
    """Return a table for `translate` that masks each byte, and then shifts it to the left."""
    return bytes([(byte & mask) << 8 + shift >> 8 & 255 for byte in range(256)])


_LOW_6: Final = _table(63, 0)
_HIGH_2: Final = _table(255, -6)
_LOW_4: Final = _table(15, 2)
_HIGH_4: Final = _table(255, -4)
_LOW_2: Final = _table(3, 4)
_HIGH_6: Final = _table(255, -2)
_TO_HIGH_2: Final = _table(255, 6)
_HIGH_4_OF_6: Final = _table(255, -2)
_TO_HIGH_4: Final = _table(255, 4)
_HIGH_2_OF_6: Final = _table(255, -4)
_TO_HIGH_6: Final = _table(255, 2)


def _bitwise_or(one: bytes, other: bytes) -> bytes:
    """Return the OR of two strings of equal length."""
    both = int.from_bytes(one, "little") | int.from_bytes(other, "little")
    return both.to_bytes(len(one), "little")


def encode_registers(registers: bytes | bytearray) -> bytes:
    """Encode registers as a HyperLogLog: sparse if that fits, otherwise dense."""
    if REGISTERS - registers.count(0) > _RUNS_BYTES_MAX:
        return _dense(registers)
    return _encoded({index: registers[index] for index in compress(range(REGISTERS), registers)})


def _dense(registers: bytes | bytearray) -> bytes:
    return _MAGIC + bytes([_DENSE, 0, 0, 0]) + _STALE_CACHE + _packed(registers)


def _encoded(set_registers: dict[int, int]) -> bytes:
    """Like `encode_registers`, given those that are not zero."""
    if len(set_registers) > _RUNS_BYTES_MAX:
        return _dense(_all_of(set_registers))
    codes: list[int] = []
    end = 0
    for index in in_order(set_registers):
        value = set_registers[index]
        if value > _RUN_VALUE_MAX:
            return _dense(_all_of(set_registers))
        code = 0x80 | value - 1 << 2
        if index > end:
            _add_zeros(codes, index - end)
        if codes and index == end and 0 <= codes[-1] - code < _RUN_MAX - 1:
            codes[-1] += 1
        else:
            codes.append(code)
        end = index + 1
    if end < REGISTERS:
        _add_zeros(codes, REGISTERS - end)
    if len(codes) > _RUNS_BYTES_MAX:
        return _dense(_all_of(set_registers))
    return _MAGIC + bytes([_SPARSE, 0, 0, 0]) + _STALE_CACHE + bytes(codes)


def updated(hll: bytes, elements: Iterable[bytes]) -> tuple[bytes, list[tuple[int, int]]] | None:
    """Add elements to a HyperLogLog.

    Returns:
        None if no register changes. Otherwise the new string, and the offset and end of each span
        that was written; no spans if it was encoded anew.

    Raises:
        CommandError: The string is not a valid HyperLogLog.
    """
    minimums = _register_minimums(elements)
    if not _is_dense(hll):
        held = _set_registers(hll)
        grown = {index: value for index, value in minimums.items() if value > held.get(index, 0)}
        return (_encoded(held | grown), []) if grown else None
    changed = bytearray(hll)
    spans: list[tuple[int, int]] = []
    for index, value in minimums.items():
        start, shift = _HEADER_BYTES + (index * 6 >> 3), index * 6 & 7
        word = int.from_bytes(changed[start : start + 2], "little")
        if value > word >> shift & 63:
            word = word & ~(63 << shift) | value << shift
            # The last register has no following byte.
            size = len(changed[start : start + 2])
            changed[start : start + size] = word.to_bytes(size, "little")
            spans.append((start, start + size))
    if not spans:
        return None
    changed[8:_HEADER_BYTES] = _STALE_CACHE
    return bytes(changed), [(8, _HEADER_BYTES), *spans]


def _add_zeros(codes: list[int], count: int) -> None:
    """Append the sparse encoding of a run of registers that are zero."""
    if count > _ZEROS_MAX:
        codes.append(0x40 | count - 1 >> 8)
    codes.append(count - 1 & 255)


def estimate(registers: bytes | bytearray) -> int:
    """Estimate the number of distinct elements.

    Source: O. Ertl, "New cardinality estimation algorithms for HyperLogLog sketches", 2017.
    """
    highest = _HASH_BITS + 1
    counts, rest = [], bytes(registers)
    for value in range(highest + 1):
        # Few values are frequent, so the rest soon becomes short.
        others = rest.translate(None, bytes([value])) if value in rest else rest
        counts.append(len(rest) - len(others))
        rest = others
    total = REGISTERS * _tau((REGISTERS - counts[highest]) / REGISTERS)
    for count in reversed(counts[1:highest]):
        total = (total + count) * 0.5
    total += REGISTERS * _sigma(counts[0] / REGISTERS)
    if not total:
        return _ESTIMATE_MAX
    return min(int(_ALPHA * REGISTERS * REGISTERS / total + 0.5), _ESTIMATE_MAX)


def cardinality(hlls: list[bytes]) -> int:
    """Estimate the number of distinct elements in all these HyperLogLogs together.

    Raises:
        CommandError: A string is not a valid HyperLogLog.
    """
    if len(hlls) == 1 and len(hlls[0]) <= _DENSE_BYTES:
        return _recent_cardinality(hlls[0])
    if sum(map(len, hlls)) <= _RECENT_UNION_BYTES:
        return _recent_union(tuple(hlls))
    return estimate(merged(hlls))


@lru_cache(maxsize=_RECENT_ESTIMATES)
def _recent_cardinality(hll: bytes) -> int:
    """Redis keeps the estimate in the string, which would make counting a write here."""
    return estimate(registers_of(hll))


@lru_cache(maxsize=_RECENT_UNIONS)
def _recent_union(hlls: tuple[bytes, ...]) -> int:
    return estimate(merged(hlls))


def _tau(share: float) -> float:
    if share in (0.0, 1.0):
        return 0.0
    weight, total, before = 1.0, 1 - share, -1.0
    while total != before:
        share = sqrt(share)
        before = total
        weight *= 0.5
        total -= (1 - share) * (1 - share) * weight
    return total / 3


def _sigma(share: float) -> float:
    if share == 1.0:
        return inf
    weight, total, before = 1.0, share, -1.0
    while total != before:
        share *= share
        before = total
        total += share * weight
        weight += weight
    return total
