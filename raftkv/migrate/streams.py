"""Exports a stream as the commands that recreate it, with its groups and pending entries."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from raftkv import Client

Args = tuple[bytes, ...]

# Entries or pending entries per request.
_PAGE = 500


def commands_of(client: Client[bytes], key: bytes) -> Iterator[list[Args]]:
    """Yield batches of commands that recreate a stream, with the key argument omitted.

    Entries that are added during the export may or may not be included.
    """
    info = _fields(client.execute("XINFO", "STREAM", key))
    # The stream may be empty, and only XGROUP CREATE with MKSTREAM creates an empty one.
    yield [(b"XGROUP", b"CREATE", b"raftkv:import", b"0", b"MKSTREAM"),
           (b"XGROUP", b"DESTROY", b"raftkv:import")]  # fmt: skip
    start = b"-"
    while entries := client.execute("XRANGE", key, start, "+", "COUNT", _PAGE):
        yield [(b"XADD", id_, *fields) for id_, fields in entries]
        start = b"(" + entries[-1][0]
    last = max(info[b"last-generated-id"], start[1:] or b"0-0", key=_as_id)
    added = max(info[b"entries-added"], client.execute("XLEN", key))
    removed = info[b"max-deleted-entry-id"]
    yield [(b"XSETID", last, b"ENTRIESADDED", b"%d" % added, b"MAXDELETEDID", removed)]
    for group in map(_fields, client.execute("XINFO", "GROUPS", key)):
        yield from _group(client, key, group)


def _group(client: Client[bytes], key: bytes, group: dict[bytes, Any]) -> Iterator[list[Args]]:
    name = group[b"name"]
    read = group[b"entries-read"]
    made = (b"XGROUP", b"CREATE", name, group[b"last-delivered-id"])
    consumers = map(_fields, client.execute("XINFO", "CONSUMERS", key, name))
    yield [
        (*made, b"ENTRIESREAD", b"%d" % (-1 if read is None else read)),
        *((b"XGROUP", b"CREATECONSUMER", name, one[b"name"]) for one in consumers),
    ]
    start = b"-"
    while held := client.execute("XPENDING", key, name, start, "+", _PAGE):
        yield [
            (b"XCLAIM", name, consumer, b"0", id_, b"IDLE", b"%d" % idle_ms,
             b"RETRYCOUNT", b"%d" % times, b"FORCE", b"JUSTID")
            for id_, consumer, idle_ms, times in held
        ]  # fmt: skip
        start = b"(" + held[-1][0]


def _fields(reply: Any) -> dict[bytes, Any]:
    """Convert a RESP3 map or a flat RESP2 array to a dict."""
    pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True)
    return dict(pairs)


def _as_id(text: bytes) -> tuple[int, int]:
    ms, _, number = text.partition(b"-")
    return int(ms), int(number or 0)
