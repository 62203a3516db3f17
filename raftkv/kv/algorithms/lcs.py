"""The longest common subsequence of two strings.

Uses Hyyrö's bit-parallel form of the dynamic programming table. A row is one integer, whose bit `j`
is clear if byte `j` of the second string lengthens the subsequence.
"""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError

# Limit: cells in the table (tens of milliseconds of work), and bytes per string.
_CELLS_MAX: Final = 1 << 24
_TEXT_BYTES_MAX: Final = 1 << 16

TOO_LONG: Final = (
    f"ERR the strings are too long for LCS: their lengths may multiply to {_CELLS_MAX}, "
    f"and each may have {_TEXT_BYTES_MAX} bytes"
)


def _rows(first: bytes, second: bytes, *, keep: bool) -> list[int]:
    """Return all rows of the table if `keep` is set, otherwise only the last.

    Raises:
        CommandError: The strings are too long.
    """
    size = len(second)
    if len(first) * size > _CELLS_MAX or max(len(first), size) > _TEXT_BYTES_MAX:
        raise CommandError(TOO_LONG)
    bitmaps = {byte: bytearray((size >> 3) + 1) for byte in set(first)}
    for position, byte in enumerate(second):
        if byte in bitmaps:
            bitmaps[byte][position >> 3] |= 1 << (position & 7)
    matches = {byte: int.from_bytes(bits, "little") for byte, bits in bitmaps.items()}
    full = (1 << size) - 1
    row = full
    rows = [row]
    for byte in first:
        common = row & matches[byte]
        row = (row + common | row - common) & full
        if keep:
            rows.append(row)
    return rows if keep else [row]


def common_length(first: bytes, second: bytes) -> int:
    """Return the length of the longest common subsequence."""
    return len(second) - _rows(first, second, keep=False)[0].bit_count()


def common_pieces(first: bytes, second: bytes) -> list[tuple[int, int, int]]:
    """Return the contiguous matches that form the longest common subsequence, last match first.

    If there are several such subsequences, this finds the same one as Redis.

    Returns:
        For each match, its offset in the first string, its offset in the second, and its length.
    """
    rows = _rows(first, second, keep=True)
    row_bytes = (len(second) >> 3) + 1
    pieces: list[tuple[int, int, int]] = []
    row, other = len(first), len(second)
    bits = rows[row].to_bytes(row_bytes, "little")
    size = 0
    while row and other:
        is_equal = first[row - 1] == second[other - 1]
        if size and not is_equal:
            pieces.append((row, other, size))
            size = 0
        grows = not bits[(other - 1) >> 3] >> ((other - 1) & 7) & 1
        if is_equal or not grows:
            other -= 1
        if is_equal or grows:
            row -= 1
            bits = rows[row].to_bytes(row_bytes, "little")
        size += is_equal
    if size:
        pieces.append((row, other, size))
    return pieces
