"""The checksum of Redis' files and dumps: CRC-64 with the polynomial of Jones.

No module of Python's library has it, and a loop over millions of bytes would hold up a node. So
long data is folded first, as one large number. A CRC is the remainder of a division of
polynomials, and modulo this one `x**512` equals the sum of `x**e` for twelve smaller `e`: bits may
be moved to twelve places behind them. The same holds for all exponents times a power of two.

Pure functions. Users: `redis_format`, and the reader of Redis' files.
"""

from __future__ import annotations

from typing import Final

_POLYNOMIAL: Final = 0x95AC9329AC4BC9B5  # the lowest bit has the highest power
_FAR: Final = 512
_NEAR: Final = (14, 33, 47, 54, 85, 120, 121, 185, 201, 227, 239, 250)
# Bits that one step of folding takes away, times a power of two; at most `_FAR - max(_NEAR)`.
_FOLDED: Final = 256
# Bits that there have to be, so that nothing is moved behind the end.
_FOLDABLE: Final = _FAR + _FOLDED
# Larger numbers leave the caches of a processor.
_PIECE_BYTES: Final = 64 * 1024


def _remainder(byte: int) -> int:
    for _ in range(8):
        byte = byte >> 1 ^ (_POLYNOMIAL if byte & 1 else 0)
    return byte


_TABLE: Final = tuple(map(_remainder, range(256)))


def crc64(data: bytes, before: int = 0) -> int:
    """Return the checksum of some bytes.

    Args:
        data: Any.
        before: The checksum of what precedes them.
    """
    table = _TABLE
    for first in range(0, len(data), _PIECE_BYTES):
        piece = data[first : first + _PIECE_BYTES]
        if len(piece) * 8 >= _FOLDABLE:
            piece, before = _folded(piece, before), 0
        for byte in piece:
            before = table[(before ^ byte) & 255] ^ before >> 8
    return before


def _folded(data: bytes, before: int) -> bytes:
    """Return fewer bytes with the same checksum."""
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
