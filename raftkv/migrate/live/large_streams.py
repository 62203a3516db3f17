"""Keeps a large stream equal at the target, at a cost that does not depend on its length.

Entries never change, so it is enough to add the new ones, to remove those that the source has
removed, and to repeat the changes of the consumer groups.

Invariant: up to its last id, the target has every entry that the source has. So the streams have
equal entries once they have equal lengths.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Sequence
from itertools import batched
from typing import Any, Final, NamedTuple

from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.commands.streams.group_value import Delivery
from raftkv.kv.commands.streams.packing import LOWEST, Id, StreamEntry
from raftkv.kv.rdb.streams import StoredGroup, StoredStream
from raftkv.migrate.redis_records import BATCH_BYTES, Command
from raftkv.migrate.streams import id_of, stored_stream

type Run = Callable[[Sequence[Command]], list[Any]]

_PAGE_ENTRIES: Final = 2000
_FIRST_PENDING: Final = 16
_NO_GROUP: Final = StoredGroup(b"", LOWEST, None, {}, [])


class Head(NamedTuple):
    """A stream at one moment. Of its entries, `stream` has only the first."""

    stream: StoredStream
    length: int
    expires_at_ms: int


class UnequalError(RaftKvError):
    """The target's stream is not what it should be."""


class LargeStream:
    """One stream, with functions that read the source, and read and write the target."""

    def __init__(self, key: bytes, source: Run, target: Run, write: Run) -> None:
        self._key = key
        self._source, self._target, self._write = source, target, write
        self._copied: Head | None = None
        self._newest: StreamEntry | None = None
        self._pending_count = _FIRST_PENDING
        self._page_entries = 1

    def update(self, size_bytes: int, *, is_named: bool) -> None:
        """Make the target's stream equal to the source's. Only groups change without `is_named`.

        Raises:
            UnequalError: The target cannot hold the stream.
        """
        head = self._read_head()
        if head is None or (head == self._copied and not is_named):
            return  # A stream that has just gone will be named.
        self._page_entries = min(1 + BATCH_BYTES * head.length // size_bytes, _PAGE_ENTRIES)
        before, self._copied = self._copied, None
        try:
            self._advance(before if before and self._continues(before, head) else None, head)
        except UnequalError:
            if before is None:
                raise
            self._advance(None, head)
        self._copied = head

    def lacks_entries(self) -> bool:
        """Compare the entries that have been copied, and that the source still has.

        If one differs, the next update copies the whole stream.
        """
        last = self._copied.stream.last if self._copied else LOWEST
        for page in batched(self._entries(self._source, LOWEST, last), _PAGE_ENTRIES, strict=False):
            copies = self._entries(self._target, page[0][:2], page[-1][:2], is_open=False)
            self._write([])  # It raises if a switch has run out of time.
            if not set(page).issubset(copies):
                self._copied = None
                return True
        return False

    def _read_head(self) -> Head | None:
        while True:
            count = b"%d" % self._pending_count
            asked = (b"XINFO", b"STREAM", self._key, b"FULL", b"COUNT", count)
            info, deadline = self._source([asked, (b"PEXPIRETIME", self._key)])
            if isinstance(info, CommandError):
                if str(info).startswith(("WRONGTYPE", "ERR no such key")):
                    return None
                raise UnequalError(str(info))
            if info.get(b"pids-tracked"):
                raise UnequalError("it has idempotent producers (IDMP)")
            pending = max((group[b"pel-count"] for group in info[b"groups"]), default=0)
            is_whole = pending <= self._pending_count
            self._pending_count = _FIRST_PENDING + pending + pending // 8
            if is_whole:
                del info[b"entries"][1:]
                return Head(stored_stream(info), info[b"length"], max(deadline, 0))

    def _continues(self, before: Head, head: Head) -> bool:
        """Whether this is still the stream that was copied, and not another under its name."""
        old, new = before.stream, head.stream
        if new.last < old.last or new.added < old.added or new.removed < old.removed:
            return False
        first = new.entries[0] if new.entries else None
        if first and first[:2] <= old.last and self._entry(self._target, first[:2]) != first:
            return False
        newest = self._newest
        if newest is None or first is None or newest < first:
            return True
        found = self._entry(self._source, newest[:2])
        return found == newest or (found is None and newest[:2] <= new.removed)

    def _advance(self, before: Head | None, head: Head) -> None:
        key, stream = self._key, head.stream
        if before is None:
            self._newest = None
            created = (b"XGROUP", b"CREATE", key, b"raftkv:import", b"0", b"MKSTREAM")
            self._send([(b"DEL", key), created, (b"XGROUP", b"DESTROY", key, b"raftkv:import")])
        self._add_entries(before.stream.last if before else LOWEST, stream)
        # The groups come before the trim, because only an existing entry can be claimed.
        changes = [*_group_changes(key, before.stream.groups if before else [], stream.groups)]
        first = (b"MINID", _text(stream.entries[0][:2])) if stream.entries else (b"MAXLEN", b"0")
        *_, length = self._send([*changes, (b"XTRIM", key, *first), (b"XLEN", key)])
        if length > head.length:
            length -= self._remove_deleted(stream.removed, length - head.length)
        if length != head.length and not self._has_shrunk_since(head):
            raise UnequalError(f"it has {length} entries at the target, and not {head.length}")
        self._send([*_positions(key, head)])

    def _add_entries(self, after: Id, stream: StoredStream) -> None:
        """Add the new entries, and a placeholder for each deleted one that is pending."""
        pending = {one[:2] for group in stream.groups for one in group.pending if one[:2] > after}
        placeholders = [(*id_, ()) for id_ in sorted(pending)]
        entries = self._entries(self._source, after, stream.last)
        # An entry comes before its own placeholder, which is then left out.
        merged = heapq.merge(entries, placeholders, key=lambda entry: entry[:2])
        for page in batched(merged, self._page_entries, strict=False):
            commands: list[Command] = []
            for entry in page:
                if entry[:2] > after:
                    after, self._newest = entry[:2], entry if entry[2] else self._newest
                    fields = entry[2] or (b"deleted", b"")
                    commands.append((b"XADD", self._key, _text(after), *fields))
            self._send(commands)

    def _remove_deleted(self, newest: Id, count: int) -> int:
        """Find about `count` entries up to `newest` that only the target has, and delete them."""
        end, removed = _text(newest), 0
        while removed < count:
            asked = (b"XREVRANGE", self._key, end, b"-", b"COUNT", b"%d" % self._page_entries)
            ids = [id_of(row[0]) for row in _checked(self._target([asked]))[0]]
            if not ids:
                break
            kept = self._entries(self._source, ids[-1], ids[0], is_open=False)
            if gone := set(ids).difference(entry[:2] for entry in kept):
                removed += self._send([(b"XDEL", self._key, *map(_text, gone))])[0]
            end = b"(" + _text(ids[-1])
        return removed

    def _has_shrunk_since(self, head: Head) -> bool:
        now = self._read_head()
        return now is None or now.stream.added - now.length != head.stream.added - head.length

    def _entries(
        self, run: Run, start: Id, end: Id, *, is_open: bool = True
    ) -> Iterator[StreamEntry]:
        """Yield the entries up to `end`; with `is_open`, without the one at `start`."""
        while start < end or (start == end and not is_open):
            bounds = b"(" * is_open + _text(start), _text(end)
            (rows,) = run([(b"XRANGE", self._key, *bounds, b"COUNT", b"%d" % self._page_entries)])
            if isinstance(rows, CommandError):
                raise UnequalError(str(rows))
            yield from ((*id_of(id_), tuple(fields)) for id_, fields in rows)
            if len(rows) < self._page_entries:
                return
            start, is_open = id_of(rows[-1][0]), True

    def _entry(self, run: Run, id_: Id) -> StreamEntry | None:
        return next(self._entries(run, id_, id_, is_open=False), None)

    def _send(self, commands: list[Command]) -> list[Any]:
        replies = _checked(self._write(commands))
        if [] in replies:
            raise UnequalError("a pending entry cannot be claimed at the target")
        return replies


def _checked(replies: list[Any]) -> list[Any]:
    for reply in replies:
        if isinstance(reply, CommandError):
            raise UnequalError(str(reply))
    return replies


def _group_changes(
    key: bytes, before: list[StoredGroup], after: list[StoredGroup]
) -> Iterator[Command]:
    """Yield the commands that turn some groups into others, except for their positions."""
    old_groups = {group.name: group for group in before}
    for group in after:
        name = group.name
        if (old := old_groups.pop(name, _NO_GROUP)) is _NO_GROUP:
            yield b"XGROUP", b"CREATE", key, name, b"0"
        for consumer in group.consumers.keys() - old.consumers.keys():
            yield b"XGROUP", b"CREATECONSUMER", key, name, consumer
        held = {one[:2]: _essence(one) for one in old.pending}
        for one in group.pending:
            if held.pop(one[:2], None) != _essence(one):
                yield _claim(key, name, one)
        for ids in batched(held, _PAGE_ENTRIES, strict=False):
            yield b"XACK", key, name, *map(_text, ids)
        for consumer in old.consumers.keys() - group.consumers.keys():
            yield b"XGROUP", b"DELCONSUMER", key, name, consumer
    yield from ((b"XGROUP", b"DESTROY", key, name) for name in old_groups)


def _essence(one: Delivery) -> Delivery:
    """Drop the place of a released entry, which no reply shows."""
    return one._replace(since_ms=max(one.since_ms, -1))


def _claim(key: bytes, group: bytes, one: Delivery) -> Command:
    id_, times = _text(one[:2]), (b"RETRYCOUNT", b"%d" % one.times, b"FORCE")
    if one.is_released:
        return b"XNACK", key, group, b"FAIL", b"IDS", b"1", id_, *times
    since = b"TIME", b"%d" % one.since_ms
    return b"XCLAIM", key, group, one.consumer, b"0", id_, *since, *times, b"JUSTID"


def _positions(key: bytes, head: Head) -> Iterator[Command]:
    """Yield the commands that set the counters, the groups' positions and the deadline."""
    stream = head.stream
    last, removed = _text(stream.last), _text(min(stream.removed, stream.last))
    yield b"XSETID", key, last, b"ENTRIESADDED", b"%d" % stream.added, b"MAXDELETEDID", removed
    for group in stream.groups:
        read = b"%d" % (-1 if group.read is None else group.read)
        yield b"XGROUP", b"SETID", key, group.name, _text(group.last), b"ENTRIESREAD", read
    deadline = head.expires_at_ms
    yield (b"PEXPIREAT", key, b"%d" % deadline) if deadline else (b"PERSIST", key)


def _text(id_: Id) -> bytes:
    return b"%d-%d" % id_
