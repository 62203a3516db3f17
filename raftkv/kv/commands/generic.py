"""Commands on keys of any type: DEL, EXISTS, RENAME, COPY, MOVE, SWAPDB, OBJECT and MEMORY.

The store tracks neither access times nor reference counts, so OBJECT cannot report them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import (
    SYNTAX_ERROR,
    Parser,
    check_key,
    integer_argument,
    parse_key,
    parse_keys,
)
from raftkv.kv.catalog.databases import (
    DATABASES,
    MARK,
    OUT_OF_RANGE,
    RESERVED_NAME,
    bare,
    client_name,
    parse_database,
    prefix_in,
    prefix_of,
)
from raftkv.kv.catalog.opcodes import OK, Command, CopyFlag, Opcode
from raftkv.kv.commands.events import Effect, EventRule, Events, deletion_events
from raftkv.kv.commands.operation import ALL_KEYS, NO_KEYS, ONE_KEY, TWO_KEYS, Cost, Operation
from raftkv.kv.state.database_counts import stored_keys
from raftkv.kv.state.entries import DEADLINE, VALUE
from raftkv.kv.state.flushing import set_generations
from raftkv.kv.state.history.edits import type_name as type_name
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.memory_accounting import bytes_of
from raftkv.kv.state.system.generations import after_swap
from raftkv.kv.state.undo import Move

# Limit: SWAPDB renames every key of both databases, and blocks other clients meanwhile.
SWAPPED_MAX: Final = 10_000
TOO_MANY_TO_SWAP: Final = (
    f"ERR SWAPDB moves at most {SWAPPED_MAX} keys; let your clients select the other database"
)
OTHER_CACHE_RULES: Final = (
    "ERR SWAPDB needs two databases with the same cache rules, or it would expose keys to eviction"
)
NO_SUCH_KEY: Final = "ERR no such key"
# Source: Redis 7, objectCommand().
NO_FREQUENCY: Final = (
    "ERR An LFU maxmemory policy is not selected, access frequency not tracked. "
    "Please note that when switching between policies at runtime LRU and LFU data "
    "will take some time to adjust."
)
SAME_OBJECTS: Final = "ERR source and destination objects are the same"
INT_RANGE_ERROR: Final = "ERR value is out of range, value must between -2147483648 and 2147483647"

# Redis reports strings up to this size as `embstr`.
_EMBEDDED_BYTES_MAX: Final = 44

_OBJECT_HELP: Final = (
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    Return the kind of internal representation used in order to store the value",
    "    associated with a <key>.",
    "FREQ <key>",
    "    Return the access frequency index of the <key>. The returned integer is",
    "    proportional to the logarithm of the recent access frequency of the key.",
    "IDLETIME <key>",
    "    Return the idle time of the <key>, that is the approximated number of",
    "    seconds elapsed since the last access to the key.",
    "REFCOUNT <key>",
    "    Return the number of references of the value associated with the specified",
    "    <key>.",
    "HELP",
    "    Prints this help.",
)

_MEMORY_HELP: Final = (
    "MEMORY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "USAGE <key> [SAMPLES <count>]",
    "    Return memory in bytes used by <key> and its value. Nested values are",
    "    sampled up to <count> times (default: 5, 0 means sample all).",
    "HELP",
    "    Prints this help.",
)

_OBJECT_OPCODES: Final = {
    b"ENCODING": Opcode.OBJECT_ENCODING,
    b"FREQ": Opcode.OBJECT_FREQ,
    b"IDLETIME": Opcode.OBJECT_IDLETIME,
    b"REFCOUNT": Opcode.OBJECT_REFCOUNT,
}


def delete(keyspace: Keyspace, command: Command) -> object:
    """Execute DEL. Operands: key, ..."""
    removed = 0
    for key in command[1:]:
        if keyspace.find_for_write(key) is not None:
            keyspace.remove(key)
            removed += 1
    if removed:
        keyspace.revision += 1
    return removed


def exists(keyspace: Keyspace, command: Command) -> object:
    """Execute EXISTS. Operands: key, ..."""
    return sum(keyspace.find(key) is not None for key in command[1:])


def type_of(keyspace: Keyspace, command: Command) -> object:
    """Execute TYPE. Operands: key."""
    entry = keyspace.inspect(command[1])
    return "none" if entry is None else type_name(entry[VALUE])


def _parse_two_keys(opcode: Opcode) -> Parser:
    number = int(opcode)

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        _, source, target = arguments
        check_key(source, limits)
        check_key(target, limits)
        return (number, source, target)

    return parse


def rename(keyspace: Keyspace, command: Command) -> object:
    """Execute RENAME. Operands: source, target."""
    _, source, target = command
    entry = keyspace.find_for_write(source)
    if entry is None:
        raise CommandError(NO_SUCH_KEY)
    if source != target:
        _move(keyspace, source, target)
    return OK


def renamenx(keyspace: Keyspace, command: Command) -> object:
    """Execute RENAMENX. Operands: source, target."""
    _, source, target = command
    if keyspace.find_for_write(source) is None:
        raise CommandError(NO_SUCH_KEY)
    if keyspace.find_for_write(target) is not None:
        return 0
    _move(keyspace, source, target)
    return 1


def parse_move(arguments: list[bytes], limits: Limits) -> Command:
    """MOVE key database"""
    key = arguments[1]
    check_key(key, limits)
    database = parse_database(arguments[2])
    if prefix_of(database) == prefix_in(key):
        raise CommandError(SAME_OBJECTS)
    return (int(Opcode.MOVE), key, _name_in(database, key))


def _name_in(database: int, key: bytes) -> bytes:
    """Return the stored name that `key` would have in `database`.

    Raises:
        CommandError: The name is reserved in that database.
    """
    name = client_name(key)
    if not database and name.startswith(MARK):
        raise CommandError(RESERVED_NAME)
    return prefix_of(database) + name


def move(keyspace: Keyspace, command: Command) -> object:
    """Execute MOVE. Operands: source, target."""
    _, source, target = command
    if keyspace.find_for_write(source) is None or keyspace.find_for_write(target) is not None:
        return 0
    _move(keyspace, source, target)
    return 1


def parse_swap(arguments: list[bytes], _limits: Limits) -> Command:
    """SWAPDB database database"""
    for text, ordinal in zip(arguments[1:], ("first", "second"), strict=True):
        if parse_integer(text) is None:
            raise CommandError(f"ERR invalid {ordinal} DB index")
    first, second = map(parse_database, arguments[1:])
    return (int(Opcode.SWAPDB), first, second)


def _is_reserved(key: bytes) -> bool:
    return client_name(key).startswith(MARK)


def _vacate(keyspace: Keyspace, key: bytes) -> None:
    """Remove an expired key. A revision of its own would fall in the middle of that of SWAPDB."""
    if keyspace.held(key) is not None:
        keyspace.remove(key)


def swap(
    keyspace: Keyspace,
    command: Command,
    *,
    is_reserved: Callable[[bytes], bool] = _is_reserved,
    vacate: Callable[[Keyspace, bytes], None] = _vacate,
) -> object:
    """Execute SWAPDB. Operands: database, database."""
    _, *databases = command
    first, second = databases
    if first == second:
        return OK
    rules = keyspace.system.caches.rules
    if rules.of_database(first) != rules.of_database(second):
        raise CommandError(OTHER_CACHE_RULES)
    names = [stored_keys(keyspace, one) for one in databases]
    live = [[key for key in keys if keyspace.inspect(key) is not None] for keys in names]
    if sum(map(len, live)) > SWAPPED_MAX:
        raise CommandError(TOO_MANY_TO_SWAP)
    if 0 in databases and any(is_reserved(key) for keys in live for key in keys):
        raise CommandError(RESERVED_NAME)
    set_generations(keyspace, after_swap(keyspace.system.generations, first, second))
    revision = keyspace.revision
    moved = []
    for keys, database in zip(live, (second, first), strict=True):
        for key in sorted(keys):
            entry = keyspace.inspect(key)
            assert entry is not None
            lease_id = keyspace.lease_of(key)
            move = Move(prefix_of(database) + bare(key))
            moved.append((move, entry, lease_id))
            keyspace.remove(key, move)
    for move, entry, lease_id in moved:
        key = move.target
        vacate(keyspace, key)
        keyspace.put(key, entry[VALUE], entry[DEADLINE], revision + 1)
        move.entry = keyspace.held(key)
        if lease_id:
            keyspace.bind(key, lease_id)
    keyspace.revision = revision + bool(moved)
    return OK


def parse_copy(arguments: list[bytes], limits: Limits) -> Command:
    """COPY source destination [DB database] [REPLACE]"""
    source, target = arguments[1], arguments[2]
    check_key(source, limits)
    check_key(target, limits)
    flags = 0
    position = 3
    while position < len(arguments):
        option = arguments[position].upper()
        if option == b"REPLACE":
            flags |= CopyFlag.REPLACE
        elif option == b"DB" and position + 1 < len(arguments):
            target = _name_in(_database(arguments[position + 1]), target)
            position += 1
        else:
            raise CommandError(SYNTAX_ERROR)
        position += 1
    if source == target:
        raise CommandError(SAME_OBJECTS)
    # Copies between databases have their own opcode, as logs of every release have it.
    opcode = Opcode.COPY if prefix_in(source) == prefix_in(target) else Opcode.COPY_TO
    return (int(opcode), source, target, int(flags))


def _database(text: bytes) -> int:
    """Parse a database index, with the error texts of COPY."""
    number = integer_argument(text)
    if not -(2**31) <= number < 2**31:
        raise CommandError(INT_RANGE_ERROR)
    if not 0 <= number < DATABASES:
        raise CommandError(OUT_OF_RANGE)
    return number


def copy(keyspace: Keyspace, command: Command) -> object:
    """Execute COPY. Operands: source, target, CopyFlag bits."""
    _, source, target, flags = command
    entry = keyspace.find_for_write(source)
    if entry is None:
        return 0
    if keyspace.find_for_write(target) is not None and not flags & CopyFlag.REPLACE:
        return 0
    revision = keyspace.revision + 1
    # The copy does not inherit the source's lease.
    keyspace.release(target)
    keyspace.put(target, entry[VALUE], entry[DEADLINE], revision)
    keyspace.revision = revision
    return 1


def _move(keyspace: Keyspace, source: bytes, target: bytes) -> None:
    """Move the value, deadline and lease of `source`, which must exist, to `target`."""
    keyspace.find_for_write(target)
    entry = keyspace.inspect(source)
    if entry is None:
        raise AssertionError("the source key of a move no longer exists")
    revision = keyspace.revision + 1
    lease_id = keyspace.lease_of(source)
    move = Move(target)
    keyspace.remove(source, move)
    keyspace.release(target)
    keyspace.put(target, entry[VALUE], entry[DEADLINE], revision)
    move.entry = keyspace.held(target)
    if lease_id:
        keyspace.bind(target, lease_id)
    keyspace.revision = revision


def parse_object(arguments: list[bytes], limits: Limits) -> Command:
    """OBJECT ENCODING | FREQ | IDLETIME | REFCOUNT key, OBJECT HELP"""
    subcommand = arguments[1].upper()
    if subcommand == b"HELP":
        _check_arity(arguments, 2, 2, "object|help")
        return (int(Opcode.OBJECT_HELP),)
    opcode = _OBJECT_OPCODES.get(subcommand)
    if opcode is None:
        raise _unknown_subcommand(arguments)
    _check_arity(arguments, 3, 3, "object|" + subcommand.decode().lower())
    check_key(arguments[2], limits)
    return (int(opcode), arguments[2])


def object_encoding(keyspace: Keyspace, command: Command) -> object:
    """Execute OBJECT ENCODING. Operands: key."""
    entry = keyspace.inspect(command[1])
    if entry is None:
        return None
    value = entry[VALUE]
    if type(value) is not bytes:
        return value.encoding
    if len(value) <= 20 and parse_integer(value) is not None:
        return b"int"
    return b"embstr" if len(value) <= _EMBEDDED_BYTES_MAX else b"raw"


def object_freq(keyspace: Keyspace, command: Command) -> object:
    """Execute OBJECT FREQ. Operands: key."""
    if keyspace.inspect(command[1]) is None:
        return None
    raise CommandError(NO_FREQUENCY)


def object_idletime(keyspace: Keyspace, command: Command) -> object:
    """Execute OBJECT IDLETIME. Operands: key.

    Access times are not tracked. Returning 0 keeps cleanup tools from deleting keys that are in
    use.
    """
    return None if keyspace.inspect(command[1]) is None else 0


def object_refcount(keyspace: Keyspace, command: Command) -> object:
    """Execute OBJECT REFCOUNT. Operands: key."""
    return None if keyspace.inspect(command[1]) is None else 1


def object_help(_keyspace: Keyspace, _command: Command) -> object:
    """Execute OBJECT HELP. Operands: none."""
    return list(_OBJECT_HELP)


def parse_memory(arguments: list[bytes], limits: Limits) -> Command:
    """MEMORY USAGE key [SAMPLES count], MEMORY HELP"""
    subcommand = arguments[1].upper()
    if subcommand == b"HELP":
        _check_arity(arguments, 2, 2, "memory|help")
        return (int(Opcode.MEMORY_HELP),)
    if subcommand != b"USAGE":
        raise _unknown_subcommand(arguments)
    _check_arity(arguments, 3, len(arguments), "memory|usage")
    check_key(arguments[2], limits)
    options = arguments[3:]
    if len(options) % 2 or any(option.upper() != b"SAMPLES" for option in options[::2]):
        raise CommandError(SYNTAX_ERROR)
    # The sample count is validated but not used.
    if any(integer_argument(value) < 0 for value in options[1::2]):
        raise CommandError(SYNTAX_ERROR)
    return (int(Opcode.MEMORY_USAGE), arguments[2])


def _check_arity(arguments: list[bytes], minimum: int, maximum: int, name: str) -> None:
    if not minimum <= len(arguments) <= maximum:
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")


def _unknown_subcommand(arguments: list[bytes]) -> CommandError:
    name = arguments[0].upper().decode()
    shown = arguments[1][:128].decode(errors="replace")
    return CommandError(f"ERR unknown subcommand '{shown}'. Try {name} HELP.")


def memory_usage(keyspace: Keyspace, command: Command) -> object:
    """Execute MEMORY USAGE. Operands: key."""
    key = command[1]
    entry = keyspace.inspect(key)
    return None if entry is None else bytes_of(key, entry[VALUE], entry[DEADLINE])


def memory_help(_keyspace: Keyspace, _command: Command) -> object:
    """Execute MEMORY HELP. Operands: none."""
    return list(_MEMORY_HELP)


def _transfer_events(source_name: bytes | None, target_name: bytes) -> EventRule:
    """Return the keyspace event rule for a command that renames, moves or copies a key.

    The target key emits the `new` event even if it already existed.
    """

    def describe(_command: Command, _result: Any, effects: list[Effect]) -> Events:
        source, target = effects
        if target.is_written and source.key != target.key:
            yield "n", b"new", target.key
            if source_name is not None:
                yield "g", source_name, source.key
            yield "g", target_name, target.key

    return describe


_COPY_EVENTS: Final = _transfer_events(None, b"copy_to")
_RENAME_EVENTS: Final = _transfer_events(b"rename_from", b"rename_to")
OPERATIONS: Final = {
    Opcode.DEL: Operation(delete, ALL_KEYS, Cost.PLAIN, deletion_events),
    Opcode.EXISTS: Operation(exists, ALL_KEYS, Cost.SMALL),
    Opcode.TYPE: Operation(type_of, ONE_KEY, Cost.SMALL),
    Opcode.RENAME: Operation(rename, TWO_KEYS, Cost.LINEAR | Cost.MOVE, _RENAME_EVENTS),
    Opcode.RENAMENX: Operation(renamenx, TWO_KEYS, events=_RENAME_EVENTS),
    Opcode.COPY: Operation(copy, TWO_KEYS, events=_COPY_EVENTS),
    Opcode.COPY_TO: Operation(copy, TWO_KEYS, events=_COPY_EVENTS),
    Opcode.MOVE: Operation(move, TWO_KEYS, events=_transfer_events(b"move_from", b"move_to")),
    Opcode.SWAPDB: Operation(swap, NO_KEYS),
    Opcode.OBJECT_ENCODING: Operation(object_encoding, ONE_KEY),
    Opcode.OBJECT_FREQ: Operation(object_freq, ONE_KEY),
    Opcode.OBJECT_IDLETIME: Operation(object_idletime, ONE_KEY),
    Opcode.OBJECT_REFCOUNT: Operation(object_refcount, ONE_KEY),
    Opcode.OBJECT_HELP: Operation(object_help, NO_KEYS),
    Opcode.MEMORY_USAGE: Operation(memory_usage, ONE_KEY),
    Opcode.MEMORY_HELP: Operation(memory_help, NO_KEYS),
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"DEL": parse_keys(Opcode.DEL),
    b"UNLINK": parse_keys(Opcode.DEL),
    b"EXISTS": parse_keys(Opcode.EXISTS),
    b"TOUCH": parse_keys(Opcode.EXISTS),
    b"TYPE": parse_key(Opcode.TYPE),
    b"MOVE": parse_move,
    b"SWAPDB": parse_swap,
    b"RENAME": _parse_two_keys(Opcode.RENAME),
    b"RENAMENX": _parse_two_keys(Opcode.RENAMENX),
    b"COPY": parse_copy,
    b"OBJECT": parse_object,
    b"MEMORY": parse_memory,
}
