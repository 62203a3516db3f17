"""XREADGROUP and XACK: delivering entries to the consumers of a group."""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.catalog.arguments import Parser, check_consumer_name, check_key, check_value
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands.events import consumer_events
from raftkv.kv.commands.operation import ONE_KEY, Cost, Keys, Operation
from raftkv.kv.commands.streams.entries import (
    charged,
    entries_result,
    format_id,
    ids_of,
    paired,
    parse_id,
    parse_read_request,
)
from raftkv.kv.commands.streams.group_rules import (
    GROUP_RULES,
    NO_GROUP,
    GroupRules,
    charge_each,
    longest_idle,
    no_group,
    pending_among,
)
from raftkv.kv.commands.streams.group_value import Delivery
from raftkv.kv.commands.streams.packing import Id
from raftkv.kv.commands.streams.value import Edited, Stream, joined, stream_of
from raftkv.kv.state.collection import change
from raftkv.kv.state.entries import Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import NullArray, Table

NO_GROUP_TO_READ: Final = NO_GROUP + " in XREADGROUP with GROUP option"
LAST_ID_IN_GROUP: Final = (
    "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of "
    "this consumer by specifying a proper ID, or use the > ID to get new messages. The {0} ID "
    "would just return an empty result set."
)


def parse_xreadgroup(arguments: list[bytes], limits: Limits) -> Command:
    """XREADGROUP GROUP group consumer [option ...] STREAMS key ... id ..."""
    request = parse_read_request(arguments, limits)
    check_value(request.group[0], limits)
    check_consumer_name(request.group[1], limits)
    ids: list[int | None] = []
    for text in request.ids:
        if text in (b"$", b"+"):
            raise CommandError(LAST_ID_IN_GROUP.format(text.decode()))
        ids += (None, None) if text == b">" else parse_id(text)
    fixed = (request.max_count, int(request.acknowledges), *request.group, len(request.keys))
    if request.min_idle_ms is not None:
        return (int(Opcode.XREADGROUP_CLAIM), *fixed, *request.keys, *ids, request.min_idle_ms)
    return (int(Opcode.XREADGROUP), *fixed, *request.keys, *ids)


def xreadgroup(keyspace: Keyspace, command: Command, rules: GroupRules = GROUP_RULES) -> object:
    """Execute XREADGROUP.

    Operands: count per stream or 0, NOACK (0 or 1), group, consumer, numkeys, keys, ids.

    A nil id is `>`: the entries not yet delivered to the group.
    """
    return _read(keyspace, rules, command, None)


def xreadgroup_claim(
    keyspace: Keyspace, command: Command, rules: GroupRules = GROUP_RULES
) -> object:
    """Execute XREADGROUP with CLAIM. Operands: those of XREADGROUP, minimum idle ms."""
    return _read(keyspace, rules, command[:-1], command[-1])


def _read(
    keyspace: Keyspace, rules: GroupRules, command: Command, min_idle_ms: int | None
) -> object:
    _, max_count, acknowledges, name, consumer, count = command[:6]
    keys, ids = command[6 : 6 + count], paired(command[6 + count :])
    if count > 1:
        # Nothing may change unless all streams have the group.
        for key in keys:
            _stream_to_read(keyspace, key, name)
    found = Table()
    revision = keyspace.revision + 1
    for key, after in zip(keys, ids, strict=True):
        entry, stream = _stream_to_read(keyspace, key, name)
        consumer = stream.groups[name].own_name(consumer)
        if after[0] is None and min_idle_ms is not None:
            edited, result = _claim_idle(
                keyspace, rules, stream, name, consumer, max_count, min_idle_ms
            )
            if not max_count or len(result) < max_count:
                stream, left = edited[0] if edited else stream, max(max_count - len(result), 0)
                later, new = _deliver_new(
                    keyspace, rules, stream, name, consumer, left, acknowledges
                )
                edited = _in_turn(edited, later)
                # A new entry has no idle time and no earlier deliveries.
                result += [[*one, 0, 0] for one in new]
        elif after[0] is None:
            edited, result = _deliver_new(
                keyspace, rules, stream, name, consumer, max_count, acknowledges
            )
        else:
            edited, result = _redeliver_pending(
                keyspace, rules, stream, name, consumer, after, max_count
            )
            # As in Redis, an explicit id also turns CLAIM off for the streams after it.
            min_idle_ms = None
        if result or after[0] is not None:
            found += (key, result)
        if edited is not None:
            change(keyspace, key, entry, edited[0], revision, edit=edited[1])
    return found if found else NullArray()


def _stream_to_read(keyspace: Keyspace, key: bytes, name: bytes) -> tuple[Entry | None, Stream]:
    """Return the entry of a key and its stream, which must have the group."""
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    if stream is None or name not in stream.groups:
        raise no_group(NO_GROUP_TO_READ, keyspace, key, name)
    return entry, stream


def _in_turn(first: Edited | None, second: Edited | None) -> Edited | None:
    """Combine two successive changes, either of which may be absent."""
    if first is None or second is None:
        return first or second
    return second[0], joined([first[1], second[1]])


def _claim_idle(
    keyspace: Keyspace,
    rules: GroupRules,
    stream: Stream,
    name: bytes,
    consumer: bytes,
    max_count: int,
    idle_ms: int,
) -> tuple[Edited | None, list[list[object]]]:
    """Give a consumer the entries that have been idle for `idle_ms`, the longest idle first."""
    group, now_ms = stream.groups[name], keyspace.log_time_ms
    found = longest_idle(stream, group, max_count, now_ms - idle_ms if idle_ms else None)
    if not found:
        return None, []
    charge_each(keyspace, (entry for _, entry in found))
    result: list[list[object]] = [
        [format_id(entry), list(entry[2]), max(now_ms - one.delivered_ms, 0), one.times]
        for one, entry in found
    ]
    held = [one for one, _ in found]
    again = [
        Delivery(one.ms, one.number, consumer, now_ms, rules.count_after(one.times)) for one in held
    ]
    group = rules.with_seen(group, consumer, keyspace.log_time_ms, is_active=True)
    group = group.updated(held, again, rules.update)
    return stream.with_group(name, group, (consumer,), held, again), result


def _deliver_new(
    keyspace: Keyspace,
    rules: GroupRules,
    stream: Stream,
    name: bytes,
    consumer: bytes,
    max_count: int,
    acknowledges: int,
) -> tuple[Edited | None, list[list[object]]]:
    """Deliver new entries to a consumer; the first result is None if nothing changes."""
    group = stream.groups[name]
    first = stream.rank_after(group.last)
    if first == stream.length:
        seen = rules.with_attempt(group, consumer, keyspace.log_time_ms)
        return None if seen is group else stream.with_group(name, seen, (consumer,), (), ()), []
    entries = charged(keyspace, stream.page(first, max_count))
    group = rules.advanced(stream, group, entries, may_have_missed=not first)
    group = rules.with_seen(group, consumer, keyspace.log_time_ms, is_active=not acknowledges)
    gone: list[Delivery] = []
    added: list[Delivery] = []
    if not acknowledges:
        now_ms = keyspace.log_time_ms
        added = [Delivery(ms, number, consumer, now_ms, 1) for ms, number, _ in entries]
        if persistent_list.first_from(group.pending, entries[0][:2]) is not None:
            # After XGROUP SETID, some of them may be pending already.
            gone = list(group.deliveries(entry[:2] for entry in entries).values())
        group = group.updated(gone, added, rules.update)
    return stream.with_group(name, group, (consumer,), gone, added), entries_result(entries)


def _redeliver_pending(
    keyspace: Keyspace,
    rules: GroupRules,
    stream: Stream,
    name: bytes,
    consumer: bytes,
    after: Id,
    max_count: int,
) -> tuple[Edited, list[list[object]]]:
    """Deliver a consumer's pending entries again."""
    group = rules.with_seen(stream.groups[name], consumer, keyspace.log_time_ms, is_active=False)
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
    again = [
        Delivery(one.ms, one.number, consumer, now_ms, rules.count_after(one.times)) for one in held
    ]
    group = group.updated(held, again, rules.update)
    return stream.with_group(name, group, (consumer,), held, again), result


def parse_xack(arguments: list[bytes], limits: Limits) -> Command:
    """XACK key group id [id ...]"""
    check_key(arguments[1], limits)
    return (int(Opcode.XACK), *arguments[1:3], *ids_of(arguments[3:]))


def xack(keyspace: Keyspace, command: Command, rules: GroupRules = GROUP_RULES) -> object:
    """Execute XACK. Operands: key, group, ids."""
    key, name = command[1:3]
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    group = None if stream is None else stream.groups.get(name)
    if stream is None or group is None:
        return 0
    done = pending_among(group, paired(command[3:]))
    if done:
        changed = group.updated(done, (), rules.update)
        stream, edit = stream.with_group(name, changed, (), done, ())
        change(keyspace, key, entry, stream, edit=edit)
    return len(done)


PARSERS: Final[dict[bytes, Parser]] = {
    b"XREADGROUP": parse_xreadgroup,
    b"XACK": parse_xack,
}

OPERATIONS: Final = {
    Opcode.XREADGROUP: Operation(
        xreadgroup,
        Keys(count_at=5),
        Cost.LINEAR_IN_BYTES | Cost.MAP,
        consumer_events(3),
        limit_at=1,
    ),
    Opcode.XREADGROUP_CLAIM: Operation(
        xreadgroup_claim, Keys(count_at=5), events=consumer_events(3)
    ),
    Opcode.XACK: Operation(xack, ONE_KEY, Cost.PLAIN | Cost.MAP),
}
