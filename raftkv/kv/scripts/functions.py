"""The FUNCTION command: its parsers and handlers.

The leader runs a new library's code once to discover its functions (`lua.runner`). It then logs the
library together with the function list, so that no other node has to run it. Libraries are stored
with the script cache (`state.system.script_cache`).

The operands in the handlers' docstrings are part of the log format.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.algorithms.glob_match import compile_pattern
from raftkv.kv.catalog.arguments import Parser
from raftkv.kv.catalog.opcodes import Command, Opcode, ScriptKind
from raftkv.kv.commands.operation import NO_KEYS, Operation
from raftkv.kv.rdb.dump_restore import seal, unseal
from raftkv.kv.rdb.reader import RdbReader, read_string
from raftkv.kv.rdb.writer import write_string
from raftkv.kv.scripts.shebang import split_shebang
from raftkv.kv.state.collection import charge
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.owners import NO_OWNER
from raftkv.kv.state.system.script_cache import Library, unpack_library
from raftkv.types import Members, Pairs

# The byte that precedes each library in a payload. Source: rdb.h of Redis 7.
_LIBRARY_CODE: Final = 0xF5
_VERSION: Final = 10
_POLICIES: Final = (b"APPEND", b"REPLACE", b"FLUSH")
_NAME: Final = re.compile(rb"\w+", re.ASCII)
_BAD_NAME: Final = (
    "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least "
    "one character long"
)


def name_of(text: bytes) -> bytes:
    """Return the library name from the shebang line.

    Raises:
        CommandError: The shebang line is missing or invalid.
    """
    if not text.startswith(b"#!"):
        raise CommandError("ERR Missing library metadata")
    line, end, _ = text.partition(b"\n")
    words = split_shebang(line)
    if not end or words is None:
        raise CommandError("ERR Invalid library metadata")
    engine, *options = words
    name = None
    for option in options:
        kind, _, value = option.partition(b"=")
        if kind.lower() != b"name":
            raise CommandError(f"ERR Invalid metadata value given: {_shown(option)}")
        if name is not None:
            raise CommandError("ERR Invalid metadata value, name argument was given multiple times")
        name = value
    if name is None:
        raise CommandError("ERR Library name was not given")
    if not _NAME.fullmatch(name):
        raise CommandError(_BAD_NAME)
    if engine.lower() != b"lua":
        raise CommandError(f"ERR Engine '{_shown(engine)}' not found")
    return name


def _shown(arg: bytes) -> str:
    return arg.decode("utf-8", "replace")


# ------------------------------------------------------------ handlers


def load(keyspace: Keyspace, command: Command) -> object:
    """Execute FUNCTION LOAD.

    Operands: library (see `script_cache.pack_library`). Replaces a library of the same name.
    """
    library = unpack_library(command[1])
    scripts = keyspace.system.scripts.with_library(library)
    if keyspace.rules.shares_budgets:
        scripts.check_share(NO_OWNER)
    keyspace.system.scripts = scripts
    return library.name


def delete(keyspace: Keyspace, command: Command) -> object:
    """Execute FUNCTION DELETE. Operands: name."""
    if command[1] not in keyspace.system.scripts.libraries:
        raise CommandError("ERR Library not found")
    keyspace.system.scripts = keyspace.system.scripts.without_library(command[1])
    return "OK"


def flush(keyspace: Keyspace, _command: Command) -> object:
    """Execute FUNCTION FLUSH. Operands: none."""
    if keyspace.system.scripts.libraries:
        keyspace.system.scripts = keyspace.system.scripts.without_libraries()
    return "OK"


def list_libraries(keyspace: Keyspace, command: Command) -> object:
    """Execute FUNCTION LIST. Operands: pattern or nil, WITHCODE (0 or 1)."""
    _, pattern, has_code = command
    matches = compile_pattern(b"*" if pattern is None else pattern)
    found = [one for one in keyspace.system.scripts.libraries.values() if matches(one.name)]
    charge(keyspace, sum(len(library.functions) for library in found))
    if has_code:
        charge(keyspace, 0, sum(len(library.text) for library in found))
    return [_describe(library, has_code=bool(has_code)) for library in found]


def _describe(library: Library, *, has_code: bool) -> Pairs:
    functions = [
        Pairs((b"name", name, b"description", description, b"flags", Members(flags)))
        for name, description, flags in library.functions
    ]
    code = (b"library_code", library.text) if has_code else ()
    return Pairs((b"library_name", library.name, b"engine", b"LUA", b"functions", functions, *code))


def dump(keyspace: Keyspace, _command: Command) -> object:
    """Execute FUNCTION DUMP. Operands: none."""
    libraries = keyspace.system.scripts.libraries.values()
    charge(keyspace, 0, sum(len(library.text) for library in libraries))
    parts = (bytes((_LIBRARY_CODE,)) + write_string(library.text) for library in libraries)
    return seal(b"".join(parts), _VERSION)


def stats(keyspace: Keyspace, _command: Command) -> object:
    """Execute FUNCTION STATS. Operands: none."""
    scripts = keyspace.system.scripts
    counts = (
        *(b"libraries_count", len(scripts.libraries)),
        *(b"functions_count", len(scripts.functions)),
    )
    return Pairs((b"running_script", None, b"engines", Pairs((b"LUA", Pairs(counts)))))


# ------------------------------------------------------------ requests


def parse_function(arguments: list[bytes], limits: Limits) -> Command:
    """FUNCTION LOAD | RESTORE | DELETE | FLUSH | LIST | DUMP | STATS"""
    subcommand, rest = arguments[1].upper(), arguments[2:]
    if len(rest) > _ARGUMENTS_MAX.get(subcommand, len(rest)):
        raise CommandError(
            f"ERR unknown subcommand or wrong number of arguments for '{_shown(arguments[1])}'. "
            "Try FUNCTION HELP."
        )
    return _SUBCOMMANDS[subcommand](rest, limits)


def _parse_load(args: list[bytes], _limits: Limits) -> Command:
    """Parse `FUNCTION LOAD [REPLACE] code`."""
    *options, text = args
    for option in options:
        if option.upper() != b"REPLACE":
            raise CommandError(f"ERR Unknown option given: {_shown(option)}")
    return (int(Opcode.EVAL), int(ScriptKind.LIBRARY), b"REPLACE" if options else b"", 0, text)


def _parse_restore(args: list[bytes], _limits: Limits) -> Command:
    """Parse `FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE]`."""
    payload, *options = args
    policy = options[0].upper() if options else b"APPEND"
    if policy not in _POLICIES:
        raise CommandError(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."
        )
    return (int(Opcode.EVAL), int(ScriptKind.LIBRARIES), policy, 0, payload)


def read_payload(payload: bytes, limits: Limits) -> Iterator[bytes]:
    """Yield the source of each library in a FUNCTION DUMP payload.

    Raises:
        CommandError: The payload is corrupt, has other content, or exceeds the request limits.
    """
    body = unseal(payload)
    reader = RdbReader(
        body, bytes_max=limits.request_bytes_max, items_max=limits.request_arguments_max
    )
    try:
        while reader.position < len(body):
            if reader.take(1)[0] != _LIBRARY_CODE:
                raise CommandError("ERR given type is not a function")
            yield read_string(reader)
    except ProtocolError:
        raise CommandError("ERR Failed loading functions payload") from None


def _parse_delete(args: list[bytes], _limits: Limits) -> Command:
    return (int(Opcode.FUNCTION_DELETE), args[0])


def _parse_flush(args: list[bytes], _limits: Limits) -> Command:
    if args and args[0].upper() not in (b"ASYNC", b"SYNC"):
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    return (int(Opcode.FUNCTION_FLUSH),)


def _parse_list(args: list[bytes], _limits: Limits) -> Command:
    """Parse `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`."""
    pattern, has_code = None, 0
    rest = iter(args)
    for arg in rest:
        if arg.upper() == b"WITHCODE" and not has_code:
            has_code = 1
        elif arg.upper() == b"LIBRARYNAME" and pattern is None:
            pattern = next(rest, None)
            if pattern is None:
                raise CommandError("ERR library name argument was not given")
        else:
            raise CommandError(f"ERR Unknown argument {_shown(arg)}")
    return (int(Opcode.FUNCTION_LIST), pattern, has_code)


def _parse_only(opcode: Opcode) -> Parser:
    return lambda _args, _limits: (int(opcode),)


_ARGUMENTS_MAX: Final = {b"FLUSH": 1, b"RESTORE": 2}
_SUBCOMMANDS: Final[dict[bytes, Parser]] = {
    b"LOAD": _parse_load,
    b"RESTORE": _parse_restore,
    b"DELETE": _parse_delete,
    b"FLUSH": _parse_flush,
    b"LIST": _parse_list,
    b"DUMP": _parse_only(Opcode.FUNCTION_DUMP),
    b"STATS": _parse_only(Opcode.FUNCTION_STATS),
}

PARSERS: Final[dict[bytes, Parser]] = {b"FUNCTION": parse_function}

OPERATIONS: Final = {
    Opcode.FUNCTION_LOAD: Operation(load, NO_KEYS),
    Opcode.FUNCTION_DELETE: Operation(delete, NO_KEYS),
    Opcode.FUNCTION_FLUSH: Operation(flush, NO_KEYS),
    Opcode.FUNCTION_LIST: Operation(list_libraries, NO_KEYS),
    Opcode.FUNCTION_DUMP: Operation(dump, NO_KEYS),
    Opcode.FUNCTION_STATS: Operation(stats, NO_KEYS),
}
