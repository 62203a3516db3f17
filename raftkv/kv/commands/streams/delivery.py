"""XREADGROUP and XACK: delivering entries to the consumers of a group."""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.catalog.arguments import (
    Parser,
    check_key,
    check_value,
)
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands.streams.entries import (
    charged,
    entries_after,
    entries_result,
    format_id,
    ids_of,
    paired,
    parse_id,
    parse_read_request,
)
from raftkv.kv.commands.streams.group_rules import (
    NO_GROUP,
    charge_each,
    entries_until,
    has_gaps,
    is_before_4,
    no_group,
    pending_among,
    updater,
    with_attempt,
    with_seen,
)
from raftkv.kv.commands.streams.value import (
    Delivery,
    Group,
    Id,
    Stream,
    stream_of,
)
from raftkv.kv.commands.strings import Handler
from raftkv.kv.state.collection import change
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import NullArray, Table

NO_GROUP_TO_READ: Final = NO_GROUP + " in XREADGROUP with GROUP option"
LAST_ID_IN_GROUP: Final = (
    "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of "
    "this consumer by specifying a proper ID, or use the > ID to get new messages. The {0} ID "
    "would just return an empty result set."
)


def parse_xreadgroup(arguments: list[bytes], limits: Limits) -> Command:
    """XREADGROUP GROUP group consumer [COUNT n] [BLOCK ms] [NOACK] STREAMS key ... id ..."""
    request = parse_read_request(arguments, limits)
    for name in request.group:
        check_value(name, limits)
    ids: list[int | None] = []
    for text in request.ids:
        if text in (b"$", b"+"):
            raise CommandError(LAST_ID_IN_GROUP.format(text.decode()))
        ids += (None, None) if text == b">" else parse_id(text)
    fixed = (request.max_count, int(request.acknowledges), *request.group, len(request.keys))
    return (int(Opcode.XREADGROUP), *fixed, *request.keys, *ids)


def xreadgroup(keyspace: Keyspace, command: Command) -> object:
    """Execute XREADGROUP.

    Operands: count per stream or 0, NOACK (0 or 1), group, consumer, numkeys, keys, ids.

    A nil id is `>`: the entries not yet delivered to the group.
    """
    _, max_count, acknowledges, name, consumer, count, *rest = command
    keys, ids = rest[:count], paired(rest[count:])
    streams: list[Stream] = []
    for key in keys:
        stream = stream_of(keyspace.find_for_write(key))
        if stream is None or name not in stream.groups:
            raise no_group(NO_GROUP_TO_READ, keyspace, key, name)
        streams.append(stream)
    found = Table()
    revision = keyspace.revision + 1
    for key, (ms, number) in zip(keys, ids, strict=True):
        entry = keyspace.find_for_write(key)
        stream = stream_of(entry)
        assert stream is not None
        group = stream.groups[name]
        if ms is None and not entries_after(stream, group.last, 1):
            changed = with_attempt(keyspace, group, consumer)
            if changed is not group:
                change(keyspace, key, entry, stream.with_group(name, changed), revision)
            continue
        group = with_seen(keyspace, group, consumer, is_active=ms is None and not acknowledges)
        if ms is None:
            group, result = _deliver_new(
                keyspace, stream, group, consumer, max_count, bool(acknowledges)
            )
        else:
            group, result = _redeliver_pending(
                keyspace, stream, group, consumer, (ms, number), max_count
            )
        if result or ms is not None:
            found += (key, result)
        change(keyspace, key, entry, stream.with_group(name, group), revision)
    return found if found else NullArray()


def _deliver_new(
    keyspace: Keyspace,
    stream: Stream,
    group: Group,
    consumer: bytes,
    max_count: int,
    acknowledges: bool,
) -> tuple[Group, list[list[object]]]:
    """Deliver new entries to a consumer."""
    entries = charged(keyspace, entries_after(stream, group.last, max_count))
    last, read, is_legacy = group.last, group.read, is_before_4(keyspace)
    was_trimmed = bool(entries) and last < stream.first and not is_legacy
    for entry in entries:
        id_ = entry[:2]
        if read is not None and not (was_trimmed or has_gaps(stream, id_ if is_legacy else last)):
            read += 1
        elif stream.added:
            read = entries_until(stream, id_)
        last, was_trimmed = id_, False
    group = group._replace(last=last, read=read)
    if not acknowledges:
        now_ms = keyspace.log_time_ms
        added = [Delivery(ms, number, consumer, now_ms, 1) for ms, number, _ in entries]
        # After XGROUP SETID, some of them may be pending already.
        held = group.deliveries(entry[:2] for entry in entries)
        group = group.updated(list(held.values()), added, updater(keyspace))
    return group, entries_result(entries)


def _redeliver_pending(
    keyspace: Keyspace, stream: Stream, group: Group, consumer: bytes, after: Id, max_count: int
) -> tuple[Group, list[list[object]]]:
    """Deliver a consumer's pending entries again."""
    pending = group.consumers[consumer].pending
    first = persistent_list.rank_of(pending, (after[0], after[1] + 1))
    size = persistent_list.size_of(pending)
    ids = persistent_list.part(pending, first, min(first + max_count, size) if max_count else size)
    entries = stream.entries(ids)
    charge_each(keyspace, entries.values())
    result: list[list[object]] = [
        [format_id(id_), list(entries[id_][2]) if id_ in entries else NullArray()] for id_ in ids
    ]
    held = list(group.deliveries(entries).values())
    now_ms = keyspace.log_time_ms
    again = [Delivery(one.ms, one.number, consumer, now_ms, one.times + 1) for one in held]
    return group.updated(held, again, updater(keyspace)), result


def parse_xack(arguments: list[bytes], limits: Limits) -> Command:
    """XACK key group id [id ...]"""
    check_key(arguments[1], limits)
    return (int(Opcode.XACK), *arguments[1:3], *ids_of(arguments[3:]))


def xack(keyspace: Keyspace, command: Command) -> object:
    """Execute XACK. Operands: key, group, ids."""
    _, key, name, *numbers = command
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    group = None if stream is None else stream.groups.get(name)
    if stream is None or group is None:
        return 0
    done = pending_among(group, paired(numbers))
    if done:
        changed = group.updated(done, (), updater(keyspace))
        change(keyspace, key, entry, stream.with_group(name, changed))
    return len(done)


PARSERS: Final[dict[bytes, Parser]] = {
    b"XREADGROUP": parse_xreadgroup,
    b"XACK": parse_xack,
}

HANDLERS: Final[dict[Opcode, Handler]] = {
    Opcode.XREADGROUP: xreadgroup,
    Opcode.XACK: xack,
}
