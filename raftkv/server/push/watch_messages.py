"""Encodes watch messages as RESP3 pushes or RESP2 Pub/Sub messages.

    RESP3   push:  "kv-watch", number, kind, revision, ...
    RESP2   array: "message", "kv-watch:<number>", [kind, revision, ...]

`kind` is `events` (followed by a list of events), `progress` (followed by nothing), or `compacted`
(followed by the revision up to which everything was delivered).

An event is an array: action (`put`, `delete`, `expire`), key, type, string value, deadline in Unix
milliseconds or 0, create revision, version, and the previous string value if requested. For a
removed key, the fields of the new value are null or 0. Values of collections are never sent; the
client must read them. The same holds for all values of a message that would be too large, since a
short request can change gigabytes.

Layout: docs/reference/commands.md.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.databases import client_name
from raftkv.kv.state.entries import VALUE, Value, is_string
from raftkv.kv.state.history.history import Change
from raftkv.kv.state.wall_time import to_wall_time
from raftkv.resp.encoder import NULL_2, NULL_3, encode_bulk

_ACTIONS: Final = tuple(map(encode_bulk, (b"put", b"delete", b"expire")))
_PUSH: Final = b">%d\r\n$8\r\nkv-watch\r\n:%d\r\n"
_MESSAGE: Final = b"*3\r\n$7\r\nmessage\r\n%b*%d\r\n"


class EventCache:
    """Caches the encoded events of one revision, so that watches with equal options share them."""

    __slots__ = ("_encoded", "_wall_offset_ms")

    def __init__(self, wall_offset_ms: int) -> None:
        self._wall_offset_ms = wall_offset_ms
        self._encoded: dict[tuple[bytes, int, bool, bool], bytes] = {}

    def of(self, change: Change, protocol: int, *, values: bool, previous: bool) -> bytes:
        """Return one encoded event, optionally with the new and the previous value."""
        name = (change[2], protocol, values, previous)
        data = self._encoded.get(name)
        if data is None:
            data = _encode_event(
                change, protocol, self._wall_offset_ms, values=values, previous=previous
            )
            self._encoded[name] = data
        return data


def encode_changes(
    protocol: int,
    number: int,
    changes: list[Change],
    bodies: EventCache,
    *,
    previous: bool,
    bytes_max: int,
) -> list[bytes]:
    """Encode the changes of one revision as a message, in parts shared between watches.

    Args:
        protocol: RESP version, 2 or 3.
        number: The watch's number.
        changes: One or more changes, all of the same revision.
        bodies: The cache of encoded events for that revision.
        previous: Whether to include previous values.
        bytes_max: If the values exceed this size in total, all are omitted.
    """
    values = _values_bytes(changes, previous=previous) <= bytes_max
    parts = [_head(protocol, number, 3), b"$6\r\nevents\r\n:%d\r\n*%d\r\n"]
    parts[1] %= (changes[0][0], len(changes))
    previous = previous and values
    parts += [bodies.of(one, protocol, values=values, previous=previous) for one in changes]
    return parts


def encode_progress(protocol: int, number: int, revision: int) -> bytes:
    """Encode the message that everything up to `revision` has been delivered."""
    return _head(protocol, number, 2) + b"$8\r\nprogress\r\n:%d\r\n" % revision


def encode_compacted(protocol: int, number: int, oldest: int, *, reached: int) -> bytes:
    """Encode the message that ends a watch because revisions it needed were compacted.

    It holds the oldest available revision and the last one delivered.
    """
    body = b"$9\r\ncompacted\r\n:%d\r\n:%d\r\n" % (oldest, reached)
    return _head(protocol, number, 3) + body


def _head(protocol: int, number: int, count: int) -> bytes:
    """Encode the part of a message that precedes its kind."""
    if protocol == 3:
        return _PUSH % (count + 2, number)
    return _MESSAGE % (encode_bulk(b"kv-watch:%d" % number), count)


def _values_bytes(changes: list[Change], *, previous: bool) -> int:
    size = 0
    for _, _, _, before, after in changes:
        if after is not None and is_string(after[VALUE]):
            size += len(after[VALUE])
        if previous and before is not None and is_string(before[VALUE]):
            size += len(before[VALUE])
    return size


def _encode_event(
    change: Change, protocol: int, offset_ms: int, *, values: bool, previous: bool
) -> bytes:
    _, kind, key, before, after = change
    null = NULL_3 if protocol == 3 else NULL_2
    parts = [b"*8\r\n", _ACTIONS[kind], encode_bulk(client_name(key))]
    if after is None:
        parts += (null, null, b":0\r\n:0\r\n:0\r\n")
    else:
        value, deadline_ms, create_revision, _, version = after
        deadline_ms = to_wall_time(deadline_ms, offset_ms)
        parts.append(encode_bulk((value if type(value) is str else "string").encode()))
        parts.append(_encode_string(value, null) if values else null)
        parts.append(b":%d\r\n:%d\r\n:%d\r\n" % (deadline_ms, create_revision, version))
    parts.append(null if before is None or not previous else _encode_string(before[VALUE], null))
    return b"".join(parts)


def _encode_string(value: Value, null: bytes) -> bytes:
    return encode_bulk(bytes(value)) if is_string(value) else null
