"""XCLAIM, XAUTOCLAIM and XNACK: moving pending entries to another consumer, or to none."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.algorithms.numbers import INT64_MAX, parse_integer
from raftkv.kv.catalog.arguments import (
    SYNTAX_ERROR,
    Parser,
    check_consumer_name,
    check_key,
    integer_argument,
)
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.catalog.utf8 import quoted
from raftkv.kv.commands.events import consumer_events
from raftkv.kv.commands.operation import ONE_KEY, Operation
from raftkv.kv.commands.streams.entries import (
    entries_result,
    format_id,
    ids_of,
    paired,
    parse_bound,
    parse_id,
)
from raftkv.kv.commands.streams.group_rules import (
    GROUP_RULES,
    GroupRules,
    charge_each,
    group_of,
    pages,
    pending_among,
    store_group,
)
from raftkv.kv.commands.streams.group_value import Delivery, Group
from raftkv.kv.commands.streams.packing import LOWEST, Id, StreamEntry
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.wall_time import to_log_time

COUNT_TOO_SMALL: Final = "ERR COUNT must be > 0"


class _Claim(NamedTuple):
    """The operands of XCLAIM between the consumer and the ids.

    Attributes:
        idle_ms: Claim only entries that have been idle for at least this long.
        since_ms: TIME, the new delivery time in wall time; or nil.
        ago_ms: IDLE, the new delivery time as ms before now; or nil.
        times: RETRYCOUNT, the new delivery count; or nil.
        is_forced: 1 to claim entries that are not pending.
        only_ids: 1 to return only ids.
        last_ms, last_number: LASTID, which advances the group's last delivered id; 0 for none.
    """

    idle_ms: int = 0
    since_ms: int | None = None
    ago_ms: int | None = None
    times: int | None = None
    is_forced: int = 0
    only_ids: int = 0
    last_ms: int = 0
    last_number: int = 0


def _idle(text: bytes, name: str) -> int:
    idle_ms = parse_integer(text)
    if idle_ms is None:
        raise CommandError(f"ERR Invalid min-idle-time argument for {name}")
    return max(idle_ms, 0)


def parse_xclaim(arguments: list[bytes], limits: Limits) -> Command:
    """XCLAIM key group consumer milliseconds id [id ...] [option ...]"""
    _, key, name, consumer, idle, *args = arguments
    check_key(key, limits)
    check_consumer_name(consumer, limits)
    claim = _Claim(_idle(idle, "XCLAIM"))
    ids: list[int] = []
    position = 0
    while position < len(args):
        try:
            ids += parse_id(args[position])
        except CommandError:
            break
        position += 1
    while position < len(args):
        option, rest = args[position].upper(), args[position + 1 : position + 2]
        if option == b"FORCE":
            claim = claim._replace(is_forced=1)
        elif option == b"JUSTID":
            claim = claim._replace(only_ids=1)
        elif option == b"LASTID" and rest:
            ms, number = parse_id(rest[0])
            claim = claim._replace(last_ms=ms, last_number=number)
            position += 1
        elif option in (b"IDLE", b"TIME", b"RETRYCOUNT") and rest:
            number_given = parse_integer(rest[0])
            if number_given is None or (option == b"RETRYCOUNT" and number_given < 0):
                raise CommandError(f"ERR Invalid {option.decode()} option argument for XCLAIM")
            field = {b"IDLE": "ago_ms", b"TIME": "since_ms", b"RETRYCOUNT": "times"}[option]
            claim = claim._replace(**{field: number_given})
            position += 1
        else:
            raise CommandError(f"ERR Unrecognized XCLAIM option '{quoted(args[position])}'")
        position += 1
    return (int(Opcode.XCLAIM), key, name, consumer, *claim, *ids)


def xclaim(keyspace: Keyspace, command: Command, rules: GroupRules = GROUP_RULES) -> object:
    """Execute XCLAIM. Operands: key, group, consumer, the fields of `_Claim`, ids."""
    _, key, name, consumer, *fields = command
    claim = _Claim(*fields[:8])
    stream, group = group_of(keyspace, key, name)
    consumer, now_ms = group.own_name(consumer), keyspace.log_time_ms
    since_ms = now_ms
    if claim.since_ms is not None:
        since_ms = to_log_time(claim.since_ms, keyspace.wall_offset_ms)
    if claim.ago_ms is not None:
        since_ms = now_ms - claim.ago_ms
    if not 0 <= since_ms <= now_ms:
        since_ms = now_ms
    last = (claim.last_ms, claim.last_number)
    ids = paired(fields[8:])
    ascending = in_order(ids)
    entries, before = stream.entries(ascending), group.deliveries(ascending)
    claimed: dict[Id, Delivery] = {}
    given: list[StreamEntry] = []
    for id_ in ids:
        held = claimed.get(id_) or before.get(id_)
        if id_ not in entries or (held is None and not claim.is_forced):
            continue
        if held is not None and claim.idle_ms and now_ms - held.since_ms < claim.idle_ms:
            continue
        times = claim.times
        if times is None:
            times = 1 if held is None else held.times
            times = times if claim.only_ids else rules.count_after(times)
        claimed[id_] = Delivery(id_[0], id_[1], consumer, since_ms, times)
        given.append(entries[id_])
    charge_each(keyspace, given)
    gone = pending_among(group, [id_ for id_ in ids if id_ not in entries])
    gone += [before[id_] for id_ in claimed if id_ in before]
    added = list(claimed.values())
    changed = group.moved(max(group.last, last), group.read)
    changed = rules.with_claims(changed, consumer, now_ms, gone, added)
    if changed != group:
        store_group(keyspace, key, stream.with_group(name, changed, (consumer,), gone, added))
    return _claimed(given, only_ids=claim.only_ids)


def _claimed(entries: list[StreamEntry], *, only_ids: int) -> object:
    """Convert claimed entries to their reply format."""
    return [format_id(entry) for entry in entries] if only_ids else entries_result(entries)


def parse_xautoclaim(arguments: list[bytes], limits: Limits) -> Command:
    """XAUTOCLAIM key group consumer milliseconds start [COUNT count] [JUSTID]"""
    _, key, name, consumer, idle, start, *args = arguments
    check_key(key, limits)
    check_consumer_name(consumer, limits)
    idle_ms = _idle(idle, "XAUTOCLAIM")
    first = parse_bound(start, is_end=False)
    max_count, only_ids = 100, 0
    position = 0
    while position < len(args):
        option = args[position].upper()
        if option == b"COUNT" and position + 1 < len(args):
            position += 1
            max_count = integer_argument(args[position])
            if max_count <= 0:
                raise CommandError(COUNT_TOO_SMALL)
        elif option == b"JUSTID":
            only_ids = 1
        else:
            raise CommandError(SYNTAX_ERROR)
        position += 1
    return (int(Opcode.XAUTOCLAIM), key, name, consumer, idle_ms, *first, max_count, only_ids)


# Limit: XAUTOCLAIM examines at most this many times COUNT entries, as in Redis.
_TRIES: Final = 10


def xautoclaim(keyspace: Keyspace, command: Command, rules: GroupRules = GROUP_RULES) -> object:
    """Execute XAUTOCLAIM.

    Operands: key, group, consumer, minimum idle ms, start id, count, JUSTID (0 or 1).
    """
    _, key, name, consumer, idle_ms, ms, number, max_count, only_ids = command
    stream, group = group_of(keyspace, key, name)
    consumer, now_ms = group.own_name(consumer), keyspace.log_time_ms
    index = persistent_list.rank_of(group.pending, (ms, number))
    gone: list[Delivery] = []
    taken: list[Delivery] = []
    given: list[StreamEntry] = []
    following = LOWEST
    for tries, (held, entry) in enumerate(_pending_entries(stream, group, index, max_count)):
        if tries == max_count * _TRIES or len(taken) + len(gone) == max_count:
            following = held[:2]
            break
        if entry is None:
            gone.append(held)
        elif not idle_ms or now_ms - held.since_ms >= idle_ms:
            taken.append(held)
            given.append(entry)
    charge_each(keyspace, given)
    if taken:
        changed = rules.with_seen(group, consumer, now_ms, is_active=True)
    else:
        changed = rules.with_attempt(group, consumer, now_ms)
    if gone or changed is not group:
        added = []
        for one in taken:
            times = one.times if only_ids else rules.count_after(one.times)
            added.append(Delivery(one.ms, one.number, consumer, now_ms, times))
        lost = gone + taken
        changed = changed.updated(lost, added, rules.update)
        store_group(keyspace, key, stream.with_group(name, changed, (consumer,), lost, added))
    deleted = [format_id(one[:2]) for one in gone]
    return [format_id(following), _claimed(given, only_ids=only_ids), deleted]


def _pending_entries(
    stream: Stream, group: Group, first: int, wanted: int
) -> Iterator[tuple[Delivery, StreamEntry | None]]:
    """Yield deliveries from position `first`, each with its entry, or None if that was deleted."""
    for page in pages(group.pending, first, wanted):
        entries = stream.entries([held[:2] for held in page])
        for held in page:
            yield held, entries.get(held[:2])


def parse_xnack(arguments: list[bytes], limits: Limits) -> Command:
    """XNACK key group SILENT|FAIL|FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]"""
    _, key, name, mode, *args = arguments
    check_key(key, limits)
    mode = mode.upper()
    if mode not in (b"SILENT", b"FAIL", b"FATAL"):
        raise CommandError("ERR mode must be SILENT, FAIL, or FATAL")
    times = INT64_MAX if mode == b"FATAL" else None
    ids: list[bytes] = []
    is_forced = position = 0
    while position < len(args):
        option, rest = args[position].upper(), args[position + 1 : position + 2]
        if option == b"FORCE":
            is_forced = 1
        elif option == b"RETRYCOUNT" and rest:
            times = integer_argument(rest[0])
            if times < 0:
                raise CommandError("ERR Invalid RETRYCOUNT value, must be >= 0")
            position += 1
        elif option == b"IDS" and rest:
            count = parse_integer(rest[0]) or 0
            if not 0 < count < 1 << 31:
                raise CommandError("ERR numids must be a positive integer")
            ids = args[position + 2 : position + 2 + count]
            if len(ids) < count:
                raise CommandError("ERR number of IDs doesn't match numids")
            position += 1 + count
        else:
            raise CommandError(f"ERR Unrecognized XNACK option '{quoted(args[position])}'")
        position += 1
    if not ids:
        raise CommandError("ERR syntax error, expected IDS keyword")
    return (int(Opcode.XNACK), key, name, int(mode == b"SILENT"), times, is_forced, *ids_of(ids))


def xnack(keyspace: Keyspace, command: Command, rules: GroupRules = GROUP_RULES) -> object:
    """Execute XNACK.

    Operands: key, group, SILENT (0 or 1), new delivery count or nil, FORCE (0 or 1), ids.
    """
    _, key, name, is_silent, new_times, is_forced, *numbers = command
    stream, group = group_of(keyspace, key, name)
    ids = paired(numbers)
    before = group.deliveries(ids)
    forced = stream.entries(ids) if is_forced else {}
    ids = [id_ for id_ in ids if id_ in before or id_ in forced]
    if not ids:
        return 0
    released: dict[Id, Delivery] = {}
    for place, id_ in enumerate(ids, group.next_release()):
        held, times = released.get(id_) or before.get(id_), new_times
        if times is None:
            times = 0 if held is None else max(held.times - is_silent, 0)
        released[id_] = Delivery(id_[0], id_[1], b"", place, times)
    gone, added = list(before.values()), list(released.values())
    group = group.updated(gone, added, rules.update)
    store_group(keyspace, key, stream.with_group(name, group, (), gone, added))
    return len(ids)


PARSERS: Final[dict[bytes, Parser]] = {
    b"XCLAIM": parse_xclaim,
    b"XAUTOCLAIM": parse_xautoclaim,
    b"XNACK": parse_xnack,
}

OPERATIONS: Final = {
    Opcode.XCLAIM: Operation(xclaim, ONE_KEY, events=consumer_events(2)),
    Opcode.XAUTOCLAIM: Operation(xautoclaim, ONE_KEY, events=consumer_events(2)),
    Opcode.XNACK: Operation(xnack, ONE_KEY),
}
