"""CRC-64 with the Jones polynomial, the checksum of Redis' RDB files and DUMP payloads.

The standard library lacks it, and a Python loop over millions of bytes would stall the node. Long
data is therefore folded first, as one large integer. A CRC is the remainder of a polynomial
division, and modulo this polynomial `x**512` equals the sum of `x**e` for twelve smaller `e`. A bit
can thus be replaced by XORing it into twelve later positions. The same holds with all exponents
multiplied by a power of two.
"""

from __future__ import annotations

from typing import Final

_POLYNOMIAL: Final = 0x95AC9329AC4BC9B5  # reflected: the lowest bit is the highest power
_FAR: Final = 512
_NEAR: Final = (14, 33, 47, 54, 85, 120, 121, 185, 201, 227, 239, 250)
# Bits removed per folding step, times a power of two; at most `_FAR - max(_NEAR)`.
_FOLDED: Final = 256
# Minimum length in bits for a fold, so that no bit moves past the end.
_FOLDABLE: Final = _FAR + _FOLDED
# Larger integers no longer fit in the CPU cache.
_PIECE_BYTES: Final = 64 * 1024


def _remainder(byte: int) -> int:
    for _ in range(8):
        byte = byte >> 1 ^ (_POLYNOMIAL if byte & 1 else 0)
    return byte


_TABLE: Final = tuple(map(_remainder, range(256)))


def crc64(data: bytes, before: int = 0) -> int:
    """Return the checksum of `data`, continuing from the checksum `before` of preceding bytes."""
    table = _TABLE
    for first in range(0, len(data), _PIECE_BYTES):
        piece = data[first : first + _PIECE_BYTES]
        if len(piece) * 8 >= _FOLDABLE:
            piece, before = _folded(piece, before), 0
        for byte in piece:
            before = table[(before ^ byte) & 255] ^ before >> 8
    return before


def _folded(data: bytes, before: int) -> bytes:
    """Return a shorter byte string with the same checksum."""
    bits = int.from_bytes(data, "little") ^ before
    length = len(data) * 8
    while length >= _FOLDABLE:
        scale = 1 << (length // _FOLDABLE).bit_length() - 1
        step = _FOLDED * scale
        first = bits & (1 << step) - 1
        bits >>= step
        length -= step
        moved = 0
        for power in _NEAR:
            moved ^= first << (_FAR - _FOLDED - power) * scale
        bits ^= moved
    return bits.to_bytes(length // 8, "little")
