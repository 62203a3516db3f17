"""Validates the JSON of a request, and converts it to the canonical text that is logged and stored.

Canonical text is UTF-8 without whitespace. Strings escape only quotes, backslashes and control
characters. Integers are exact, and other numbers are doubles in their shortest form. Members keep
their order; a repeated name keeps its first position and its last value.
"""

from __future__ import annotations

import re
from array import array
from collections.abc import Iterator
from math import isinf
from typing import Any, Final

import msgspec

from raftkv.errors import CommandError
from raftkv.kv.json.limits import (
    DEPTH_MAX,
    DOCUMENT_BYTES_MAX,
    MATCHES_MAX,
    TOO_LARGE,
    WINDOW_BYTES,
)
from raftkv.kv.json.outline import Outline
from raftkv.kv.json.scalars import string_parts
from raftkv.kv.json.scanner import check_depth, marks_of, string_end

_decode: Final = msgspec.json.Decoder().decode
_encode: Final = msgspec.json.Encoder().encode
_SHAPE: Final = bytes.maketrans(b"{123456789", b"[000000000")
# The largest double has this many digits.
_LONG_NUMBER: Final = b"0" * 309
_SPACE: Final = re.compile(rb"[ \t\r\n]*")
_CLOSING: Final = {b"[": b"]", b"{": b"}", b'"': b'"'}
# The names in this much text are checked for repetitions in one step.
_SHARD_BYTES: Final = 512 * 1024


def canonical(text: bytes, bytes_max: int = DOCUMENT_BYTES_MAX) -> bytes:
    """Return the canonical form of a JSON text.

    Raises:
        CommandError: The text is invalid, too deep, or too large before or after the conversion.
    """
    bytes_max = min(bytes_max, DOCUMENT_BYTES_MAX)
    if len(text) > bytes_max:
        raise CommandError(TOO_LARGE)
    try:
        if len(text) <= WINDOW_BYTES:
            shape = text.translate(_SHAPE)
            if shape.count(b"[") > DEPTH_MAX:
                check_depth(text)
            # The copy drops the spare room of msgspec's buffer, up to half the text.
            result = bytes(memoryview(_encode(_value_of(text, shape))))
        else:
            result = _LongText(text, bytes_max).converted()
    except UnicodeDecodeError:
        raise CommandError("ERR invalid JSON: Invalid UTF-8 encoded string") from None
    except OverflowError:
        raise CommandError("ERR invalid JSON: unbalanced brackets") from None
    except (msgspec.DecodeError, ValueError) as error:
        reason = str(error).removeprefix("JSON is malformed: ").partition(" - at ")[0]
        if len(text) > WINDOW_BYTES:
            reason = reason.partition(" (byte")[0]  # That offset is within a window.
        raise CommandError(f"ERR invalid JSON: {reason}") from None
    if len(result) > bytes_max:
        raise CommandError(TOO_LARGE)
    return result


def _value_of(text: bytes, shape: bytes) -> Any:
    value = _decode(text)
    # Redis could not load an export with an integer beyond the range of doubles.
    if _LONG_NUMBER in shape:
        values = [value]
        for one in values:
            if isinstance(one, (dict, list)):
                values += one.values() if isinstance(one, dict) else one
            elif type(one) is int and isinf(float(str(one))):
                raise ValueError("Number out of range")
    return value


class _LongText:
    """Converts a text in windows, so that neither a pause nor a tree of objects grows with it.

    The marks of invalid text may be wrong. That is harmless, because every byte is either checked
    here or passed to msgspec.
    """

    def __init__(self, text: bytes, bytes_max: int) -> None:
        self._text = text
        self._bytes_max = bytes_max
        self._marks = marks_of(text)
        self._output = bytearray()
        self._rewritten_members = 0

    def converted(self) -> bytes:
        self._write_value(0, len(self._text), 1)
        return bytes(self._output)

    def _after_space(self, start: int, end: int) -> int:
        found = _SPACE.match(self._text, start, end)
        return found.end() if found else start

    def _write_value(self, start: int, end: int, level: int) -> None:
        text, start = self._text, self._after_space(start, end)
        opening = text[start : start + 1]
        if end - start <= WINDOW_BYTES or opening not in _CLOSING:
            part = text[start:end]
            self._output += _encode(_value_of(part, part.translate(_SHAPE)))
            return
        last = text.rfind(_CLOSING[opening], start + 1, end)
        if last < 0 or self._after_space(last + 1, end) < end:
            raise ValueError(f"the value at byte {start} does not end properly")
        self._output += opening
        if opening == b'"':
            for characters in string_parts(text, start + 1, last):
                self._output += _encode(characters)[1:-1]
        elif self._after_space(start + 1, last) < last:
            self._write_children(opening, start + 1, last, level)
        self._output += _CLOSING[opening]

    def _runs(self, start: int, end: int, level: int) -> Iterator[tuple[int, int]]:
        """Cut a container's content into runs of children; only a single child exceeds a window."""
        while end - start > WINDOW_BYTES:
            cut = self._marks.rfind(level, start, start + WINDOW_BYTES)
            if cut < 0 and (cut := self._marks.find(level, start, end)) < 0:
                break
            yield start, cut
            start = cut + 1
        yield start, end

    def _write_children(self, opening: bytes, first: int, last: int, level: int) -> None:
        output, is_object = self._output, opening == b"{"
        begun = len(output)
        # A set of millions of names would take too much memory, and too long to grow.
        shards = [array("q") for _ in range(1 + (last - first) // _SHARD_BYTES)]
        for start, end in self._runs(first, last, level):
            if end - start <= WINDOW_BYTES:
                part = opening + self._text[start:end] + _CLOSING[opening]
                if not (children := _value_of(part, part.translate(_SHAPE))):
                    raise ValueError(f"expected a value at byte {start}")
                output += _encode(children)[1:-1]
            elif is_object:
                children = [self._write_member(start, end, level)]
            else:
                self._write_value(start, end, level + 1)
            if is_object:
                for code in map(hash, children):
                    shards[code % len(shards)].append(code)
            if len(output) > self._bytes_max:
                raise CommandError(TOO_LARGE)
            output += b","
        del output[-1]
        if any(len(set(shard)) < len(shard) for shard in shards):
            self._drop_repeated(begun, sum(map(len, shards)))

    def _write_member(self, start: int, end: int, level: int) -> str:
        """Write one long member, and return its name."""
        text, start = self._text, self._after_space(start, end)
        name_end = string_end(text, start) if text.startswith(b'"', start) else 0
        colon = self._after_space(name_end, end)
        if not name_end or not text.startswith(b":", colon, end):
            raise ValueError(f"expected a name and a colon at byte {start}")
        self._write_value(start, name_end, level)
        self._output += b":"
        self._write_value(colon + 1, end, level + 1)
        return "".join(string_parts(text, start + 1, name_end - 1))

    def _drop_repeated(self, begun: int, count: int) -> None:
        """Rewrite the `count` members at the end of the output, keeping one for each name."""
        # Nested objects are rewritten again, so their size counts too.
        self._rewritten_members += count + (len(self._output) - begun) // 64
        if self._rewritten_members > MATCHES_MAX:
            raise ValueError("a very large object repeats a name")
        outline = Outline(b"{" + self._output[begun:] + b"}")
        members = {outline.name_of(one): one for one in outline.children(outline.root)}
        kept = [outline.text[one.head : one.end] for one in members.values()]
        self._output[begun:] = b",".join(kept)
