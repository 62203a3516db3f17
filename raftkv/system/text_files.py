"""Turns the bytes of every text file that people write into text.

A file is UTF-8, unless it begins with the byte order mark of UTF-16. Nothing is guessed.
"""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path
from typing import Final

import webencodings

BYTE_ORDER_MARK: Final = "\ufeff"
LINE_END: Final = re.compile(r"\r\n|\r|\n")
SAVE_AS_UTF8: Final = "save the file as UTF-8"

# Letters in UTF-16 or UTF-32. Random bytes do not have so many in a row.
_WIDE_LETTERS: Final = re.compile(rb"(?:[ -~]\0{1,3}){6}")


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


def why_wide(data: bytes) -> str:
    """Return the message for bytes that were taken for UTF-8 but are wider, or else ""."""
    return f"is not UTF-8; {SAVE_AS_UTF8}" if _WIDE_LETTERS.search(data) else ""


def why_not_plain(data: bytes) -> str:
    """Like `why_wide`, and also for text with old line ends. Binary data gives ""."""
    if re.search(rb"\r[^\r\n\0]", data) and "\ufffd" not in data.decode(errors="replace"):
        return why_wide(data) or "has a bare CR as a line end; save the file with LF line ends"
    return why_wide(data)


def first_not_plain(*paths: str | Path | None) -> str:
    """After a library has refused one of these files, name it and `why_not_plain`, or return ""."""
    for path in filter(os.path.isfile, filter(None, paths)):
        with contextlib.suppress(OSError):
            if why := why_not_plain(Path(path).read_bytes()):
                return f"{path}: {why}"
    return ""
