"""Converts between the text of JSON strings and numbers and their values."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from raftkv.kv.json.limits import WINDOW_BYTES

# An escaped surrogate pair.
_CHARACTER_BYTES_MAX: Final = 12
_decode_string: Final = msgspec.json.Decoder(str).decode


def string_parts(text: bytes, start: int, end: int) -> Iterator[str]:
    """Decode the content of a string, from `start` to `end`, in bounded steps.

    Raises:
        msgspec.DecodeError, UnicodeDecodeError: The content is invalid.
    """
    while start < end:
        cut = min(start + WINDOW_BYTES, end)
        last_cut = min(cut + _CHARACTER_BYTES_MAX, end)
        while True:
            try:
                yield _decode_string(b'"%b"' % text[start:cut])
                break
            except msgspec.DecodeError, UnicodeDecodeError:
                # The cut may be inside a character.
                if cut == last_cut:
                    raise
                cut += 1
        start = cut


def string_of(text: bytes) -> bytes:
    """Return the content of a canonical string, in UTF-8."""
    if b"\\" not in text:
        return text[1:-1]
    return b"".join([part.encode() for part in string_parts(text, 1, len(text) - 1)])


def is_integer(text: bytes) -> bool:
    return text.removeprefix(b"-").isdigit()


def number_of(text: bytes) -> int | float:
    return int(text) if is_integer(text) else float(text)


def number_text(number: int | float) -> bytes:
    """Return the canonical text of a finite number: the fewest digits that identify it.

    This is what msgspec writes, but the log must not depend on the version of a library.
    """
    digits, _, exponent = repr(number).encode().partition(b"e")
    if exponent == b"-05":
        return (b"-0.0000" if number < 0 else b"0.0000") + digits.translate(None, b"-.")
    return b"%be%d" % (digits, int(exponent)) if exponent else digits
