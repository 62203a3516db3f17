"""Keys, values and errors as printable text or as JSON.

In JSON, keys and values are strings if they are valid UTF-8, and `{"base64": ...}` otherwise.
"""

from __future__ import annotations

import base64
import zlib
from typing import Any
from urllib.parse import quote_from_bytes

from raftkv.errors import IndefiniteError, RaftKvError

_LABEL_BYTES_MAX = 100


def prefix_label(prefix: bytes, kept: str = ":/{}@") -> str:
    """Percent-encode a key prefix for monitoring; a long one is cut and ends with its checksum."""
    label = quote_from_bytes(prefix[:_LABEL_BYTES_MAX], kept)
    return label if len(prefix) <= _LABEL_BYTES_MAX else f"{label}...{zlib.crc32(prefix):08x}"


def printable(value: bytes, kept: str = "\t") -> str:
    """Decode bytes, escaping the non-printable characters that are not in `kept`."""
    return "".join(
        char if char.isprintable() or char in kept else f"\\x{ord(char):02x}"
        for char in value.decode("utf-8", "backslashreplace")
    )


def count_of(number: int, unit: str) -> str:
    """Format a count with its noun, such as `1 node` or `3 nodes`."""
    return f"{number} {unit}" if number == 1 else f"{number} {unit}s"


def as_json(value: Any) -> Any:
    """Convert a value to a JSON-serializable form."""
    if isinstance(value, bytes):
        try:
            return value.decode("utf-8")
        except UnicodeDecodeError:
            return {"base64": base64.b64encode(value).decode("ascii")}
    if isinstance(value, dict):
        return {_json_key(key): as_json(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [as_json(item) for item in value]
    if isinstance(value, RaftKvError):
        return error_json(value)
    return value


def _json_key(key: Any) -> str:
    if isinstance(key, bytes):
        return key.decode("utf-8", "backslashreplace")
    return str(key)


def error_json(error: BaseException) -> dict[str, Any]:
    """Return the JSON form of an error."""
    return {
        "error": str(error),
        "type": type(error).__name__,
        "definite": not isinstance(error, IndefiniteError),
    }
