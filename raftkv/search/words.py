"""Splits text into words and tags as RediSearch does.

A looser match could make a client delete the wrong documents.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import filterfalse
from typing import Final

from raftkv.kv.state.system.indexes import Field, Schema

_STOP_WORDS: Final = """
a an and are as at be but by for if in into is it no not of on or such that the their then
there these they this to was will with
"""
# A line break is no separator: like other control characters, it is removed from its word.
_SEPARATING: Final = b" \t!\"#$%&'()*+,-./:;<=>?@[]^`{|}~"
_SEPARATORS: Final = re.escape(_SEPARATING.decode())
_LOWERED_AND_SPACED: Final = bytes.maketrans(_SEPARATING, b" " * len(_SEPARATING)).lower()
_CONTROLS: Final = bytes((*range(1, 9), *range(10, 32), 127))
_WORD: Final = re.compile(rf"(?:[^{_SEPARATORS}\\]++|\\.?)++", re.DOTALL)
_REMOVED: Final = re.compile(r"\\(\\)|[\x01-\x1f\x7f\\]")
ESCAPABLE: Final = r"[\t-\r -/:-@\[-`{-~]"
_ESCAPE: Final = re.compile(rf"\\({ESCAPABLE})")
_SPACE: Final = " \t\n\v\f\r"
_WINDOW: Final = 4096


def decoded(text: bytes) -> str:
    return text.decode("utf-8", "surrogateescape")


def encoded(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def lowered(text: str) -> str:
    """Convert each character by itself; `str.lower` treats a sigma at the end of a word apart."""
    return text.replace("\u03a3", "\u03c3").lower()


def unescaped(text: str) -> str:
    """Remove the backslashes before punctuation and white space in a query."""
    return "".join(_ESCAPE.split(text)) if "\\" in text else text


def stop_words_of(schema: Schema) -> frozenset[str]:
    given = schema.stop_words
    return frozenset(_STOP_WORDS.split() if given is None else map(lowered, map(decoded, given)))


def phrase_words(text: str) -> list[str]:
    """Return the words of a quoted text in a query."""
    return [unescaped(word) for word in _WORD.findall(lowered(text))]


def words_in(text: str, stop_words: frozenset[str]) -> Iterator[list[str]]:
    """Yield the words of a document's text up to its first zero byte, some at a time."""
    unfinished: list[str] = []
    text, start = text.partition("\0")[0], 0
    if len(text) <= _WINDOW and text.isascii() and "\\" not in text:
        spaced = text.encode().translate(_LOWERED_AND_SPACED, _CONTROLS).decode()
        yield [*filterfalse(stop_words.__contains__, spaced.split())]
        return
    while start < len(text):
        window = text[start : start + _WINDOW]
        if (len(window) - len(window.rstrip("\\"))) % 2:
            window = text[start : start + _WINDOW + 1]
        start += len(window)
        # Control characters at both ends make words there, which may be parts of longer ones.
        if unfinished or start < len(text):
            words = _split(f"\1{window}\1")
            unfinished.append(words[0])
            if len(words) == 1 and start < len(text):
                yield []
                continue
            words[0] = "".join(unfinished)
            unfinished = [words.pop()] if start < len(text) else []
        else:
            words = _split(window)
        yield [word for word in words if word and word not in stop_words]


def _split(text: str) -> list[str]:
    words: list[str] = _WORD.findall(lowered(text))
    if text.isprintable() and "\\" not in text:
        return words
    return "".join(filter(None, _REMOVED.split("\0".join(words)))).split("\0")


def folded(field: Field, tag: str) -> str:
    return tag if "CASESENSITIVE" in field.flags else lowered(tag)


def tags_in(field: Field, text: str) -> Iterator[list[str]]:
    """Yield the tags of a value, including empty ones, some at a time."""
    separator, start = field.separator.decode(), 0
    if not separator:
        yield [folded(field, text)]
        return
    while start <= len(text):
        end = text.find(separator, start + _WINDOW)
        end = len(text) if end < 0 else end
        yield [folded(field, tag.strip(_SPACE)) for tag in text[start:end].split(separator)]
        start = end + 1
