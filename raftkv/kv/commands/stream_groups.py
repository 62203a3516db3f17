"""Consumer group commands (XREADGROUP, XACK, XCLAIM, ...), with the semantics of Redis 7.4.

Log entries before cluster version 4 follow Redis 7.0. Consumers and pending entries store log
timestamps. Idle time is measured at the log entry's timestamp or, for a read that bypasses the log,
at the current time.

In operands, an id takes two numbers: milliseconds and sequence number.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import legacy_persistent_list, persistent_list
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.arguments import (
    SYNTAX_ERROR,
    Parser,
    check_key,
    check_value,
    integer_argument,
)
from raftkv.kv.catalog.opcodes import OK, Command, InfoKind, Opcode
from raftkv.kv.catalog.utf8 import quoted, quoted_key
from raftkv.kv.commands.generic import NO_SUCH_KEY
from raftkv.kv.commands.stream_value import (
    HIGHEST,
    LOWEST,
    NEVER,
    Consumer,
    Delivery,
    Group,
    Id,
    Stream,
    StreamEntry,
    stream_of,
)
from raftkv.kv.commands.streams import (
    charged,
    entries_after,
    entries_result,
    format_id,
    ids_of,
    paired,
    parse_bound,
    parse_id,
    parse_read_request,
)
from raftkv.kv.commands.strings import Handler
from raftkv.kv.state.collection import change, charge
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import NullArray, Pairs, Table

NO_GROUP: Final = "NOGROUP No such key '{key}' or consumer group '{group}'"
NO_GROUP_TO_READ: Final = NO_GROUP + " in XREADGROUP with GROUP option"
NO_GROUP_OF_KEY: Final = "NOGROUP No such consumer group '{group}' for key name '{key}'"
GROUP_EXISTS: Final = "BUSYGROUP Consumer Group name already exists"
NO_STREAM: Final = (
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use "
    "the MKSTREAM option to create an empty stream automatically."
)
BAD_READ_COUNT: Final = "ERR value for ENTRIESREAD must be positive or -1"
LAST_ID_IN_GROUP: Final = (
    "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of "
    "this consumer by specifying a proper ID, or use the > ID to get new messages. The {0} ID "
    "would just return an empty result set."
)
COUNT_TOO_SMALL: Final = "ERR COUNT must be > 0"

# Limit: a read or claim that finds nothing updates the consumer's seen time at most this often.
# Each update is a revision, so a polling consumer would otherwise flood the history.
_SEEN_INTERVAL_MS: Final = 50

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


def _no_group(text: str, keyspace: Keyspace, key: bytes, name: bytes) -> CommandError:
    version = keyspace.cluster_version
    return CommandError(text.format(key=quoted_key(key, version), group=quoted(name, version)))


def _update(keyspace: Keyspace) -> persistent_list.Update:
    """Return the function that updates pending entry lists in the current cluster version."""
    return (
        legacy_persistent_list.updated_singly if _is_legacy(keyspace) else persistent_list.updated
    )


def _is_legacy(keyspace: Keyspace) -> bool:
    return keyspace.cluster_version < cluster_version.VERSION_4


def _idle_ms(keyspace: Keyspace, since_ms: int) -> int:
    """Return the milliseconds elapsed since the log timestamp `since_ms`."""
    return max(keyspace.log_time_ms, keyspace.local.present_ms, since_ms) - since_ms


def _with_seen(keyspace: Keyspace, group: Group, consumer: bytes, *, is_active: bool) -> Group:
    """Return the group with a consumer's seen time, and active time if `is_active`, set to now."""
    now_ms = keyspace.log_time_ms
    if _is_legacy(keyspace):
        return group.with_seen(consumer, now_ms, None)
    before = group.consumers.get(consumer)
    active_ms = NEVER if before is None else before.last_active_ms
    return group.with_seen(consumer, now_ms, now_ms if is_active else active_ms)


def _with_attempt(keyspace: Keyspace, group: Group, consumer: bytes) -> Group:
    """Update a consumer's seen time after an empty read or claim; return `group` if unchanged."""
    before = group.consumers.get(consumer)
    is_recent = before is not None and keyspace.log_time_ms - before.seen_ms < _SEEN_INTERVAL_MS
    if is_recent or _is_legacy(keyspace):
        return group
    return _with_seen(keyspace, group, consumer, is_active=False)


# ------------------------------------------------------------------------- group lag


def _has_gaps(stream: Stream, start: Id) -> bool:
    """Whether XDEL may have left a gap between entries at or after `start`."""
    removed = stream.removed
    if not stream.length or removed == LOWEST or start > removed:
        return False
    return stream.first <= removed


def _entries_until(stream: Stream, id_: Id) -> int | None:
    """Return the number of entries ever added up to `id_`, or None if unknown.

    Source: streamEstimateDistanceFromFirstEverEntry() of Redis 7.
    """
    if not stream.added:
        return 0
    if id_ == stream.last or (not stream.length and id_ < stream.last):
        return stream.added
    if id_ > stream.last or not stream.length:
        return None
    first = stream.first
    if (stream.removed == LOWEST or stream.removed < first) and id_ <= first:
        return stream.added - stream.length + (id_ == first)
    return None


def _lag(keyspace: Keyspace, stream: Stream, group: Group) -> int | None:
    """Return the number of entries not yet delivered to the group, or None if unknown."""
    if not stream.added:
        return 0
    if not _is_legacy(keyspace) and (
        not stream.length or max(group.last, stream.removed) < stream.first
    ):
        # Entries that were trimmed away will never be delivered.
        return stream.length
    read = group.read
    if read is None or _has_gaps(stream, group.last):
        read = _entries_until(stream, group.last)
    return None if read is None else stream.added - read


# ---------------------------------------------------------------- reading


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
            raise _no_group(NO_GROUP_TO_READ, keyspace, key, name)
        streams.append(stream)
    found = Table()
    revision = keyspace.revision + 1
    for key, (ms, number) in zip(keys, ids, strict=True):
        entry = keyspace.find_for_write(key)
        stream = stream_of(entry)
        assert stream is not None
        group = stream.groups[name]
        if ms is None and not entries_after(stream, group.last, 1):
            changed = _with_attempt(keyspace, group, consumer)
            if changed is not group:
                change(keyspace, key, entry, stream.with_group(name, changed), revision)
            continue
        group = _with_seen(keyspace, group, consumer, is_active=ms is None and not acknowledges)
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
    last, read, is_legacy = group.last, group.read, _is_legacy(keyspace)
    was_trimmed = bool(entries) and last < stream.first and not is_legacy
    for entry in entries:
        id_ = entry[:2]
        if read is not None and not (was_trimmed or _has_gaps(stream, id_ if is_legacy else last)):
            read += 1
        elif stream.added:
            read = _entries_until(stream, id_)
        last, was_trimmed = id_, False
    group = group._replace(last=last, read=read)
    if not acknowledges:
        now_ms = keyspace.log_time_ms
        added = [Delivery(ms, number, consumer, now_ms, 1) for ms, number, _ in entries]
        # After XGROUP SETID, some of them may be pending already.
        held = group.deliveries(entry[:2] for entry in entries)
        group = group.updated(list(held.values()), added, _update(keyspace))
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
    _charge_each(keyspace, entries.values())
    result: list[list[object]] = [
        [format_id(id_), list(entries[id_][2]) if id_ in entries else NullArray()] for id_ in ids
    ]
    held = list(group.deliveries(entries).values())
    now_ms = keyspace.log_time_ms
    again = [Delivery(one.ms, one.number, consumer, now_ms, one.times + 1) for one in held]
    return group.updated(held, again, _update(keyspace)), result


def _charge_each(keyspace: Keyspace, entries: Iterable[StreamEntry]) -> None:
    """Count entries against the result size limit one by one, so no single result exceeds it."""
    for entry in entries:
        charge(keyspace, 1, sum(map(len, entry[2])))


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
    done = _pending_among(group, paired(numbers))
    if done:
        changed = group.updated(done, (), _update(keyspace))
        change(keyspace, key, entry, stream.with_group(name, changed))
    return len(done)


def _pending_among(group: Group, ids: list[Id]) -> list[Delivery]:
    """Return the pending entries for `ids`, without duplicates, in request order."""
    held = group.deliveries(ids)
    return [held.pop(id_) for id_ in ids if id_ in held]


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


def _group_of(keyspace: Keyspace, key: bytes, name: bytes) -> tuple[Stream, Group]:
    """Return a stream and one of its groups, or raise NOGROUP."""
    stream = stream_of(keyspace.find(key))
    if stream is None or name not in stream.groups:
        raise _no_group(NO_GROUP, keyspace, key, name)
    return stream, stream.groups[name]


def xpending(keyspace: Keyspace, command: Command) -> object:
    """Execute XPENDING. Operands: key, group, then the fields of `_Pending`."""
    _, key, name, *fields = command
    asked = _Pending(*fields)
    _, group = _group_of(keyspace, key, name)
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
    for page in _pages(source, persistent_list.rank_of(source, low), asked.max_count):
        for held in page if asked.consumer is None else group.deliveries(page).values():
            id_ = held[:2]
            if id_ > high or len(result) == asked.max_count:
                return result
            idle_ms = _idle_ms(keyspace, held.since_ms)
            if idle_ms >= (asked.idle_ms or 0):
                charge(keyspace, 4)
                result.append([format_id(id_), held.consumer, idle_ms, held.times])
    return result


def _pages(source: persistent_list.Node, first: int, wanted: int) -> Iterator[list[Any]]:
    """Yield the elements from position `first`, in pages of about `wanted` elements."""
    size, step = persistent_list.size_of(source), min(wanted + 1, persistent_list.LEAF_MAX)
    for index in range(first, size, step):
        yield persistent_list.part(source, index, min(index + step, size))


# ---------------------------------------------------------------- claims


class _Claim(NamedTuple):
    """The operands of XCLAIM between the consumer and the ids.

    Attributes:
        idle_ms: Claim only entries that have been idle for at least this long.
        since_ms: TIME, the new delivery time in log time; or nil.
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
    check_value(consumer, limits)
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


def xclaim(keyspace: Keyspace, command: Command) -> object:
    """Execute XCLAIM. Operands: key, group, consumer, the fields of `_Claim`, ids."""
    _, key, name, consumer, *fields = command
    claim = _Claim(*fields[:8])
    stream, group = _group_of(keyspace, key, name)
    now_ms = keyspace.log_time_ms
    since_ms = now_ms if claim.since_ms is None else claim.since_ms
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
            times = (1 if held is None else held.times) + (not claim.only_ids)
        claimed[id_] = Delivery(id_[0], id_[1], consumer, since_ms, times)
        given.append(entries[id_])
    _charge_each(keyspace, given)
    gone = _pending_among(group, [id_ for id_ in ids if id_ not in entries])
    gone += [before[id_] for id_ in claimed if id_ in before]
    added = list(claimed.values())
    changed = group._replace(last=max(group.last, last))
    if not added:
        changed = _with_attempt(keyspace, changed, consumer)
    elif consumer not in group.consumers or not _is_legacy(keyspace):
        changed = _with_seen(keyspace, changed, consumer, is_active=True)
    if gone != added or _is_legacy(keyspace):
        changed = changed.updated(gone, added, _update(keyspace))
    if changed != group:
        _store_group(keyspace, key, name, changed)
    return _claimed(given, only_ids=claim.only_ids)


def _claimed(entries: list[StreamEntry], *, only_ids: int) -> object:
    """Convert claimed entries to their reply format."""
    return [format_id(entry) for entry in entries] if only_ids else entries_result(entries)


def _store_group(keyspace: Keyspace, key: bytes, name: bytes, group: Group) -> None:
    """Store a changed group in its stream."""
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    assert stream is not None
    change(keyspace, key, entry, stream.with_group(name, group))


def parse_xautoclaim(arguments: list[bytes], limits: Limits) -> Command:
    """XAUTOCLAIM key group consumer milliseconds start [COUNT count] [JUSTID]"""
    _, key, name, consumer, idle, start, *args = arguments
    check_key(key, limits)
    check_value(consumer, limits)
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


def xautoclaim(keyspace: Keyspace, command: Command) -> object:
    """Execute XAUTOCLAIM.

    Operands: key, group, consumer, minimum idle ms, start id, count, JUSTID (0 or 1).
    """
    _, key, name, consumer, idle_ms, ms, number, max_count, only_ids = command
    stream, group = _group_of(keyspace, key, name)
    now_ms = keyspace.log_time_ms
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
    _charge_each(keyspace, given)
    if taken:
        changed = _with_seen(keyspace, group, consumer, is_active=True)
    else:
        changed = _with_attempt(keyspace, group, consumer)
    if gone or changed is not group:
        more = int(not only_ids)
        added = [Delivery(one.ms, one.number, consumer, now_ms, one.times + more) for one in taken]
        _store_group(keyspace, key, name, changed.updated(gone + taken, added, _update(keyspace)))
    deleted = [format_id(one[:2]) for one in gone]
    return [format_id(following), _claimed(given, only_ids=only_ids), deleted]


def _pending_entries(
    stream: Stream, group: Group, first: int, wanted: int
) -> Iterator[tuple[Delivery, StreamEntry | None]]:
    """Yield deliveries from position `first`, each with its entry, or None if that was deleted."""
    for page in _pages(group.pending, first, wanted):
        entries = stream.entries(held[:2] for held in page)
        for held in page:
            yield held, entries.get(held[:2])


# ---------------------------------------------------------------- XGROUP


def _parse_id_or_last(text: bytes) -> tuple[int | None, int | None]:
    return (None, None) if text == b"$" else parse_id(text)


def _read_count(text: bytes) -> int | None:
    """Parse the value of ENTRIESREAD; None means unknown."""
    count = integer_argument(text)
    if count < -1:
        raise CommandError(BAD_READ_COUNT)
    return None if count < 0 else count


def _unknown(arguments: list[bytes]) -> CommandError:
    """Return the error for an unknown option of a subcommand."""
    return CommandError(
        f"ERR unknown subcommand or wrong number of arguments for '{quoted(arguments[1])}'. "
        f"Try {quoted(arguments[0].upper())} HELP."
    )


def parse_xgroup(arguments: list[bytes], limits: Limits) -> Command:
    """XGROUP CREATE | SETID | DESTROY | CREATECONSUMER | DELCONSUMER | HELP"""
    subcommand = arguments[1].upper()
    if subcommand == b"HELP":
        return (int(Opcode.STREAM_HELP), int(InfoKind.GROUPS))
    key, name, *args = arguments[2:]
    check_key(key, limits)
    check_value(name, limits)
    opcode = int(Opcode[f"XGROUP_{subcommand.decode()}"])
    if subcommand == b"DESTROY":
        return (opcode, key, name)
    if subcommand in (b"CREATECONSUMER", b"DELCONSUMER"):
        check_value(args[0], limits)
        return (opcode, key, name, args[0])
    read: int | None = None
    makes_stream = 0
    options = args[1:]
    position = 0
    while position < len(options):
        option = options[position].upper()
        if option == b"MKSTREAM" and subcommand == b"CREATE":
            makes_stream = 1
        elif option == b"ENTRIESREAD" and position + 1 < len(options):
            position += 1
            read = _read_count(options[position])
        else:
            raise _unknown(arguments)
        position += 1
    if subcommand == b"CREATE":
        return (opcode, key, name, *_parse_id_or_last(args[0]), read, makes_stream)
    last = {b"-": LOWEST, b"+": HIGHEST}.get(args[0]) or _parse_id_or_last(args[0])
    return (opcode, key, name, *last, read)


def _stream_for(keyspace: Keyspace, key: bytes) -> Stream:
    """Return the stream at `key`, which must exist."""
    stream = stream_of(keyspace.find_for_write(key))
    if stream is None:
        raise CommandError(NO_STREAM)
    return stream


def _named_group(keyspace: Keyspace, stream: Stream, key: bytes, name: bytes) -> Group:
    group = stream.groups.get(name)
    if group is None:
        raise _no_group(NO_GROUP_OF_KEY, keyspace, key, name)
    return group


def xgroup_create(keyspace: Keyspace, command: Command) -> object:
    """Execute XGROUP CREATE.

    Operands: key, group, id (nil for `$`), ENTRIESREAD or nil, MKSTREAM (0 or 1).
    """
    _, key, name, ms, number, read, makes_stream = command
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    if stream is None:
        if not makes_stream:
            raise CommandError(NO_STREAM)
        stream = Stream.empty()
    if name in stream.groups:
        raise CommandError(GROUP_EXISTS)
    last = stream.last if ms is None else (ms, number)
    change(keyspace, key, entry, stream.with_group(name, Group(last, read, [], {})))
    return OK


def xgroup_setid(keyspace: Keyspace, command: Command) -> object:
    """Execute XGROUP SETID. Operands: key, group, id (nil for `$`), ENTRIESREAD or nil."""
    _, key, name, ms, number, read = command
    stream = _stream_for(keyspace, key)
    group = _named_group(keyspace, stream, key, name)
    last = stream.last if ms is None else (ms, number)
    _store_group(keyspace, key, name, group._replace(last=last, read=read))
    return OK


def xgroup_destroy(keyspace: Keyspace, command: Command) -> object:
    """Execute XGROUP DESTROY. Operands: key, group."""
    _, key, name = command
    stream = _stream_for(keyspace, key)
    if name not in stream.groups:
        return 0
    change(keyspace, key, keyspace.find_for_write(key), stream.with_group(name, None))
    return 1


def xgroup_createconsumer(keyspace: Keyspace, command: Command) -> object:
    """Execute XGROUP CREATECONSUMER. Operands: key, group, consumer."""
    _, key, name, consumer = command
    group = _named_group(keyspace, _stream_for(keyspace, key), key, name)
    if consumer in group.consumers:
        return 0
    _store_group(keyspace, key, name, _with_seen(keyspace, group, consumer, is_active=False))
    return 1


def xgroup_delconsumer(keyspace: Keyspace, command: Command) -> object:
    """Execute XGROUP DELCONSUMER. Operands: key, group, consumer."""
    _, key, name, consumer = command
    group = _named_group(keyspace, _stream_for(keyspace, key), key, name)
    if consumer not in group.consumers:
        return 0
    count = persistent_list.size_of(group.consumers[consumer].pending)
    _store_group(keyspace, key, name, group.without_consumer(consumer, _update(keyspace)))
    return count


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
            raise _unknown(arguments)
        max_count = 10
        if len(args) == 3:
            if args[1].upper() != b"COUNT":
                raise _unknown(arguments)
            max_count = integer_argument(args[2])
            max_count = 10 if max_count < 0 else max_count
    return (opcode, int(InfoKind.STREAM), key, None, max_count)


def xinfo(keyspace: Keyspace, command: Command) -> object:
    """Execute XINFO. Operands: InfoKind, key, group or nil, count for FULL (0 for all) or nil."""
    _, kind, key, name, max_count = command
    stream = stream_of(keyspace.find(key))
    if stream is None:
        raise CommandError(NO_SUCH_KEY)
    if kind == InfoKind.CONSUMERS:
        group = _named_group(keyspace, stream, key, name)
        return [_describe_consumer(keyspace, *one) for one in in_order(group.consumers.items())]
    if kind == InfoKind.LAST:
        return format_id(stream.last)
    if kind == InfoKind.NEWS:
        return len(entries_after(stream, _named_group(keyspace, stream, key, name).last, max_count))
    if kind == InfoKind.GROUPS:
        return [
            Pairs((
                b"name", one, b"consumers", len(group.consumers),
                b"pending", persistent_list.size_of(group.pending),
                b"last-delivered-id", format_id(group.last),
                b"entries-read", group.read, b"lag", _lag(keyspace, stream, group),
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
    entries = charged(keyspace, stream.part(0, min(max_count or stream.length, stream.length)))
    groups = [
        _describe_group(keyspace, stream, one, group, max_count)
        for one, group in sorted(stream.groups.items())
    ]
    described += (b"entries", entries_result(entries), b"groups", groups)
    return described


def _describe_consumer(keyspace: Keyspace, name: bytes, consumer: Consumer) -> Pairs:
    """Describe a consumer for XINFO CONSUMERS."""
    described = Pairs((
        b"name", name, b"pending", persistent_list.size_of(consumer.pending),
        b"idle", _idle_ms(keyspace, consumer.seen_ms),
    ))  # fmt: skip
    if not _is_legacy(keyspace):
        active_ms = consumer.last_active_ms
        described += (b"inactive", NEVER if active_ms == NEVER else _idle_ms(keyspace, active_ms))
    return described


def _describe_group(
    keyspace: Keyspace, stream: Stream, name: bytes, group: Group, max_count: int
) -> Pairs:
    """Describe a group for XINFO STREAM FULL."""

    def first(source: persistent_list.Node) -> list[Delivery]:
        size = persistent_list.size_of(source)
        found = persistent_list.part(source, 0, min(max_count or size, size))
        return found if source is group.pending else list(group.deliveries(found).values())

    consumers = [
        Pairs((
            b"name", one, b"seen-time", consumer.seen_ms,
            *(() if _is_legacy(keyspace) else (b"active-time", consumer.last_active_ms)),
            b"pel-count", persistent_list.size_of(consumer.pending),
            b"pending", [[format_id(held[:2]), held.since_ms, held.times]
                         for held in first(consumer.pending)],
        ))
        for one, consumer in in_order(group.consumers.items())
    ]  # fmt: skip
    return Pairs((
        b"name", name, b"last-delivered-id", format_id(group.last),
        b"entries-read", group.read, b"lag", _lag(keyspace, stream, group),
        b"pel-count", persistent_list.size_of(group.pending),
        b"pending", [[format_id(held[:2]), held.consumer, held.since_ms, held.times]
                     for held in first(group.pending)],
        b"consumers", consumers,
    ))  # fmt: skip


def stream_help(_keyspace: Keyspace, command: Command) -> object:
    """Execute XGROUP HELP or XINFO HELP. Operands: InfoKind."""
    return list(_GROUP_HELP if command[1] == InfoKind.GROUPS else _INFO_HELP)


PARSERS: Final[dict[bytes, Parser]] = {
    b"XREADGROUP": parse_xreadgroup,
    b"XACK": parse_xack,
    b"XPENDING": parse_xpending,
    b"XCLAIM": parse_xclaim,
    b"XAUTOCLAIM": parse_xautoclaim,
    b"XGROUP": parse_xgroup,
    b"XINFO": parse_xinfo,
}

HANDLERS: Final[dict[Opcode, Handler]] = {
    Opcode.XREADGROUP: xreadgroup,
    Opcode.XACK: xack,
    Opcode.XPENDING: xpending,
    Opcode.XCLAIM: xclaim,
    Opcode.XAUTOCLAIM: xautoclaim,
    Opcode.XGROUP_CREATE: xgroup_create,
    Opcode.XGROUP_SETID: xgroup_setid,
    Opcode.XGROUP_DESTROY: xgroup_destroy,
    Opcode.XGROUP_CREATECONSUMER: xgroup_createconsumer,
    Opcode.XGROUP_DELCONSUMER: xgroup_delconsumer,
    Opcode.XINFO: xinfo,
    Opcode.STREAM_HELP: stream_help,
}
