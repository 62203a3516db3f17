"""Reads commands from a file or pipe.

Each line is yielded as soon as it has arrived. Unless the text is UTF-16, all bytes are kept, so
that values may be binary. A lone CR counts as a line ending only if the first line ends with one.
"""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Iterator
from functools import partial
from itertools import chain

from raftkv.client.protocol import encode_text
from raftkv.errors import RaftKvError
from raftkv.resp.inline import UnbalancedQuotesError, split_inline
from raftkv.system.text_files import BYTE_ORDER_MARK, SAVE_AS_UTF8, encoding_of

_CHUNK_BYTES = 64 * 1024
_LINE_END = re.compile("[\r\n]")


def read_lines(stream: io.BufferedIOBase) -> Iterator[str]:
    """Yield the lines; a line that ends in CR LF keeps its CR.

    Raises:
        RaftKvError: The text is not valid in its encoding.
    """
    pieces: list[str] = []
    line_ends = ""
    for text in _decoded(stream):
        position = 0
        for found in _LINE_END.finditer(text):
            if not line_ends:
                first = "".join(pieces) + text[: found.start()]
                is_return = found[0] == "\r" and not text.startswith("\n", found.end())
                line_ends = "\r\n" if is_return and _is_complete(first) else "\n"
            if found[0] in line_ends:
                yield _line([*pieces, text[position : found.start()]])
                pieces, position = [], found.end()
        pieces.append(text[position:])
    yield _line(pieces)


def _line(pieces: list[str]) -> str:
    # Concatenated files may have a byte order mark in the middle.
    line = "".join(pieces).lstrip(BYTE_ORDER_MARK)
    # No command's name has a zero byte, but every letter in another wide encoding does.
    if "\0" in line[:2]:
        raise RaftKvError(f"the input is not UTF-8, so the rest of it was not run; {SAVE_AS_UTF8}")
    return line


def _is_complete(line: str) -> bool:
    """Whether a line has balanced quotes or is a comment."""
    try:
        split_inline(encode_text(line))
    except UnbalancedQuotesError:
        return line.lstrip(BYTE_ORDER_MARK).lstrip().startswith("#")
    return True


def _decoded(stream: io.BufferedIOBase) -> Iterator[str]:
    chunks = iter(partial(stream.read1, _CHUNK_BYTES), b"")
    head = stream.read(3)
    encoding, _ = encoding_of(head)
    errors = "surrogateescape" if encoding == "utf-8" else "strict"
    try:
        yield from codecs.iterdecode(chain([head], chunks), encoding, errors)
    except UnicodeDecodeError as error:
        raise RaftKvError(
            f"the input is not valid {encoding.upper()} ({error.reason}), so the rest of it was "
            f"not run; {SAVE_AS_UTF8}"
        ) from None
