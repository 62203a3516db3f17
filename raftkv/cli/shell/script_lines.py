"""Reads commands from a file or pipe, detecting the text encoding and line endings.

Each line is yielded as soon as it has arrived. Unless UTF-16 or UTF-32 is detected, all bytes are
kept, so that values may be binary. A lone CR counts as a line ending only if the first line ends
with one.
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

_CHUNK_BYTES = 64 * 1024
_HEAD_BYTES = 4
# A byte order mark, or the zero bytes of an ASCII character. The first match counts.
_ENCODINGS = {
    rb"\xff\xfe\0\0|\0\0\xfe\xff": "utf-32",
    rb"\xff\xfe|[^\0]\0[^\0]\0": "utf-16-le",
    rb"\xfe\xff|\0[^\0]\0[^\0]": "utf-16-be",
}
_BYTE_ORDER_MARK = "\ufeff"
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
                # Concatenated files may have a byte order mark in the middle.
                yield "".join([*pieces, text[position : found.start()]]).lstrip(_BYTE_ORDER_MARK)
                pieces, position = [], found.end()
        pieces.append(text[position:])
    yield "".join(pieces).lstrip(_BYTE_ORDER_MARK)


def _is_complete(line: str) -> bool:
    """Whether a line has balanced quotes or is a comment."""
    try:
        split_inline(encode_text(line))
    except UnbalancedQuotesError:
        return line.lstrip(_BYTE_ORDER_MARK).lstrip().startswith("#")
    return True


def _decoded(stream: io.BufferedIOBase) -> Iterator[str]:
    chunks = iter(partial(stream.read1, _CHUNK_BYTES), b"")
    head = b""
    while len(head) < _HEAD_BYTES and (chunk := next(chunks, b"")):
        head += chunk
    encoding = next((name for sign, name in _ENCODINGS.items() if re.match(sign, head)), "utf-8")
    errors = "surrogateescape" if encoding == "utf-8" else "strict"
    try:
        yield from codecs.iterdecode(chain([head], chunks), encoding, errors)
    except UnicodeDecodeError as error:
        raise RaftKvError(
            f"the input is not valid {encoding.upper()} ({error.reason}), so the rest of it was "
            "not run; save the file as UTF-8"
        ) from None
