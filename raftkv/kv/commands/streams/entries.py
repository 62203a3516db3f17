"""Commands on stream entries (XADD, XRANGE, XREAD, ...), with the semantics of Redis 7.

Generated ids are derived from log time, so every node assigns the same one. Trimming is always
exact, even with `~`, which allows Redis to keep extra entries.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import (
    SYNTAX_ERROR,
    Parser,
    check_key,
    check_keys,
    check_values,
    integer_argument,
    parse_key,
    parse_timeout_ms,
)
from raftkv.kv.catalog.opcodes import OK, Command, Opcode, RefPolicy, TrimKind
from raftkv.kv.commands.events import Effect, Events, always_emits, emits_unless_zero, key_events
from raftkv.kv.commands.generic import NO_SUCH_KEY
from raftkv.kv.commands.operation import ONE_KEY, Cost, Keys, Operation
from raftkv.kv.commands.streams.packing import HIGHEST, LOWEST, Id, StreamEntry
from raftkv.kv.commands.streams.references import POLICIES, trimmed
from raftkv.kv.commands.streams.value import Edited, Stream, stream_of
from raftkv.kv.state.collection import change, charge
from raftkv.kv.state.entries import VALUE, Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.wall_time import to_wall_time
from raftkv.types import NullArray, Table

BAD_ID: Final = "ERR Invalid stream ID specified as stream command argument"
ID_IS_ZERO: Final = "ERR The ID specified in XADD must be greater than 0-0"
ID_IS_SMALL: Final = (
    "ERR The ID specified in XADD is equal or smaller than the target stream top item"
)
NO_MORE_IDS: Final = "ERR The stream has exhausted the last possible ID, unable to add more items"
TWO_THRESHOLDS: Final = (
    "ERR syntax error, MAXLEN and MINID options at the same time are not compatible"
)
LIMIT_WITHOUT_STRATEGY: Final = (
    "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
)
LIMIT_WITHOUT_TILDE: Final = "ERR syntax error, LIMIT cannot be used without the special ~ option"
NEGATIVE_LENGTH: Final = "ERR The MAXLEN argument must be >= 0."
NEGATIVE_LIMIT: Final = "ERR The LIMIT argument must be >= 0."
BAD_START: Final = "ERR invalid start ID for the interval"
BAD_END: Final = "ERR invalid end ID for the interval"
SETID_IS_SMALL: Final = "ERR The ID specified in XSETID is smaller than the target stream top item"
SETID_IS_DELETED: Final = (
    "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"
)
ADDED_IS_SMALL: Final = (
    "ERR The entries_added specified in XSETID is smaller than the target stream length"
)
REMOVED_IS_HIGH: Final = (
    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id"
)

UNBALANCED: Final = (
    "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified."
)
GROUPS_ONLY: Final = "ERR The {} option is only supported by XREADGROUP. You called XREAD instead."
NEW_ID_WITHOUT_GROUP: Final = (
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> "
    "<consumer> option."
)

_BY_LENGTH: Final = int(TrimKind.LENGTH)
_BY_ID: Final = int(TrimKind.ID)
_KEEPREF: Final = int(RefPolicy.KEEPREF)
_SPECIAL_IDS: Final = {b"$": (None, None), b"+": (None, 1)}
_ID: Final = re.compile(rb"([0-9]{1,20})(?:-([0-9]{1,20}))?")


def parse_id(text: bytes, number: int = 0) -> Id:
    """Parse `ms-sequence`, or `ms` alone with `number` as the default sequence number.

    Raises:
        CommandError: The id is malformed or out of range.
    """
    found = _ID.fullmatch(text)
    if found is None:
        raise CommandError(BAD_ID)
    id_ = int(found[1]), int(found[2] or number)
    if max(id_) > HIGHEST[0]:
        raise CommandError(BAD_ID)
    return id_


def format_id(id_: Id | StreamEntry) -> bytes:
    """Format an id as `ms-sequence`."""
    return b"%d-%d" % (id_[0], id_[1])


def entries_result(entries: list[StreamEntry]) -> list[list[object]]:
    """Convert entries to their reply format."""
    return [[b"%d-%d" % (ms, number), [*fields]] for ms, number, fields in entries]


def charged(keyspace: Keyspace, entries: list[StreamEntry]) -> list[StreamEntry]:
    """Count `entries` against the result size limit, and return them."""
    size = 0
    for _, _, fields in entries:
        for one in fields:
            size += len(one)
    charge(keyspace, len(entries), size)
    return entries


# ---------------------------------------------------------------- writing


def _trim_options(args: list[bytes], *, adds: bool) -> tuple[tuple[int, ...], int, int]:
    """Parse the options of XADD or XTRIM, which follow the key.

    Source: streamParseAddOrTrimArgsOrReply() of Redis 7.

    Returns:
        The operands of `xadd` from the create flag to the limit, the `RefPolicy` (KEEPREF without
        trimming), and the next position.
    """
    makes_stream = 1
    kind = threshold = number = limit = 0
    policy = _KEEPREF
    has_limit = has_policy = is_exact = False
    position = 2
    while position < len(args) and not (adds and args[position] == b"*"):
        option, rest = args[position].upper(), args[position + 1 : position + 3]
        if option in (b"MAXLEN", b"MINID") and rest:
            if kind:
                raise CommandError(TWO_THRESHOLDS)
            is_exact = rest[0] != b"~"
            if rest[0] in (b"~", b"=") and len(rest) > 1:
                rest = rest[1:]
                position += 1
            if option == b"MAXLEN":
                kind, threshold = _BY_LENGTH, integer_argument(rest[0])
                if threshold < 0:
                    raise CommandError(NEGATIVE_LENGTH)
            else:
                kind, (threshold, number) = _BY_ID, parse_id(rest[0])
            position += 1
        elif option == b"LIMIT" and rest:
            limit = integer_argument(rest[0])
            if limit < 0:
                raise CommandError(NEGATIVE_LIMIT)
            has_limit = True
            position += 1
        elif option == b"NOMKSTREAM" and adds:
            makes_stream = 0
        elif option in POLICIES and not has_policy:
            policy, has_policy = POLICIES[option], True
        elif adds:
            break
        else:
            raise CommandError(SYNTAX_ERROR)
        position += 1
    if has_limit and not kind:
        raise CommandError(LIMIT_WITHOUT_STRATEGY)
    if has_limit and is_exact:
        raise CommandError(LIMIT_WITHOUT_TILDE)
    return (makes_stream, kind, threshold, number, limit), policy if kind else _KEEPREF, position


def parse_xadd(arguments: list[bytes], limits: Limits) -> Command:
    """XADD key [NOMKSTREAM] [options of XTRIM] *|id field value ..."""
    check_key(arguments[1], limits)
    options, policy, position = _trim_options(arguments, adds=True)
    args = arguments[position:]
    if not args:
        raise CommandError("ERR wrong number of arguments for 'xadd' command")
    ms: int | None = None
    number: int | None = None
    if args[0] != b"*":
        has_open_number = args[0].endswith(b"-*")
        ms, number = parse_id(args[0][:-2] if has_open_number else args[0])
        if has_open_number:
            number = None
    if len(args) < 3 or not len(args) % 2:
        raise CommandError("ERR wrong number of arguments for 'xadd' command")
    if (ms, number) == LOWEST:
        raise CommandError(ID_IS_ZERO)
    fields = args[1:]
    check_values(fields, limits)
    if policy != _KEEPREF:
        return (int(Opcode.XADD_WITH), arguments[1], *options, ms, number, *fields, policy)
    return (int(Opcode.XADD), arguments[1], *options, ms, number, *fields)


def _next_id(stream: Stream, ms: int | None, number: int | None, now_ms: int) -> Id:
    """Return the id of a new entry."""
    last = stream.last
    if last == HIGHEST:
        raise CommandError(NO_MORE_IDS)
    if ms is None:
        if now_ms > last[0]:
            return now_ms, 0
        return (last[0], last[1] + 1) if last[1] < HIGHEST[1] else (last[0] + 1, 0)
    if number is None:
        if ms == last[0] and last[1] == HIGHEST[1]:
            raise CommandError(ID_IS_SMALL)
        number = last[1] + 1 if ms == last[0] else 0
    if (ms, number) <= last:
        raise CommandError(ID_IS_SMALL)
    return ms, number


def xadd(keyspace: Keyspace, command: Command) -> object:
    """Append an entry and trim the stream.

    Operands: key, create flag (0 for NOMKSTREAM, else 1), TrimKind, MAXLEN or the time part of
    MINID, sequence part of MINID, limit or 0, id, field/value pairs.

    The id's sequence number, or both of its numbers, may be nil to have them generated.
    """
    return _add(keyspace, command, _KEEPREF)


def xadd_with(keyspace: Keyspace, command: Command) -> object:
    """Execute XADD with DELREF or ACKED. Operands: those of XADD, RefPolicy."""
    return _add(keyspace, command[:-1], command[-1])


def _add(keyspace: Keyspace, command: Command, policy: int) -> object:
    _, key, makes_stream, kind, threshold, threshold_number, limit, ms, number = command[:9]
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    if stream is None:
        if not makes_stream:
            return None
        stream = Stream.empty()
    id_ = _next_id(stream, ms, number, to_wall_time(keyspace.log_time_ms, keyspace.wall_offset_ms))
    stream, edit = stream.with_entry(id_, command[9:])
    if kind and (shorter := _trim(stream, kind, threshold, threshold_number, limit, policy)):
        stream, trimming = shorter
        edit = edit and trimming and (*edit, *trimming)
    change(keyspace, key, entry, stream, edit=edit)
    return b"%d-%d" % id_


def _trim(
    stream: Stream, kind: int, threshold: int, number: int, limit: int, policy: int
) -> Edited | None:
    """Remove the oldest entries, or return None if all stay; `kind` is not `TrimKind.NONE`."""
    if kind == _BY_ID:
        count = end = stream.rank_of((threshold, number))
    else:
        count, end = stream.length - threshold, stream.length
    if count <= 0:
        return None
    count = min(count, limit) if limit else count
    if policy == _KEEPREF:
        return stream.without_first(count)
    return trimmed(stream, policy, count, end)


def parse_xtrim(arguments: list[bytes], limits: Limits) -> Command:
    """XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]"""
    check_key(arguments[1], limits)
    options, policy, _ = _trim_options(arguments, adds=False)
    if policy != _KEEPREF:
        return (int(Opcode.XTRIM_WITH), arguments[1], *options[1:], policy)
    return (int(Opcode.XTRIM), arguments[1], *options[1:])


def xtrim(keyspace: Keyspace, command: Command) -> object:
    """Execute XTRIM.

    Operands: key, TrimKind, MAXLEN or the time part of MINID, sequence part of MINID, limit or 0.
    """
    return xtrim_with(keyspace, (*command, _KEEPREF))


def xtrim_with(keyspace: Keyspace, command: Command) -> object:
    """Execute XTRIM with DELREF or ACKED. Operands: those of XTRIM, RefPolicy."""
    _, key, kind, threshold, number, limit, policy = command
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    if stream is None or not kind:
        return 0
    edited = _trim(stream, kind, threshold, number, limit, policy)
    if edited is None:
        return 0
    shorter, edit = edited
    change(keyspace, key, entry, shorter, edit=edit)
    return stream.length - shorter.length


def ids_of(args: list[bytes]) -> list[int]:
    """Parse ids into a flat list of operands, two numbers per id."""
    return [part for arg in args for part in parse_id(arg)]


def paired(numbers: Sequence[Any]) -> list[Any]:
    """Group a flat list of numbers into ids; the inverse of `ids_of`."""
    if len(numbers) == 2:
        return [tuple(numbers)]
    return list(zip(numbers[::2], numbers[1::2], strict=True))


def parse_xdel(arguments: list[bytes], limits: Limits) -> Command:
    """XDEL key id [id ...]"""
    check_key(arguments[1], limits)
    return (int(Opcode.XDEL), arguments[1], *ids_of(arguments[2:]))


def xdel(keyspace: Keyspace, command: Command) -> object:
    """Execute XDEL. Operands: key, ids."""
    key = command[1]
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    if stream is None:
        return 0
    gone = stream.find(paired(command[2:]))
    if gone:
        stream, edit = stream.without(gone)
        change(keyspace, key, entry, stream, edit=edit)
    return len(gone)


def parse_xsetid(arguments: list[bytes], limits: Limits) -> Command:
    """XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]"""
    check_key(arguments[1], limits)
    last = parse_id(arguments[2])
    added: int | None = None
    removed: tuple[int | None, int | None] = (None, None)
    args = arguments[3:]
    for option, value in zip(args[::2], args[1::2], strict=False):
        if option.upper() == b"ENTRIESADDED":
            added = integer_argument(value)
            if added < 0:
                raise CommandError("ERR entries_added must be positive")
        elif option.upper() == b"MAXDELETEDID":
            removed = parse_id(value)
            if last < removed:
                raise CommandError(REMOVED_IS_HIGH)
        else:
            raise CommandError(SYNTAX_ERROR)
    if len(args) % 2:
        raise CommandError(SYNTAX_ERROR)
    return (int(Opcode.XSETID), arguments[1], *last, added, *removed)


def _highest_deleted(stream: Stream) -> Id:
    return stream.removed


def xsetid(
    keyspace: Keyspace, command: Command, lowest_id: Callable[[Stream], Id] = _highest_deleted
) -> object:
    """Execute XSETID. Operands: key, last id, ENTRIESADDED or nil, MAXDELETEDID or two nils."""
    _, key, ms, number, added, removed_ms, removed_number = command
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    if stream is None:
        raise CommandError(NO_SUCH_KEY)
    if (ms, number) < lowest_id(stream):
        raise CommandError(SETID_IS_DELETED)
    if stream.rank_after((ms, number)) < stream.length:
        raise CommandError(SETID_IS_SMALL)
    if added is not None and added < stream.length:
        raise CommandError(ADDED_IS_SMALL)
    removed = (removed_ms, removed_number)
    if removed_ms is None or removed == LOWEST:
        removed = stream.removed
    stream, edit = stream.with_head((ms, number), stream.added if added is None else added, removed)
    change(keyspace, key, entry, stream, edit=edit)
    return OK


# ---------------------------------------------------------------- reading


def xlen(keyspace: Keyspace, command: Command) -> object:
    """Execute XLEN. Operands: key."""
    stream = stream_of(keyspace.find(command[1]))
    return 0 if stream is None else stream.length


def parse_bound(text: bytes, *, is_end: bool) -> Id:
    """Parse the start or end of a range into an inclusive id."""
    if text in (b"-", b"+"):
        return LOWEST if text == b"-" else HIGHEST
    if not text.startswith(b"("):
        return parse_id(text, HIGHEST[1] if is_end else 0)
    ms, number = parse_id(text[1:], HIGHEST[1] if is_end else 0)
    if is_end:
        if (ms, number) == LOWEST:
            raise CommandError(BAD_END)
        return (ms, number - 1) if number else (ms - 1, HIGHEST[1])
    if (ms, number) == HIGHEST:
        raise CommandError(BAD_START)
    return (ms, number + 1) if number < HIGHEST[1] else (ms + 1, 0)


def _parse_range(*, reverse: bool) -> Parser:
    """Return a parser for XRANGE or XREVRANGE."""

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        _, key, first, second, *options = arguments
        check_key(key, limits)
        low, high = (second, first) if reverse else (first, second)
        if reverse:
            end = parse_bound(high, is_end=True)
            start = parse_bound(low, is_end=False)
        else:
            start = parse_bound(low, is_end=False)
            end = parse_bound(high, is_end=True)
        max_count = -1
        if options:
            if len(options) % 2 or any(one.upper() != b"COUNT" for one in options[::2]):
                raise CommandError(SYNTAX_ERROR)
            max_count = max(integer_argument(options[-1]), 0)
        return (int(Opcode.XRANGE), key, *start, *end, max_count, int(reverse))

    return parse


def xrange(keyspace: Keyspace, command: Command) -> object:
    """Execute XRANGE. Operands: key, lowest id, highest id, count or -1, reverse flag (0 or 1)."""
    _, key, low_ms, low_number, high_ms, high_number, max_count, reverse = command
    stream = stream_of(keyspace.find(key))
    if stream is None:
        return []
    if not max_count:
        return NullArray()
    first = stream.rank_of((low_ms, low_number))
    end = stream.rank_after((high_ms, high_number))
    if max_count > 0 and reverse:
        first = max(first, end - max_count)
    elif max_count > 0:
        end = min(end, first + max_count)
    entries = charged(keyspace, stream.part(first, end))
    return entries_result(entries[::-1] if reverse else entries)


def xread(keyspace: Keyspace, command: Command) -> object:
    """Execute XREAD. Operands: count per stream or 0, number of keys, keys, ids.

    A nil id is `$`, the stream's last id. In XREAD_LAST, nil followed by 1 is `+`, its last entry.
    """
    _, max_count, count, *rest = command
    found = Table()
    for key, (ms, number) in zip(rest[:count], paired(rest[count:]), strict=True):
        stream = stream_of(keyspace.find(key))
        if stream is None or number is None:
            continue
        if ms is None:
            entries = stream.part(max(stream.length - 1, 0), stream.length)
        else:
            entries = stream.page(stream.rank_after((ms, number)), max_count)
        if entries:
            found += (key, entries_result(charged(keyspace, entries)))
    return found if found else NullArray()


class ReadRequest(NamedTuple):
    """The parsed arguments of XREAD or XREADGROUP; `acknowledges` is true with NOACK."""

    max_count: int
    group: tuple[bytes, ...]
    acknowledges: bool
    keys: list[bytes]
    ids: list[bytes]
    min_idle_ms: int | None


def _parse_claim(text: bytes, *, is_group: bool) -> int:
    """Parse the value of the option CLAIM."""
    if not is_group:
        raise CommandError(GROUPS_ONLY.format("CLAIM"))
    min_idle_ms = parse_integer(text)
    if min_idle_ms is None:
        raise CommandError("ERR min-idle-time is not an integer or out of range")
    if min_idle_ms < 0:
        raise CommandError("ERR min-idle-time must be a positive integer")
    return min_idle_ms


def parse_read_request(arguments: list[bytes], limits: Limits) -> ReadRequest:
    """Parse `[GROUP name consumer] [COUNT n] [BLOCK ms] [CLAIM ms] [NOACK] STREAMS key ... id ...`.

    Source: xreadCommand() of Redis 7.
    """
    is_group = arguments[0].upper() == b"XREADGROUP"
    max_count, acknowledges = 0, False
    group: tuple[bytes, ...] = ()
    min_idle_ms: int | None = None
    position = 1
    while position < len(arguments):
        option, rest = arguments[position].upper(), arguments[position + 1 : position + 3]
        if option == b"BLOCK" and rest:
            parse_timeout_ms(rest[0])
            position += 1
        elif option == b"COUNT" and rest:
            max_count = max(integer_argument(rest[0]), 0)
            position += 1
        elif option == b"STREAMS" and rest:
            rest = arguments[position + 1 :]
            if len(rest) % 2:
                raise CommandError(UNBALANCED)
            half = len(rest) // 2
            check_keys(rest[:half], limits)
            if is_group and not group:
                raise CommandError("ERR Missing GROUP option for XREADGROUP")
            return ReadRequest(
                max_count, group, acknowledges, rest[:half], rest[half:], min_idle_ms
            )
        elif option == b"GROUP" and len(rest) > 1:
            if not is_group:
                raise CommandError(GROUPS_ONLY.format("GROUP"))
            group = (rest[0], rest[1])
            position += 2
        elif option == b"CLAIM" and rest:
            min_idle_ms = _parse_claim(rest[0], is_group=is_group)
            position += 1
        elif option == b"NOACK":
            if not is_group:
                raise CommandError(GROUPS_ONLY.format("NOACK"))
            acknowledges = True
        else:
            break
        position += 1
    raise CommandError(SYNTAX_ERROR)


def parse_xread(arguments: list[bytes], limits: Limits) -> Command:
    """XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]"""
    request = parse_read_request(arguments, limits)
    ids: list[int | None] = []
    for text in request.ids:
        if text == b">":
            raise CommandError(NEW_ID_WITHOUT_GROUP)
        ids += _SPECIAL_IDS.get(text) or parse_id(text)
    opcode = Opcode.XREAD_LAST if b"+" in request.ids else Opcode.XREAD
    return (int(opcode), request.max_count, len(request.keys), *request.keys, *ids)


def _xadd_events(_command: Command, result: Any, effects: list[Effect]) -> Events:
    (effect,) = effects
    if result is not None:
        yield from key_events(effect, "t", b"xadd")
        if _length_of(effect.after) <= _length_of(effect.before):
            yield "t", b"xtrim", effect.key


def _length_of(entry: Entry | None) -> int:
    return 0 if entry is None else int(entry[VALUE].length)


PARSERS: Final[dict[bytes, Parser]] = {
    b"XADD": parse_xadd,
    b"XTRIM": parse_xtrim,
    b"XDEL": parse_xdel,
    b"XSETID": parse_xsetid,
    b"XLEN": parse_key(Opcode.XLEN),
    b"XRANGE": _parse_range(reverse=False),
    b"XREVRANGE": _parse_range(reverse=True),
    b"XREAD": parse_xread,
}

OPERATIONS: Final = {
    Opcode.XADD: Operation(xadd, ONE_KEY, Cost.PLAIN | Cost.TRIM, _xadd_events),
    Opcode.XADD_WITH: Operation(xadd_with, ONE_KEY, events=_xadd_events),
    Opcode.XTRIM: Operation(xtrim, ONE_KEY, Cost.SMALL | Cost.TRIM, emits_unless_zero(b"xtrim")),
    Opcode.XTRIM_WITH: Operation(xtrim_with, ONE_KEY, events=emits_unless_zero(b"xtrim")),
    Opcode.XDEL: Operation(xdel, ONE_KEY, Cost.PLAIN, emits_unless_zero(b"xdel")),
    Opcode.XSETID: Operation(xsetid, ONE_KEY, events=always_emits("t", b"xsetid")),
    Opcode.XLEN: Operation(xlen, ONE_KEY, Cost.SMALL),
    Opcode.XRANGE: Operation(xrange, ONE_KEY),
    Opcode.XREAD: Operation(xread, Keys(count_at=2)),
    Opcode.XREAD_LAST: Operation(xread, Keys(count_at=2)),
}
