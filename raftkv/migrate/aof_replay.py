"""Replays the commands of an append-only file in this process, as Redis does when it starts.

Only the resulting keys go to the cluster, so the AOF's DEL, FLUSHALL and INCR never affect existing
data, and importing it again is safe.

No key expires during the replay: the clock is frozen at `now_ms`, and `now_ms` is added to every
deadline and subtracted again on output. If a command fails, its keys are skipped rather than
imported with a wrong value. If its keys are not known, the replay fails.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.encoding.text import printable
from raftkv.errors import CommandError, ProtocolError, RaftKvError
from raftkv.kv.algorithms.hash_slots import key_slot
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.apply.batch_codec import BATCH_VERSION_WITHOUT_HISTORY, encode_batch
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.catalog import cluster_version, opcodes
from raftkv.kv.catalog.key_specs import key_positions, name_of, sort_patterns, takes_keys
from raftkv.kv.catalog.redis_modules import with_module_hint
from raftkv.kv.commands.hash_value import ExpiringHash
from raftkv.kv.rdb.dump_restore import FOOTER_BYTES, VERSION_OF_IMPORTS, is_of_valkey, seal, unseal
from raftkv.kv.rdb.reader import (
    EXPIRING_HASHES,
    open_value,
    read_items,
)
from raftkv.kv.rdb.writer import write_value
from raftkv.kv.scripts import functions
from raftkv.kv.store import KvStore
from raftkv.migrate.aof_commands import (
    IGNORED,
    KNOWN,
    REWRITE,
    WRITES,
    is_confined,
    shown_name,
    unknown_effects,
    without_asking,
)
from raftkv.migrate.aof_indexes import change_indexes
from raftkv.migrate.aof_json import DELETIONS, JsonDialect
from raftkv.migrate.aof_slots import SLOT_COMMANDS, STILL_MOVING, SlotMoves
from raftkv.migrate.deadlines import replaced_keys, timed
from raftkv.migrate.indexes import Indexes
from raftkv.migrate.jsonl import LINE_BYTES_MAX
from raftkv.migrate.redis_records import PRODUCERS, UNREADABLE, Command, LeftOut, Record

_ANY: Final = 1 << 62
# The cluster applies its own limits to the result.
_LIMITS: Final = Limits(
    key_bytes_max=LINE_BYTES_MAX, value_bytes_max=LINE_BYTES_MAX, request_bytes_max=_ANY,
    request_arguments_max=_ANY,
)  # fmt: skip
# Deadlines beyond this (after the year 3900) are not shifted, because they might overflow.
_FAR_MS: Final = (1 << 46) - (1 << 43)
_SCRIPTS: Final = frozenset((b"EVAL", b"EVALSHA", b"FCALL"))
# Options of XTRIM, and of XADD before the id, and their numbers of values.
_XADD_OPTIONS: Final = {
    b"NOMKSTREAM": 0, b"KEEPREF": 0, b"MAXLEN": 1, b"MINID": 1, b"LIMIT": 1, b"IDMP": 2,
    b"IDMPAUTO": 1, b"DELREF": 0, b"ACKED": 0,
}  # fmt: skip


class _Lost(NamedTuple):
    """A key that cannot be imported."""

    reason: str


# A key is kept in its compact RDB form until a command uses it; None if the store has it.
_Held = Record | _Lost | None


class _Database:
    """One database of the source."""

    def __init__(self, now_ms: int) -> None:
        self.keys: dict[bytes, _Held] = {}
        self.with_producers: set[bytes] = set()
        self._store: KvStore | None = None
        self._head = encode_batch(now_ms, 0, 0, [], BATCH_VERSION_WITHOUT_HISTORY)

    def apply(self, *commands: opcodes.Command) -> list[Any]:
        """Execute parsed commands.

        Raises:
            CommandError: One of them failed.
        """
        if self._store is None:
            self._store = KvStore()
            self.apply((int(opcodes.Opcode.SET_LEVEL), cluster_version.NEWEST))
        results = self._store.apply(self._store.applied_index + 1, self._head, commands)
        self._store.free_slice()
        for result in results:
            if isinstance(result, opcodes.ErrorReply):
                raise CommandError(result.message)
        return results


class AofReplay:
    """The in-memory dataset built by replaying an AOF.

    Attributes:
        libraries: Source code of the function libraries, by name.
        json_dialect: How the source executed JSON commands.
    """

    def __init__(self, now_ms: int, left_out: LeftOut) -> None:
        """Start empty; `left_out` records skipped data that is not tied to one key."""
        # Other imports need not load the server.
        from raftkv.server.commands.registry import standard_commands

        self.libraries: dict[bytes, bytes] = {}
        self.indexes: Indexes = {}
        self.json_dialect = JsonDialect.UNKNOWN
        self._now_ms = now_ms
        self._left_out = left_out
        self._table = standard_commands()
        self._databases: dict[int, _Database] = defaultdict(partial(_Database, now_ms))
        self._selected = 0
        self._moves = SlotMoves()

    # ------------------------------------------------------------ input

    def begin_file(self) -> None:
        """Select database 0, in which each file of an AOF starts."""
        self._selected = 0

    def add(self, record: Record, *, of_valkey: bool) -> None:
        """Add a key from the AOF's RDB preamble."""
        database = self._databases[record.database]
        notes = LeftOut()
        supported = notes.supported(record, of_valkey=of_valkey)
        held: _Held = _Lost(next(iter(notes.keys))) if supported is None else supported
        self._put(database, record.key, held)
        if PRODUCERS in notes.keys:
            database.with_producers.add(record.key)

    def add_library(self, code: bytes) -> None:
        """Add or replace a function library; the cluster reports an invalid one."""
        try:
            self.libraries[functions.name_of(code)] = code
        except CommandError:
            self.libraries[code] = code

    def execute(self, logged: Command) -> None:
        """Replay one command other than MULTI and EXEC.

        Raises:
            RaftKvError: It is unknown or malformed, and may have changed any key.
        """
        if change_indexes(self.indexes, logged, self._selected, self._left_out):
            return
        if _names_producer(logged) and len(logged) > 1:
            self._databases[self._selected].with_producers.add(logged[1])
        for command in _equivalent(without_asking(logged), self.json_dialect):
            try:
                self._execute(name_of(command), command)
            except CommandError as error:
                self._lose(command, error)

    def _execute(self, name: bytes, command: Command) -> None:
        databases = self._databases
        if name == b"FLUSHALL" or (name == b"FLUSHDB" and not self._selected):
            self.indexes.clear()
        if name == b"SELECT":
            (self._selected,) = _numbers(command, command[1:], 1)
        elif name == b"SWAPDB":
            one, other = _numbers(command, command[1:], 2)
            databases[one], databases[other] = databases[other], databases[one]
        elif name == b"FLUSHALL":
            databases.clear()
        elif name == b"FLUSHDB":
            databases.pop(self._selected, None)
        elif name in SLOT_COMMANDS:
            self._drop_slots(self._moves.follow(command))
        elif name.startswith(b"FUNCTION|"):
            self._change_libraries(name, command)
        elif name in (b"MOVE", b"COPY") and len(command) > 2:
            self._copy(name, command)
        elif name == b"RESTORE" and len(command) > 3:
            self._restore(command)
        elif name in _SCRIPTS or not takes_keys(name):
            raise CommandError("ERR unknown command")
        else:
            self._change_keys(name, command)

    def _change_keys(self, name: bytes, command: Command) -> None:
        database = self._databases[self._selected]
        for key in replaced_keys(command):
            if database.keys.get(key) is not None:
                del database.keys[key]
        keys = [command[position] for position in key_positions(command)]
        reads_others = name == b"SORT" and sort_patterns(command)
        used = [*keys, *database.keys] if reads_others else keys
        for key in used:
            self._load(database, key)
        lost = next((one for one in map(database.keys.get, used) if isinstance(one, _Lost)), None)
        if lost is not None:
            # SORT does not change its source.
            for key in keys[1:] if name == b"SORT" else keys:
                self._put(database, key, lost)
            return
        if time := timed(command):
            command = time.at(self._postponed(self._deadline(time.time_ms, time.is_absolute)))
        args = list(command)
        spec = self._table.resolve(args)
        if spec.parse is None:
            raise CommandError("ERR unknown command")
        (result,) = database.apply(spec.parse(args, _LIMITS))
        if name in (b"DEL", b"UNLINK"):
            for key in keys:
                database.keys.pop(key, None)
        else:
            database.keys.update(dict.fromkeys(keys))
        self.json_dialect.check_result(name, command, result)
        if name in DELETIONS and result:
            (remaining,) = database.apply(_parse(b"JSON.GET", keys[0]))
            if self.json_dialect.deletes_key(remaining):
                self._put(database, keys[0], None)

    def _drop_slots(self, slots: set[int]) -> None:
        for database in self._databases.values() if slots else ():
            for key in [key for key in database.keys if key_slot(key) in slots]:
                self._put(database, key, None)

    def _restore(self, command: Command) -> None:
        time = timed(command)
        deadline_ms = self._deadline(time.time_ms, time.is_absolute) if time else 0
        record = Record(command[1], unseal(command[3]) or b"\xff", deadline_ms, self._selected)
        self.add(record, of_valkey=is_of_valkey(command[3]))

    def _copy(self, name: bytes, command: Command) -> None:
        """Replay MOVE or COPY, which may cross databases."""
        source = target = self._databases[self._selected]
        key, new_key = command[1], command[1 if name == b"MOVE" else 2]
        options = [b"DB", command[2]] if name == b"MOVE" else [*map(bytes.upper, command[3:])]
        if b"DB" in options:
            (number,) = _numbers(command, tuple(options[options.index(b"DB") + 1 :][:1]), 1)
            target = self._databases[number]
        held = self._get(source, key)
        if held is None or (b"REPLACE" not in options and self._get(target, new_key)):
            return
        self._put(target, new_key, held._replace(key=new_key) if isinstance(held, Record) else held)
        if name == b"MOVE":
            self._put(source, key, None)

    def _change_libraries(self, name: bytes, command: Command) -> None:
        if name == b"FUNCTION|FLUSH":
            self.libraries.clear()
        elif name == b"FUNCTION|DELETE":
            self.libraries.pop(command[-1], None)
        elif name == b"FUNCTION|LOAD":
            self.add_library(command[-1])
        elif name == b"FUNCTION|RESTORE" and len(command) > 2:
            if command[-1].upper() == b"FLUSH":
                self.libraries.clear()
            for code in functions.read_payload(command[2], _LIMITS):
                self.add_library(code)
        else:
            raise CommandError("ERR unknown command")

    def _lose(self, command: Command, error: CommandError) -> None:
        """Exclude the keys of a failed command from the import; raise if they are not known."""
        name = name_of(command)
        shown = shown_name(name)
        keys = [command[position] for position in key_positions(command)]
        if is_confined(name):
            keys, cause = [*command[1:2]], with_module_hint("cannot be replayed", name)
        elif name in _SCRIPTS or name not in KNOWN or (name in WRITES and not keys):
            raise RaftKvError(unknown_effects(name))
        else:
            cause = f"failed ({error}); {REWRITE}"
        note = f"the effects of {shown}, which cannot be replayed"
        if not keys and note not in self._left_out.refused:
            self._left_out.refused.append(note)
        for key in keys:
            database = self._databases[self._selected]
            if not isinstance(database.keys.get(key), _Lost):
                self._put(database, key, _Lost(f"keys changed by {shown}, which {cause}"))

    # ------------------------------------------------------------ single keys

    def _put(self, database: _Database, key: bytes, held: _Held) -> None:
        """Replace a key; None deletes it."""
        if key in database.keys and database.keys.pop(key) is None:
            database.apply(_parse(b"DEL", key))
        if held is not None:
            database.keys[key] = held

    def _load(self, database: _Database, key: bytes) -> None:
        """Restore a key into the replay store, if it is still RDB-encoded."""
        record = database.keys.get(key)
        if not isinstance(record, Record):
            return
        try:
            value, deadline_ms = _with_deadlines(record, self._postponed)
            payload = seal(value, VERSION_OF_IMPORTS)
            database.apply(_parse(b"RESTORE", key, b"%d" % deadline_ms, payload, b"ABSTTL"))
            database.keys[key] = None
        except CommandError, ProtocolError:
            database.keys[key] = _Lost(UNREADABLE)

    def _get(self, database: _Database, key: bytes) -> _Held:
        """Return a key RDB-encoded, with its original expiry times; None if it is missing."""
        if key not in database.keys or database.keys[key] is not None:
            return database.keys.get(key)
        payload, deadline_ms = database.apply(_parse(b"DUMP", key), _parse(b"PEXPIRETIME", key))
        if payload is None:
            return None
        stored = Record(key, payload[:-FOOTER_BYTES], max(deadline_ms, 0))
        return Record(key, *_with_deadlines(stored, self._restored))

    def _deadline(self, time_ms: int, is_absolute: bool) -> int:
        return max(time_ms if is_absolute else self._now_ms + time_ms, 1)

    def _postponed(self, deadline_ms: int) -> int:
        return deadline_ms + self._now_ms if 0 < deadline_ms < _FAR_MS else deadline_ms

    def _restored(self, deadline_ms: int) -> int:
        is_postponed = 0 < deadline_ms < _FAR_MS + self._now_ms
        return deadline_ms - self._now_ms if is_postponed else deadline_ms

    # ------------------------------------------------------------ output

    def records(self, is_wanted: Callable[[int], bool]) -> Iterator[Record]:
        """Yield the keys of the requested databases, and record the others as skipped."""
        for number, database in sorted(self._databases.items()):
            for key in database.keys:
                held = self._get(database, key)
                if held is None:
                    continue
                if not is_wanted(number):
                    self._left_out.databases[number] += 1
                elif self._moves.is_arriving(key):
                    self._left_out.skip(number, key, STILL_MOVING)
                elif isinstance(held, _Lost):
                    self._left_out.skip(number, key, held.reason)
                else:
                    if key in database.with_producers:
                        self._left_out.add(key, PRODUCERS)
                    yield held._replace(database=number)


def _parse(*args: bytes) -> opcodes.Command:
    return PARSERS[args[0]](list(args), _LIMITS)


def _numbers(command: Command, texts: Command, count: int) -> list[int]:
    """Parse the database numbers of a command."""
    numbers = [number for number in map(parse_integer, texts) if number is not None and number >= 0]
    if not len(numbers) == len(texts) == count:
        raise RaftKvError(f"invalid database number in {printable(b' '.join(command)[:100])}")
    return numbers


def _with_deadlines(record: Record, change: Callable[[int], int]) -> tuple[bytes, int]:
    """Return a key's value and deadline, with `change` applied to all deadlines."""
    value = record.value
    if value[0] in EXPIRING_HASHES:
        items = list(read_items(*open_value(value)))
        items[2::3] = map(change, items[2::3])
        if any(items[2::3]):
            value = write_value(ExpiringHash.empty().extended(items))
    return value, change(record.expires_at_ms)


# ------------------------------------------------------------ commands of newer servers


def _equivalent(command: Command, json_dialect: JsonDialect) -> list[Command]:
    """Translate an AOF command into supported equivalents, or return it unchanged.

    A server logs only commands that took effect, so their conditions need no check.
    """
    name = command[0].upper()
    if name in IGNORED:
        return []
    if name.startswith(b"JSON."):
        return json_dialect.equivalent(command)
    if len(command) < 4:
        return [command]
    if name == b"SET" and not {b"IFDEQ", b"IFDNE"}.isdisjoint(map(bytes.upper, command[3:])):
        return [(*command[:3], *_expiry_option(command[3:]))]
    if name == b"MSETEX":
        end = 2 + 2 * max(parse_integer(command[1]) or 0, 0)
        options = _expiry_option(command[end:])
        return [
            (b"SET", *command[at : at + 2], *options) for at in range(2, end, 2)[: len(command)]
        ]
    if name in (b"XADD", b"XTRIM"):
        return [_replayed_options(command)[0]]
    return [command]


def _expiry_option(options: Command) -> Command:
    """Return the last of the options of SET or MSETEX that concerns the TTL, with its value."""
    found: Command = ()
    words = iter(options)
    for option in map(bytes.upper, words):
        if option.startswith(b"IF"):
            next(words, None)
        elif option not in (b"NX", b"XX", b"GET"):
            found = (option,) if option == b"KEEPTTL" else (option, next(words, b""))
    return found


def _names_producer(command: Command) -> bool:
    """Whether a command carries an idempotent stream producer's id, which `_equivalent` drops."""
    name = command[0].upper()
    return name == b"XIDMPRECORD" or (name == b"XADD" and _replayed_options(command)[1])


def _replayed_options(command: Command) -> tuple[Command, bool]:
    """Strip IDMP options and the LIMIT of an exact trim; also return whether IDMP was used.

    Redis logs an approximate trim as the exact one that it made, and ignores the remaining LIMIT.
    """
    kept, position, has_producer = list(command[:2]), 2, False
    limit: Command = ()
    while position < len(command) and (option := command[position].upper()) in _XADD_OPTIONS:
        end = position + 1 + _XADD_OPTIONS[option]
        if option in (b"MAXLEN", b"MINID") and command[end - 1 : end] in ((b"=",), (b"~",)):
            end += 1
        if option.startswith(b"IDMP"):
            has_producer = True
        elif option == b"LIMIT":
            limit = command[position:end]
        else:
            kept += command[position:end]
        position = end
    if b"~" in kept[2:]:
        kept += limit
    return (*kept, *command[position:]), has_producer
