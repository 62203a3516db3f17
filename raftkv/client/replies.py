"""Converters from RESP replies to Python values.

The command builders select one per command. They accept both RESP2 and RESP3, and raise
`ProtocolError` for a reply of an unexpected type.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from raftkv.client.protocol import decode_text
from raftkv.errors import ProtocolError


def decoded(value: Any) -> Any:
    """Return `value` with all nested bytes decoded to `str`."""
    if isinstance(value, bytes):
        return decode_text(value)
    if isinstance(value, list | tuple | set):
        return type(value)([decoded(item) for item in value])
    if isinstance(value, dict):
        return {decoded(key): decoded(item) for key, item in value.items()}
    return value


def _unexpected(reply: object) -> ProtocolError:
    return ProtocolError(f"unexpected reply type: {reply!r:.200}")


def to_integer(reply: Any) -> int:
    if isinstance(reply, int):
        return int(reply)
    raise _unexpected(reply)


def to_bool(reply: Any) -> bool:
    return to_integer(reply) != 0


def to_bytes(reply: Any) -> bytes:
    if isinstance(reply, bytes):
        return reply
    raise _unexpected(reply)


def to_optional(reply: Any) -> bytes | None:
    return None if reply is None else to_bytes(reply)


def _items(reply: Any) -> list[Any]:
    if isinstance(reply, list):
        return reply
    raise _unexpected(reply)


def to_list(reply: Any) -> list[bytes]:
    return [to_bytes(item) for item in _items(reply)]


def to_optional_list(reply: Any) -> list[bytes | None]:
    return [to_optional(item) for item in _items(reply)]


def to_name(reply: Any) -> str:
    return decode_text(to_bytes(reply))


def to_nothing(reply: Any) -> None:
    """Check and discard a status reply such as OK."""
    to_bytes(reply)


def to_was_set(reply: Any) -> bool:
    """Return False for nil and True for any other reply."""
    return to_optional(reply) is not None


def to_decimal(reply: Any) -> float:
    return float(reply) if isinstance(reply, float | int) else float(to_bytes(reply))


def _page(reply: Any) -> tuple[int, Any]:
    if isinstance(reply, list) and len(reply) == 2:
        return int(to_bytes(reply[0])), reply[1]
    raise _unexpected(reply)


def to_page(reply: Any) -> tuple[int, list[bytes]]:
    """Convert a SCAN reply to a cursor and a list of keys."""
    cursor, items = _page(reply)
    return cursor, to_list(items)


def to_optional_integer(reply: Any) -> int | None:
    return None if reply is None else to_integer(reply)


def to_optional_decimal(reply: Any) -> float | None:
    return None if reply is None else to_decimal(reply)


def to_optional_decimals(reply: Any) -> list[float | None]:
    return [to_optional_decimal(item) for item in _items(reply)]


def to_bools(reply: Any) -> list[bool]:
    return [to_bool(item) for item in _items(reply)]


def to_members(reply: Any) -> set[bytes]:
    """Convert a RESP3 set or a RESP2 array to a Python set."""
    return set(to_list(reply))


def to_popped(reply: Any) -> tuple[bytes, bytes] | None:
    """Convert a (key, element) reply or nil."""
    if reply is None:
        return None
    key, element = to_list(reply)
    return key, element


def to_popped_member(reply: Any) -> tuple[bytes, bytes, float] | None:
    """Convert a (key, member, score) reply or nil."""
    if reply is None:
        return None
    key, member, score = _items(reply)
    return to_bytes(key), to_bytes(member), to_decimal(score)


def to_fields(reply: Any) -> dict[bytes, bytes]:
    """Convert a RESP3 map or a flat RESP2 array to a dict."""
    if isinstance(reply, dict):
        return {to_bytes(field): to_bytes(value) for field, value in reply.items()}
    flat = to_list(reply)
    return dict(zip(flat[::2], flat[1::2], strict=True))


def to_scores(reply: Any) -> list[tuple[bytes, float]]:
    """Convert members and scores, given as RESP3 pairs or a flat RESP2 array."""
    items = _items(reply)
    if items and isinstance(items[0], list):
        return [(to_bytes(member), to_decimal(score)) for member, score in items]
    return [
        (to_bytes(member), to_decimal(score))
        for member, score in zip(items[::2], items[1::2], strict=True)
    ]


def to_fields_page(reply: Any) -> tuple[int, dict[bytes, bytes]]:
    """Convert a cursor and one page of hash fields."""
    cursor, items = _page(reply)
    return cursor, to_fields(items)


def to_scores_page(reply: Any) -> tuple[int, list[tuple[bytes, float]]]:
    """Convert a cursor and one page of members with scores."""
    cursor, items = _page(reply)
    return cursor, to_scores(items)


def to_entries(reply: Any) -> list[tuple[bytes, dict[bytes, bytes]]]:
    """Convert stream entries; a pending entry that was deleted has no fields."""
    return [(to_bytes(name), to_fields(fields or [])) for name, fields in _items(reply)]


def to_streams(reply: Any) -> list[list[Any]]:
    """Convert the entries of several streams, given as a RESP3 map, RESP2 pairs or nil."""
    pairs = reply.items() if isinstance(reply, dict) else _items(reply or [])
    return [[to_bytes(key), to_entries(entries)] for key, entries in pairs]


def to_seconds(reply: Any) -> float:
    """Convert the seconds and microseconds of a TIME reply."""
    seconds, microseconds = to_list(reply)
    return int(seconds) + int(microseconds) / 1e6


def to_info(reply: Any) -> dict[str, str]:
    """Return the fields of an INFO text, without its section titles."""
    fields: dict[str, str] = {}
    for line in decode_text(to_bytes(reply)).splitlines():
        name, colon, value = line.partition(":")
        if colon and not line.startswith("#"):
            fields[name] = value
    return fields


def to_mapping(reply: Any) -> dict[str, Any]:
    """Convert a RESP3 map or a flat RESP2 array, decoding keys and values."""
    if isinstance(reply, dict):
        pairs: Iterable[tuple[Any, Any]] = reply.items()
    elif isinstance(reply, list) and len(reply) % 2 == 0:
        pairs = zip(reply[::2], reply[1::2], strict=True)
    else:
        raise _unexpected(reply)
    return {decode_text(to_bytes(key)): decoded(value) for key, value in pairs}
