"""Splits input that consists only of complete arrays of bulk strings.

Compiled, this is quicker than the calls into hiredis; interpreted, it is not. It accepts a subset
of what `parser` accepts, with the same result, and reports no errors.
"""

from __future__ import annotations

from typing import Final

# Limit: input per call, because the compiled loops have no safe points.
SCAN_BYTES_MAX: Final = 256 * 1024

_ASTERISK: Final = 0x2A
_DOLLAR: Final = 0x24
_ZERO: Final = 0x30
_CR: Final = 0x0D
_LF: Final = 0x0A
_DIGITS_MAX: Final = 6


def scan_requests(data: bytes, arguments_max: int) -> list[list[bytes]] | None:
    """Return the requests, or None if any part of the input is incomplete or unusual."""
    requests: list[list[bytes]] = []
    position, size = 0, len(data)
    if size > SCAN_BYTES_MAX:
        return None
    while position < size:
        count, position = _scan_header(data, position, _ASTERISK)
        if not 0 < count <= arguments_max:
            return None
        request: list[bytes] = []
        for _ in range(count):
            length, first = _scan_header(data, position, _DOLLAR)
            position = first + length + 2
            if length < 0 or position > size:
                return None
            request.append(data[first : first + length])
        requests.append(request)
    return requests


def _scan_header(data: bytes, position: int, mark: int) -> tuple[int, int]:
    """Read a line such as `$12`; return its number, or -1, and the position after it."""
    size = len(data)
    if position + 3 >= size or data[position] != mark:
        return -1, 0
    first = end = position + 1
    number = 0
    while end + 2 < size and end - first < _DIGITS_MAX and 0 <= (digit := data[end] - _ZERO) <= 9:
        number = number * 10 + digit
        end += 1
    if end == first or data[end] != _CR or data[end + 1] != _LF:
        return -1, 0
    if data[first] == _ZERO and end > first + 1:
        return -1, 0
    return number, end + 2
