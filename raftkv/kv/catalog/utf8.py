"""Quotes arguments in errors, and converts the texts of a result to valid UTF-8.

An error may quote a key or another argument, which can contain any bytes. Such a text holds
surrogate escapes, so that the client gets its bytes back. MessagePack strings must be UTF-8, so the
state hash, sessions and the logged results of scripts use the converted text instead.

The conversion is part of the log format. It leaves valid text unchanged, so it is idempotent.
"""

from __future__ import annotations

from typing import Any, Final

from raftkv.kv.catalog.databases import remove_prefixes
from raftkv.kv.catalog.opcodes import ErrorReply

QUOTED_BYTES_MAX: Final = 1024


def quoted(name: bytes, bytes_max: int = QUOTED_BYTES_MAX) -> str:
    """Decode an argument for an error text, and truncate a long one."""
    if len(name) > bytes_max:
        name = name[:bytes_max] + b"..."
    return name.decode("utf-8", "surrogateescape")


def utf8_text(text: str) -> str:
    """Remove database prefixes from a text, and replace any remaining invalid UTF-8 with U+FFFD."""
    if text.isascii():
        return text
    return remove_prefixes(text.encode("utf-8", "surrogateescape")).decode("utf-8", "replace")


def utf8_result(result: Any) -> Any:
    """Return a result with all its texts converted to valid UTF-8; the argument is not modified."""
    if type(result) is str:
        return utf8_text(result)
    if type(result) is ErrorReply:
        return ErrorReply(utf8_text(result.message))
    if isinstance(result, list) and not _is_ascii(result):
        return type(result)(map(utf8_result, result))
    return result


def _is_ascii(results: list[Any]) -> bool:
    """Whether a list has no error, and no text but ASCII."""
    for one in results:
        kind = type(one)
        if kind is bytes or kind is int:
            continue
        if kind is str:
            if not one.isascii():
                return False
        elif kind is ErrorReply or (isinstance(one, list) and not _is_ascii(one)):
            return False
    return True
