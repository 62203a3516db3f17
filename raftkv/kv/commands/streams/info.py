"""XPENDING and XINFO: reports on streams, groups, consumers and pending entries."""

from __future__ import annotations

from typing import Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.catalog.arguments import SYNTAX_ERROR, Parser, check_key, integer_argument
from raftkv.kv.catalog.opcodes import Command, InfoKind, Opcode
from raftkv.kv.commands.generic import NO_SUCH_KEY
from raftkv.kv.commands.operation import NO_KEYS, ONE_KEY, Keys, Operation
from raftkv.kv.commands.streams.entries import charged, entries_result, format_id, parse_bound
from raftkv.kv.commands.streams.group_rules import (
    GROUP_RULES,
    GroupRules,
    group_of,
    longest_idle,
    named_group,
    pages,
    unknown_option,
)
from raftkv.kv.commands.streams.group_value import NEVER, Consumer, Delivery, Group
from raftkv.kv.commands.streams.packing import LOWEST
from raftkv.kv.commands.streams.value import Stream, stream_of
from raftkv.kv.state.collection import charge
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.wall_time import to_wall_time
from raftkv.types import NullArray, Pairs

_GROUP_HELP: Final = (
    "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CREATE <key> <groupname> <id|$> [option]",
    "    Create a new consumer group. Options are:",
    "    * MKSTREAM",
    "      Create the empty stream if it does not exist.",
    "    * ENTRIESREAD entries_read",
    "      Set the group's entries_read counter (internal use).",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Create a new consumer in the specified group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Remove the specified consumer.",
    "DESTROY <key> <groupname>",
    "    Remove the specified group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    "    Set the current group ID and entries_read counter.",
    "HELP",
    "    Prints this help.",
)
_INFO_HELP: Final = (
    "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CONSUMERS <key> <groupname>",
    "    Show consumers of <groupname>.",
    "GROUPS <key>",
    "    Show the stream consumer groups.",
    "STREAM <key> [FULL [COUNT <count>]",
    "    Show information about the stream.",
    "HELP",
    "    Prints this help.",
)


def _idle_ms(keyspace: Keyspace, since_ms: int) -> int:
    """Return the milliseconds elapsed since the log timestamp `since_ms`."""
    return max(keyspace.log_time_ms, keyspace.local.present_ms, since_ms) - since_ms


# ---------------------------------------------------------------- XPENDING


class _Pending(NamedTuple):
    """The operands of XPENDING after the key and the group; all nil for the summary form."""

    idle_ms: int | None = None
    low_ms: int | None = None
    low_number: int | None = None
    high_ms: int | None = None
    high_number: int | None = None
    max_count: int | None = None
    consumer: bytes | None = None


def parse_xpending(arguments: list[bytes], limits: Limits) -> Command:
    """XPENDING key group [[IDLE milliseconds] start end count [consumer]]"""
    _, key, name, *args = arguments
    check_key(key, limits)
    if not args:
        return (int(Opcode.XPENDING), key, name, *_Pending())
    idle_ms = 0
    if args[0].upper() == b"IDLE" and len(args) > 1:
        idle_ms = integer_argument(args[1])
        args = args[2:]
    if len(args) not in (3, 4):
        raise CommandError(SYNTAX_ERROR)
    max_count = max(integer_argument(args[2]), 0)
    low, high = parse_bound(args[0], is_end=False), parse_bound(args[1], is_end=True)
    asked = _Pending(idle_ms, *low, *high, max_count, args[3] if len(args) == 4 else None)
    return (int(Opcode.XPENDING), key, name, *asked)


def xpending(keyspace: Keyspace, command: Command) -> object:
    """Execute XPENDING. Operands: key, group, then the fields of `_Pending`."""
    _, key, name, *fields = command
    asked = _Pending(*fields)
    _, group = group_of(keyspace, key, name)
    size = persistent_list.size_of(group.pending)
    if asked.max_count is None:
        if not size:
            return [0, None, None, NullArray()]
        ends = [persistent_list.element_at(group.pending, index) for index in (0, size - 1)]
        holders = [
            [one, b"%d" % persistent_list.size_of(group.consumers[one].pending)]
            for one in in_order(group.consumers)
            if persistent_list.size_of(group.consumers[one].pending)
        ]
        return [size, format_id(ends[0]), format_id(ends[1]), holders]
    low = (asked.low_ms, asked.low_number)
    high = (asked.high_ms, asked.high_number)
    source = group.pending
    if asked.consumer is not None:
        owner = group.consumers.get(asked.consumer)
        source = [] if owner is None else owner.pending
    result: list[object] = []
    for page in pages(source, persistent_list.rank_of(source, low), asked.max_count):
        for held in page if asked.consumer is None else group.deliveries(page).values():
            id_ = held[:2]
            if id_ > high or len(result) == asked.max_count:
                return result
            idle_ms = -1 if held.is_released else _idle_ms(keyspace, held.since_ms)
            if held.is_released or idle_ms >= (asked.idle_ms or 0):
                charge(keyspace, 4)
                result.append([format_id(id_), held.consumer, idle_ms, held.times])
    return result


# ---------------------------------------------------------------- XINFO


def parse_xinfo(arguments: list[bytes], limits: Limits) -> Command:
    """XINFO STREAM key [FULL [COUNT count]] | GROUPS key | CONSUMERS key group | HELP"""
    subcommand = arguments[1].upper()
    if subcommand == b"HELP":
        return (int(Opcode.STREAM_HELP), int(InfoKind.STREAM))
    key, *args = arguments[2:]
    check_key(key, limits)
    opcode = int(Opcode.XINFO)
    if subcommand == b"GROUPS":
        return (opcode, int(InfoKind.GROUPS), key, None, None)
    if subcommand == b"CONSUMERS":
        return (opcode, int(InfoKind.CONSUMERS), key, args[0], None)
    max_count: int | None = None
    if args:
        if args[0].upper() != b"FULL" or len(args) not in (1, 3):
            raise unknown_option(arguments)
        max_count = 10
        if len(args) == 3:
            if args[1].upper() != b"COUNT":
                raise unknown_option(arguments)
            max_count = integer_argument(args[2])
            max_count = 10 if max_count < 0 else max_count
    return (opcode, int(InfoKind.STREAM), key, None, max_count)


def xinfo(keyspace: Keyspace, command: Command, rules: GroupRules = GROUP_RULES) -> object:
    """Execute XINFO. Operands: InfoKind, key, group or nil, count for FULL (0 for all) or nil."""
    _, kind, key, name, max_count = command
    stream = stream_of(keyspace.find(key))
    if stream is None:
        raise CommandError(NO_SUCH_KEY)
    if kind == InfoKind.CONSUMERS:
        group = named_group(keyspace, stream, key, name)
        return [
            _describe_consumer(keyspace, rules, *one) for one in in_order(group.consumers.items())
        ]
    if kind == InfoKind.LAST:
        return format_id(stream.last)
    if kind == InfoKind.NEWS:
        count = stream.length - stream.rank_after(named_group(keyspace, stream, key, name).last)
        return min(count, max_count) if max_count else count
    if kind == InfoKind.GROUPS:
        return [
            Pairs((
                b"name", one, b"consumers", len(group.consumers),
                b"pending", persistent_list.size_of(group.pending),
                b"last-delivered-id", format_id(group.last),
                b"entries-read", group.read, b"lag", rules.lag(stream, group),
            ))
            for one, group in sorted(stream.groups.items())
        ]  # fmt: skip
    ends = stream.part(0, 1) + stream.part(stream.length - 1, stream.length)
    described = Pairs((
        b"length", stream.length,
        # There is no radix tree; these are estimates for clients that expect the fields.
        b"radix-tree-keys", -(-stream.length // 100),
        b"radix-tree-nodes", stream.length // 100 + 1 + bool(stream.length),
        b"last-generated-id", format_id(stream.last),
        b"max-deleted-entry-id", format_id(stream.removed),
        b"entries-added", stream.added,
        b"recorded-first-entry-id", format_id(ends[0] if ends else LOWEST),
    ))  # fmt: skip
    if max_count is None:
        first, last = (
            (entries_result([ends[0]])[0], entries_result([ends[-1]])[0]) if ends else (None, None)
        )
        described += (b"groups", len(stream.groups), b"first-entry", first, b"last-entry", last)
        return described
    entries = charged(keyspace, stream.page(0, max_count))
    groups = [
        _describe_group(rules, stream, one, group, max_count, keyspace.wall_offset_ms)
        for one, group in sorted(stream.groups.items())
    ]
    described += (b"entries", entries_result(entries), b"groups", groups)
    return described


def _describe_consumer(
    keyspace: Keyspace, rules: GroupRules, name: bytes, consumer: Consumer
) -> Pairs:
    """Describe a consumer for XINFO CONSUMERS."""
    described = Pairs((
        b"name", name, b"pending", persistent_list.size_of(consumer.pending),
        b"idle", _idle_ms(keyspace, consumer.seen_ms),
    ))  # fmt: skip
    if (active_ms := rules.active_ms(consumer)) is not None:
        described += (b"inactive", NEVER if active_ms == NEVER else _idle_ms(keyspace, active_ms))
    return described


def _describe_group(
    rules: GroupRules, stream: Stream, name: bytes, group: Group, max_count: int, offset_ms: int
) -> Pairs:
    """Describe a group for XINFO STREAM FULL."""

    def wall(time_ms: int) -> int:
        return to_wall_time(time_ms, offset_ms)

    def first(source: persistent_list.Node) -> list[Delivery]:
        size = persistent_list.size_of(source)
        found = persistent_list.part(source, 0, min(max_count or size, size))
        return found if source is group.pending else list(group.deliveries(found).values())

    consumers = [
        Pairs((
            b"name", one, b"seen-time", wall(consumer.seen_ms),
            *(() if (ms := rules.active_ms(consumer)) is None else (b"active-time", wall(ms))),
            b"pel-count", persistent_list.size_of(consumer.pending),
            b"pending", [[format_id(held[:2]), wall(held.since_ms), held.times]
                         for held in first(consumer.pending)],
        ))
        for one, consumer in in_order(group.consumers.items())
    ]  # fmt: skip
    # Clients that predate XNACK may refuse a field that they do not know.
    released = group.count_released()
    return Pairs((
        b"name", name, b"last-delivered-id", format_id(group.last),
        b"entries-read", group.read, b"lag", rules.lag(stream, group),
        b"pel-count", persistent_list.size_of(group.pending),
        *((b"nacked-count", released) if released else ()),
        b"pending", [[format_id(held[:2]), held.consumer, wall(held.delivered_ms), held.times]
                     for held in first(group.pending)],
        b"consumers", consumers,
    ))  # fmt: skip


def stream_idle(keyspace: Keyspace, command: Command) -> object:
    """Return the idle times of the entries that CLAIM would take next.

    Operands: key, group, count or 0.
    """
    _, key, name, max_count = command
    found = longest_idle(*group_of(keyspace, key, name), max_count)
    return [_idle_ms(keyspace, held.delivered_ms) for held, _ in found]


def stream_help(_keyspace: Keyspace, command: Command) -> object:
    """Execute XGROUP HELP or XINFO HELP. Operands: InfoKind."""
    return list(_GROUP_HELP if command[1] == InfoKind.GROUPS else _INFO_HELP)


PARSERS: Final[dict[bytes, Parser]] = {
    b"XPENDING": parse_xpending,
    b"XINFO": parse_xinfo,
}

OPERATIONS: Final = {
    Opcode.XPENDING: Operation(xpending, ONE_KEY),
    Opcode.XINFO: Operation(xinfo, Keys(2, 2)),
    Opcode.STREAM_IDLE: Operation(stream_idle, ONE_KEY),
    Opcode.STREAM_HELP: Operation(stream_help, NO_KEYS),
}
