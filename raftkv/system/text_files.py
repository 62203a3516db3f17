"""Turns the bytes of every text file that people write into text.

A file is UTF-8, unless it begins with the byte order mark of UTF-16. Nothing is guessed.
"""

from __future__ import annotations

import re
from typing import Final

import webencodings

BYTE_ORDER_MARK: Final = "\ufeff"
LINE_END: Final = re.compile(r"\r\n|\r|\n")
SAVE_AS_UTF8: Final = "save the file as UTF-8"


def decode(data: bytes, errors: str = "strict") -> str:
    """Return the text without its byte order mark; `errors` is as for `bytes.decode`."""
    return webencodings.decode(data, webencodings.UTF8, errors)[0]


def encoding_of(head: bytes) -> tuple[str, bytes]:
    """Return the codec of a file that begins with `head`, and its byte order mark, if any."""
    encoding = webencodings.decode(head[:3], webencodings.UTF8, "ignore")[1].codec_info.name
    mark = BYTE_ORDER_MARK.encode(encoding)
    return encoding, mark if head.startswith(mark) else b""


def checked_text(data: bytes) -> str:
    """Decode a whole file that holds no binary data.

    Raises:
        ValueError: It has another encoding. The message is worded to follow the file's name.
    """
    try:
        text = decode(data)
    except UnicodeDecodeError as error:
        line = len(LINE_END.split(error.object[: error.start].decode(error.encoding)))
        raise ValueError(f"line {line} is not UTF-8; {SAVE_AS_UTF8}") from None
    if "\0" in text:
        raise ValueError(f"is not UTF-8; {SAVE_AS_UTF8}")
    return text


def why_not_plain(data: bytes) -> str:
    """Return what keeps OpenSSL or systemd from reading a text file, or an empty string."""
    if b"\0" in data:
        return f"is not UTF-8; {SAVE_AS_UTF8}"
    if has_bare_returns(data):
        return "has lines that end in a bare CR; save the file with LF line ends"
    return ""


def has_bare_returns(data: bytes) -> bool:
    """Whether a carriage return without a line feed stands before other text."""
    return re.search(rb"\r[^\r\n]", data) is not None
