"""Streams in exports and imports: built from a cluster's replies, and written as commands."""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any

from raftkv import Client
from raftkv.kv.algorithms.persistent_list import leaves
from raftkv.kv.commands.streams.group_value import FIRST_RELEASED, Delivery, Group
from raftkv.kv.commands.streams.packing import LOWEST, Id, StreamEntry, unpack_all
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.rdb.dump_restore import VERSION_OF_IMPORTS, seal
from raftkv.kv.rdb.listpack import AMBIGUOUS_LENGTHS
from raftkv.kv.rdb.streams import StoredGroup, StoredStream, build_stream
from raftkv.kv.rdb.writer import write_value
from raftkv.migrate.redis_records import Command


def stream_of(info: dict[bytes, Any]) -> Stream:
    """Build a stream from the reply to XINFO STREAM FULL."""
    return build_stream(stored_stream(info))


def stored_stream(info: dict[bytes, Any]) -> StoredStream:
    groups = [
        StoredGroup(
            group[b"name"],
            id_of(group[b"last-delivered-id"]),
            group[b"entries-read"],
            {one[b"name"]: one[b"seen-time"] for one in group[b"consumers"]},
            [Delivery(*id_of(id_), *rest) for id_, *rest in _pending_rows(group)],
        )
        for group in info[b"groups"]
    ]
    entries = [(*id_of(id_), tuple(fields)) for id_, fields in info[b"entries"]]
    last, removed = id_of(info[b"last-generated-id"]), id_of(info[b"max-deleted-entry-id"])
    return StoredStream(last, info[b"entries-added"], removed, entries, groups)


def _pending_rows(group: dict[bytes, Any]) -> list[Any]:
    """Return a group's pending entries. No reply has the order of release, so that is by id."""
    rows: list[Any] = group[b"pending"]
    if not group.get(b"nacked-count"):
        return rows
    # A consumer may have the empty name too.
    owned = {row[0] for one in group[b"consumers"] if not one[b"name"] for row in one[b"pending"]}
    return [
        (id_, owner, since_ms if owner or id_ in owned else FIRST_RELEASED + place, times)
        for place, (id_, owner, since_ms, times) in enumerate(rows)
    ]


def stream_pages(client: Client[bytes], key: bytes, count: int) -> Iterator[list[Any]]:
    """Assemble the argument of `stream_of`. It is alone on the last page; the others are empty."""
    info = client.execute("XINFO", "STREAM", key, "FULL", "COUNT", 1)
    entries = info[b"entries"]
    while len(entries) < info[b"length"] and (
        page := client.execute("XRANGE", key, b"(" + entries[-1][0], "+", "COUNT", count)
    ):
        entries += page
        yield []
    for group in info[b"groups"]:
        yield from _pending_pages(client, key, group, count)
    yield [info]


def _pending_pages(
    client: Client[bytes], key: bytes, group: dict[bytes, Any], count: int
) -> Iterator[list[Any]]:
    """Complete the pending entries of a group, and those of its consumer with an empty name."""
    name, pending, consumers = group[b"name"], group[b"pending"], group[b"consumers"]
    unnamed: list[Any] = next((one[b"pending"] for one in consumers if not one[b"name"]), [])
    known = next((row for one in consumers for row in one[b"pending"]), None)
    while len(pending) < group[b"pel-count"]:
        # XPENDING has only idle times. Pages overlap by one entry, which gives the node's time.
        start, _, since_ms, _ = pending[-1]
        page = client.execute("XPENDING", key, name, start, "+", count + 1)
        if len(page) < 2:
            break
        now_ms = since_ms + page[0][2]
        if page[0][2] < 0 and known:
            # A released entry has no idle time, so ask for that of another.
            for _, _, idle_ms, _ in client.execute("XPENDING", key, name, known[0], known[0], 1):
                now_ms = known[1] + idle_ms
        for id_, owner, idle_ms, times in page[1:]:
            since_ms = max(now_ms - idle_ms, 0)
            pending.append((id_, owner, since_ms, times))
            if not owner and idle_ms >= 0:
                unnamed.append((id_, since_ms, times))
        yield []


def id_of(text: bytes) -> Id:
    ms, _, number = text.partition(b"-")
    return int(ms), int(number or 0)


def has_pending_after_end(stream: Stream) -> bool:
    """Whether XSETID has moved the last id below a pending one, which `commands_of` omits."""
    return any(one[:2] > stream.last for group in stream.groups.values() for one in _pending(group))


def has_ambiguous_item(stream: Stream) -> bool:
    """Whether a field or value has no RDB encoding that all releases of Redis read."""
    return any(len(item) in AMBIGUOUS_LENGTHS for entry in _entries(stream) for item in entry[2])


def commands_of(stream: Stream) -> Iterator[Command]:
    """Yield the commands that recreate a stream, with the key argument omitted."""
    # XCLAIM ignores an id without an entry, so a deleted entry that is pending gets a placeholder.
    pending = {one[:2] for group in stream.groups.values() for one in _pending(group)}
    if pending:
        pending.difference_update(entry[:2] for entry in _entries(stream))
    deleted = sorted(id_ for id_ in pending if id_ <= stream.last)
    # The stream may be empty, and only XGROUP CREATE with MKSTREAM creates an empty one.
    yield (b"XGROUP", b"CREATE", b"raftkv:import", b"0", b"MKSTREAM")
    yield (b"XGROUP", b"DESTROY", b"raftkv:import")
    placeholders: Iterator[StreamEntry] = ((*id_, (b"deleted", b"")) for id_ in deleted)
    for ms, number, fields in heapq.merge(_entries(stream), placeholders):
        yield (b"XADD", b"%d-%d" % (ms, number), *fields)
    yield _set_id(stream, max(stream.added, stream.length + len(deleted)))
    for name, group in sorted(stream.groups.items()):
        read = -1 if group.read is None else group.read
        yield (b"XGROUP", b"CREATE", name, b"%d-%d" % group.last, b"ENTRIESREAD", b"%d" % read)
        yield from ((b"XGROUP", b"CREATECONSUMER", name, one) for one in sorted(group.consumers))
        owned = (one for one in _pending(group) if not one.is_released)
        for ms, number, consumer, since_ms, times in owned:
            yield (
                b"XCLAIM", name, consumer, b"0", b"%d-%d" % (ms, number), b"TIME", b"%d" % since_ms,
                b"RETRYCOUNT", b"%d" % times, b"FORCE", b"JUSTID",
            )  # fmt: skip
        for ms, number, _, _, times in group.released():
            yield (
                b"XNACK", name, b"FAIL", b"IDS", b"1", b"%d-%d" % (ms, number),
                b"RETRYCOUNT", b"%d" % times, b"FORCE",
            )  # fmt: skip
    if deleted:
        # Unlike XDEL, trimming leaves a greatest deleted id of 0-0, which XSETID cannot restore.
        inner = (id_ for id_ in deleted if stream.length and id_ > stream.first)
        yield from ((b"XDEL", b"%d-%d" % id_) for id_ in inner)
        yield (b"XTRIM", b"MAXLEN", b"%d" % stream.length)
        yield _set_id(stream, stream.added)


def commands_of_stored(stream: StoredStream) -> Iterator[Command]:
    """Yield the commands that recreate a stream of an RDB source, without its key.

    The consumer groups come first, as a RESTORE: they are small, and only a dump captures all their
    state.
    """
    empty = StoredStream(LOWEST, 0, LOWEST, [], stream.groups)
    payload = seal(write_value(build_stream(empty)), VERSION_OF_IMPORTS)
    yield b"RESTORE", b"0", payload, b"REPLACE"
    for ms, number, args in stream.entries:
        yield b"XADD", b"%d-%d" % (ms, number), *args
    added, removed = b"%d" % stream.added, b"%d-%d" % stream.removed
    yield b"XSETID", b"%d-%d" % stream.last, b"ENTRIESADDED", added, b"MAXDELETEDID", removed


def flat_commands(commands: Sequence[Command]) -> list[bytes]:
    """Flatten commands, as of a stream or a transaction, prefixing each with its length."""
    return [arg for command in commands for arg in (b"%d" % len(command), *command)]


def commands_in(items: list[bytes]) -> list[Command]:
    """Split the output of `flat_commands` back into commands."""
    commands: list[Command] = []
    position = 0
    while position < len(items):
        end = position + 1 + int(items[position])
        commands.append(tuple(items[position + 1 : end]))
        position = end
    return commands


def with_key(command: Command, key: bytes) -> Command:
    """Insert the key into a command, after the subcommand if there is one."""
    index = 2 if command[0].upper() == b"XGROUP" else 1
    return (*command[:index], key, *command[index:])


def _set_id(stream: Stream, added: int) -> Command:
    last, removed = b"%d-%d" % stream.last, b"%d-%d" % min(stream.removed, stream.last)
    return (b"XSETID", last, b"ENTRIESADDED", b"%d" % added, b"MAXDELETEDID", removed)


def _entries(stream: Stream) -> Iterator[StreamEntry]:
    return chain.from_iterable(map(unpack_all, leaves(stream.root)))


def _pending(group: Group) -> Iterator[Delivery]:
    return chain.from_iterable(leaves(group.pending))
