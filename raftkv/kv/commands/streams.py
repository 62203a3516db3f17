"""Commands on the entries of streams, with the semantics of Redis 7.

Same rules as `strings`. An id that the client leaves open comes from log time, so that every node
gives the same. `~` in front of a threshold allows Redis to keep more than was asked for; here it
never does. What is about groups of consumers is in `stream_groups`.
"""

from __future__ import annotations

import re
from typing import Any, Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import (
    SYNTAX_ERROR,
    Parser,
    check_key,
    check_keys,
    check_value,
    integer_argument,
    parse_key,
    parse_timeout_ms,
)
from raftkv.kv.catalog.opcodes import OK, Command, Opcode, TrimKind
from raftkv.kv.commands.generic import NO_SUCH_KEY
from raftkv.kv.commands.stream_value import HIGHEST, LOWEST, Id, Stream, StreamEntry, stream_of
from raftkv.kv.commands.strings import Handler
from raftkv.kv.state.collection import change, charge
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import NoList, Table

BAD_ID: Final = "ERR Invalid stream ID specified as stream command argument"
ID_IS_ZERO: Final = "ERR The ID specified in XADD must be greater than 0-0"
ID_IS_SMALL: Final = (
    "ERR The ID specified in XADD is equal or smaller than the target stream top item"
)
NO_MORE_IDS: Final = "ERR The stream has exhausted the last possible ID, unable to add more items"
TWO_THRESHOLDS: Final = (
    "ERR syntax error, MAXLEN and MINID options at the same time are not compatible"
)
LIMIT_OF_NOTHING: Final = (
    "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
)
LIMIT_OF_EXACT: Final = "ERR syntax error, LIMIT cannot be used without the special ~ option"
NEGATIVE_LENGTH: Final = "ERR The MAXLEN argument must be >= 0."
NEGATIVE_LIMIT: Final = "ERR The LIMIT argument must be >= 0."
BAD_START: Final = "ERR invalid start ID for the interval"
BAD_END: Final = "ERR invalid end ID for the interval"
SETID_IS_SMALL: Final = "ERR The ID specified in XSETID is smaller than the target stream top item"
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
NEW_OF_GROUP: Final = (
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> "
    "<consumer> option."
)

_ID: Final = re.compile(rb"([0-9]{1,20})(?:-([0-9]{1,20}))?")


def parse_id(text: bytes, number: int = 0) -> Id:
    """Read an id.

    Args:
        text: `ms-number`, or only `ms`.
        number: What counts as the second part where there is none.

    Raises:
        CommandError: It is something else.
    """
    found = _ID.fullmatch(text)
    if found is None:
        raise CommandError(BAD_ID)
    id_ = int(found[1]), int(found[2] or number)
    if max(id_) > HIGHEST[0]:
        raise CommandError(BAD_ID)
    return id_


def shown_id(id_: Id | StreamEntry) -> bytes:
    """Write an id."""
    return b"%d-%d" % (id_[0], id_[1])


def shown(entries: list[StreamEntry]) -> list[list[object]]:
    """Return entries as clients get them."""
    return [[shown_id(entry), list(entry[2])] for entry in entries]


def charged(keyspace: Keyspace, entries: list[StreamEntry]) -> list[StreamEntry]:
    """Count entries that go into a result, and return them."""
    charge(keyspace, len(entries), sum(len(item) for entry in entries for item in entry[2]))
    return entries


# ---------------------------------------------------------------- writing


class _Options(NamedTuple):
    """What XADD and XTRIM have in front of their ids, and how many words that is.

    Attributes:
        makes_stream: Without NOMKSTREAM.
        kind: What the threshold is.
        threshold: A length, or the milliseconds of an id.
        number: The second part of that id.
        limit: Entries that may be removed at most; 0 for all.
    """

    makes_stream: int = 1
    kind: int = int(TrimKind.NONE)
    threshold: int = 0
    number: int = 0
    limit: int = 0


def _trim_options(words: list[bytes], *, adds: bool) -> tuple[_Options, int]:
    """Read options up to the first word that is none.

    Source: streamParseAddOrTrimArgsOrReply() of Redis 7.
    """
    chosen = _Options()
    has_limit = is_exact = False
    position = 0
    while position < len(words):
        option, rest = words[position].upper(), words[position + 1 : position + 3]
        if option in (b"MAXLEN", b"MINID") and rest:
            if chosen.kind != TrimKind.NONE:
                raise CommandError(TWO_THRESHOLDS)
            is_exact = rest[0] != b"~"
            if rest[0] in (b"~", b"=") and len(rest) > 1:
                rest = rest[1:]
                position += 1
            if option == b"MAXLEN":
                length = integer_argument(rest[0])
                if length < 0:
                    raise CommandError(NEGATIVE_LENGTH)
                chosen = chosen._replace(kind=int(TrimKind.LENGTH), threshold=length)
            else:
                ms, number = parse_id(rest[0])
                chosen = chosen._replace(kind=int(TrimKind.ID), threshold=ms, number=number)
            position += 1
        elif option == b"LIMIT" and rest:
            limit = integer_argument(rest[0])
            if limit < 0:
                raise CommandError(NEGATIVE_LIMIT)
            chosen, has_limit = chosen._replace(limit=limit), True
            position += 1
        elif option == b"NOMKSTREAM" and adds:
            chosen = chosen._replace(makes_stream=0)
        elif adds:
            break
        else:
            raise CommandError(SYNTAX_ERROR)
        position += 1
    if has_limit and chosen.kind == TrimKind.NONE:
        raise CommandError(LIMIT_OF_NOTHING)
    if has_limit and is_exact:
        raise CommandError(LIMIT_OF_EXACT)
    return chosen, position


def parse_xadd(arguments: list[bytes], limits: Limits) -> Command:
    """XADD key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value ..."""
    check_key(arguments[1], limits)
    options, position = _trim_options(arguments[2:], adds=True)
    words = arguments[2 + position :]
    if not words:
        raise CommandError("ERR wrong number of arguments for 'xadd' command")
    ms: int | None = None
    number: int | None = None
    if words[0] != b"*":
        has_open_number = words[0].endswith(b"-*")
        ms, number = parse_id(words[0][:-2] if has_open_number else words[0])
        if has_open_number:
            number = None
    if len(words) < 3 or not len(words) % 2:
        raise CommandError("ERR wrong number of arguments for 'xadd' command")
    if (ms, number) == LOWEST:
        raise CommandError(ID_IS_ZERO)
    for item in words[1:]:
        check_value(item, limits)
    return (int(Opcode.XADD), arguments[1], *options, ms, number, *words[1:])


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
    """(key, may be new, TrimKind, threshold, its number, most gone or 0, id, field, value, ...)

    The id is two numbers, of which both or the second may be nil.
    """
    _, key, makes_stream, *trimming, ms, number = command[:9]
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    if stream is None:
        if not makes_stream:
            return None
        stream = Stream.empty()
    id_ = _next_id(stream, ms, number, keyspace.log_time_ms)
    stream = stream.with_entry(id_, tuple(command[9:]))
    change(keyspace, key, entry, _trimmed(stream, *trimming)[0])
    return shown_id(id_)


def _trimmed(
    stream: Stream, kind: int, threshold: int, number: int, limit: int
) -> tuple[Stream, int]:
    """Return a stream without its oldest entries, and how many these were."""
    if kind == TrimKind.NONE:
        return stream, 0
    end = max(stream.length - threshold, 0)
    if kind == TrimKind.ID:
        end = stream.rank_of((threshold, number))
    if limit:
        end = min(end, limit)
    return (stream.without_ranks(0, end), end) if end else (stream, 0)


def parse_xtrim(arguments: list[bytes], limits: Limits) -> Command:
    """XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count]"""
    check_key(arguments[1], limits)
    options, _ = _trim_options(arguments[2:], adds=False)
    return (int(Opcode.XTRIM), arguments[1], *options[1:])


def xtrim(keyspace: Keyspace, command: Command) -> object:
    """(key, TrimKind, threshold, its number, most gone or 0)"""
    _, key, *trimming = command
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    if stream is None:
        return 0
    trimmed, count = _trimmed(stream, *trimming)
    if count:
        change(keyspace, key, entry, trimmed)
    return count


def ids_of(words: list[bytes]) -> list[int]:
    """Read ids, which are two numbers each in the log."""
    return [part for word in words for part in parse_id(word)]


def paired(numbers: tuple[Any, ...] | list[Any]) -> list[Any]:
    """Undo `ids_of`."""
    return list(zip(numbers[::2], numbers[1::2], strict=True))


def parse_xdel(arguments: list[bytes], limits: Limits) -> Command:
    """XDEL key id [id ...]"""
    check_key(arguments[1], limits)
    return (int(Opcode.XDEL), arguments[1], *ids_of(arguments[2:]))


def xdel(keyspace: Keyspace, command: Command) -> object:
    """(key, ms, number, ...)"""
    _, key, *numbers = command
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    if stream is None:
        return 0
    gone = list(stream.entries(paired(numbers)).values())
    if gone:
        change(keyspace, key, entry, stream.without(gone))
    return len(gone)


def parse_xsetid(arguments: list[bytes], limits: Limits) -> Command:
    """XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]"""
    check_key(arguments[1], limits)
    last = parse_id(arguments[2])
    added: int | None = None
    removed: tuple[int | None, int | None] = (None, None)
    words = arguments[3:]
    for option, value in zip(words[::2], words[1::2], strict=False):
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
    if len(words) % 2:
        raise CommandError(SYNTAX_ERROR)
    return (int(Opcode.XSETID), arguments[1], *last, added, *removed)


def xsetid(keyspace: Keyspace, command: Command) -> object:
    """(key, ms, number, entries ever added or nil, ms and number of the highest removed or nil)"""
    _, key, ms, number, added, removed_ms, removed_number = command
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    if stream is None:
        raise CommandError(NO_SUCH_KEY)
    if stream.length and (ms, number) < stream.part(stream.length - 1, stream.length)[0][:2]:
        raise CommandError(SETID_IS_SMALL)
    if added is not None and added < stream.length:
        raise CommandError(ADDED_IS_SMALL)
    fields: dict[str, object] = {"last": (ms, number)}
    if added is not None:
        fields["added"] = added
    if removed_ms is not None and (removed_ms, removed_number) != LOWEST:
        fields["removed"] = (removed_ms, removed_number)
    change(keyspace, key, entry, stream.changed(**fields))
    return OK


# ---------------------------------------------------------------- reading


def xlen(keyspace: Keyspace, command: Command) -> object:
    """(key)"""
    stream = stream_of(keyspace.find(command[1]))
    return 0 if stream is None else stream.length


def parse_bound(text: bytes, *, is_end: bool) -> Id:
    """Read the lowest or highest id of a range."""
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
        most = -1
        if options:
            if len(options) % 2 or any(one.upper() != b"COUNT" for one in options[::2]):
                raise CommandError(SYNTAX_ERROR)
            most = max(integer_argument(options[-1]), 0)
        return (int(Opcode.XRANGE), key, *start, *end, most, int(reverse))

    return parse


def xrange(keyspace: Keyspace, command: Command) -> object:
    """(key, lowest ms, its number, highest ms, its number, most entries or -1, 1 from the end)"""
    _, key, low_ms, low_number, high_ms, high_number, most, reverse = command
    stream = stream_of(keyspace.find(key))
    if stream is None:
        return []
    if not most:
        return NoList()
    first = stream.rank_of((low_ms, low_number))
    end = _behind(stream, (high_ms, high_number))
    if most > 0 and reverse:
        first = max(first, end - most)
    elif most > 0:
        end = min(end, first + most)
    entries = charged(keyspace, stream.part(first, end))
    return shown(entries[::-1] if reverse else entries)


def _behind(stream: Stream, id_: Id) -> int:
    """Return how many entries are not behind an id."""
    if id_ == HIGHEST:
        return stream.length
    ms, number = id_
    return stream.rank_of((ms, number + 1) if number < HIGHEST[1] else (ms + 1, 0))


def entries_after(stream: Stream, id_: Id, most: int) -> list[StreamEntry]:
    """Return the entries behind an id, the first `most` of them, or with 0 all."""
    first = _behind(stream, id_)
    return stream.part(first, min(first + most, stream.length) if most else stream.length)


def xread(keyspace: Keyspace, command: Command) -> object:
    """(most entries of each or 0, number of keys, key, ..., ms or nil, number, ...)

    Nil stands for the last id of the stream.
    """
    _, most, count, *rest = command
    found = Table()
    for key, (ms, number) in zip(rest[:count], paired(rest[count:]), strict=True):
        stream = stream_of(keyspace.find(key))
        if stream is not None and ms is not None:
            entries = entries_after(stream, (ms, number), most)
            if entries:
                found += (key, shown(charged(keyspace, entries)))
    return found if found else NoList()


class Reading(NamedTuple):
    """What XREAD and XREADGROUP have in common."""

    most: int
    group: tuple[bytes, ...]
    acknowledges: bool
    keys: list[bytes]
    ids: list[bytes]


def parse_reading(arguments: list[bytes], limits: Limits) -> Reading:
    """Read `[GROUP group consumer] [COUNT count] [BLOCK ms] [NOACK] STREAMS key ... id ...`.

    Source: xreadCommand() of Redis 7.
    """
    is_group = arguments[0].upper() == b"XREADGROUP"
    most, acknowledges = 0, False
    group: tuple[bytes, ...] = ()
    position = 1
    while position < len(arguments):
        option, rest = arguments[position].upper(), arguments[position + 1 : position + 3]
        if option == b"BLOCK" and rest:
            parse_timeout_ms(rest[0])
            position += 1
        elif option == b"COUNT" and rest:
            most = max(integer_argument(rest[0]), 0)
            position += 1
        elif option == b"STREAMS" and rest:
            rest = arguments[position + 1 :]
            if len(rest) % 2:
                raise CommandError(UNBALANCED)
            half = len(rest) // 2
            check_keys(rest[:half], limits)
            if is_group and not group:
                raise CommandError("ERR Missing GROUP option for XREADGROUP")
            return Reading(most, group, acknowledges, rest[:half], rest[half:])
        elif option == b"GROUP" and len(rest) > 1:
            if not is_group:
                raise CommandError(GROUPS_ONLY.format("GROUP"))
            group = (rest[0], rest[1])
            position += 2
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
    reading = parse_reading(arguments, limits)
    ids: list[int | None] = []
    for text in reading.ids:
        if text == b">":
            raise CommandError(NEW_OF_GROUP)
        ids += (None, None) if text == b"$" else parse_id(text)
    return (int(Opcode.XREAD), reading.most, len(reading.keys), *reading.keys, *ids)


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

HANDLERS: Final[dict[Opcode, Handler]] = {
    Opcode.XADD: xadd,
    Opcode.XTRIM: xtrim,
    Opcode.XDEL: xdel,
    Opcode.XSETID: xsetid,
    Opcode.XLEN: xlen,
    Opcode.XRANGE: xrange,
    Opcode.XREAD: xread,
}
