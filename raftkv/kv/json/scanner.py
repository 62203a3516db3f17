"""Finds the structure of JSON text without building its values.

The *marks* of a text have one byte for each of its bytes: the nesting level at a comma that
separates elements or members, and 0 elsewhere. So `find` and `count` locate the children of any
container, however large they are:

    {"a":[1,2],"b":"x,y"}
    000000020010000000000
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from itertools import accumulate, compress
from operator import mul
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.json.limits import DEPTH_MAX, TOO_DEEP, WINDOW_BYTES


def _table(ones: bytes, replacements: bytes) -> bytes:
    """Return a table for `translate` that maps all other bytes to 0."""
    return bytes(replacements[ones.index(one)] if one in ones else 0 for one in range(256))


_NO_TOKENS: Final = bytes(set(range(256)) - set(b'"[]{},'))
_STEPS: Final = _table(b"[{]}", b"\x01\x01\xff\xff")
# Among tokens, a semicolon stands for a comma inside a string.
_ANY_COMMA: Final = _table(b",;", b"\x01\x01")
_SEPARATOR: Final = _table(b",", b"\x01")
_ONLY_COMMAS: Final = _table(b",", b",")
_BACKSLASH: Final = ord("\\")


def _windows(text: bytes, start: int = 0, size: int = WINDOW_BYTES) -> Iterator[bytes]:
    """Yield the text in growing parts, with escaped quotes and backslashes blanked out."""
    while start < len(text):
        size = min(2 * size, WINDOW_BYTES)
        window = text[start : start + size]
        if _BACKSLASH in window:
            window = window.replace(b"\\\\", b"__").replace(b'\\"', b"__")
            if len(window) > 1:
                window = window.removesuffix(b"\\")
        yield window
        start += len(window)


def _scan(text: bytes, level: int) -> Iterator[tuple[bytes, bytes, list[int]]]:
    """Yield each window, its brackets and commas, and the level before each of them."""
    open_quote = b""
    for window in _windows(text):
        if open_quote and open_quote not in window:
            yield window, b"", [level]
            continue
        # Most strings hold no token. Removing two adjacent quotes changes no other token's role.
        tokens = (open_quote + window.translate(None, _NO_TOKENS)).replace(b'""', b"")
        parts = tokens.split(b'"')
        open_quote = b"" if len(parts) % 2 else b'"'
        if len(parts) > 1:
            quoted = b'"'.join(parts[1::2]).translate(None, b"[]{}")
            parts[1::2] = quoted.replace(b",", b";").split(b'"')
            tokens = b"".join(parts)
        levels = list(accumulate(array("b", tokens.translate(_STEPS)), initial=level))
        # Levels change by one, so they cannot skip this one.
        if DEPTH_MAX + 1 in levels:
            raise CommandError(TOO_DEEP)
        level = levels[-1]
        yield window, tokens, levels


def marks_of(text: bytes, level: int = 0) -> bytes:
    """Return the marks of a text that begins outside a string, inside `level` containers.

    Raises:
        CommandError: The text is nested too deeply.
        OverflowError: It has a comma after too many closing brackets.
    """
    marks = []
    for window, tokens, levels in _scan(text, level):
        if b"," not in tokens:
            marks.append(bytes(len(window)))
            continue
        found: Iterator[int] = compress(levels, tokens.translate(_ANY_COMMA))
        if b";" in tokens:
            found = map(mul, found, tokens.translate(_SEPARATOR, b"[]{}"), strict=False)
        marks.append(window.translate(_ONLY_COMMAS).replace(b",", b"%c") % tuple(found))
    return b"".join(marks)


def check_depth(text: bytes, level: int = 0) -> None:
    """Raise `CommandError` if the text, inside `level` containers, is nested too deeply."""
    if level + text.count(b"[") + text.count(b"{") > DEPTH_MAX:
        for _ in _scan(text, level):
            pass


def string_end(text: bytes, start: int) -> int:
    """Return the offset after the string whose quote is at `start`; 0 if it does not end."""
    end = text.find(b'"', start + 1)
    if end < 0 or text[end - 1] != _BACKSLASH:
        return end + 1
    start += 1
    for window in _windows(text, start, 64):
        if (end := window.find(b'"')) >= 0:
            return start + end + 1
        start += len(window)
    return 0
