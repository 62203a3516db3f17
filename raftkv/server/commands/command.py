"""COMMAND: describes the command table in the reply formats of Redis 7.

Cluster-aware clients use it to find a command's keys, and redis-cli builds its hints from COMMAND
DOCS.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.key_flags import key_uses
from raftkv.kv.acl.requests import requests_in
from raftkv.kv.acl.selectors import Use
from raftkv.kv.algorithms.glob_match import compile_pattern
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.key_specs import key_positions, name_of, takes_keys
from raftkv.kv.catalog.redis_modules import MODULES
from raftkv.kv.catalog.syntax import Argument, arguments_of
from raftkv.kv.catalog.table import ROWS
from raftkv.resp.encoder import NULL_ARRAY
from raftkv.server.command_table import CommandSpec
from raftkv.server.commands.context import CommandContext, help_handler
from raftkv.types import Members

HELP = """COMMAND <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
(no subcommand)
    Return details about all commands.
COUNT
    Return the total number of commands in this server.
LIST [FILTERBY (MODULE <name>|ACLCAT <category>|PATTERN <pattern>)]
    Return a list of all commands and subcommands in this server.
INFO [<command-name> ...]
    Return details about multiple commands, or about all.
DOCS [<command-name> ...]
    Return documentation details about multiple commands, or about all.
GETKEYS <full-command>
    Return the keys from a full command.
GETKEYSANDFLAGS <full-command>
    Return the keys and the access flags from a full command.
HELP
    Print this help."""
# Limit: several times the number of commands. The reply is encoded without a pause.
_NAMES_MAX = 4096
# Command groups in which only some forms have keys.
_KEYS_OPTIONAL = ("kv", "sessions")

Flags = tuple[str, ...]

# A row of the command table has the flags of the first key. Those of the others follow from the
# access that the ACL check requires for them.
_OF_FIRST_KEY: Final[dict[bytes, Flags]] = {
    **{row.name.encode(): row.key_flags for row in ROWS},
    # COMMAND INFO keeps the released flags, which are those of Redis 7.0.
    b"SINTERSTORE": ("OW", "update"),
}
_BY_USE: Final[dict[int, Flags]] = {
    0: ("RO",),
    Use.READ: ("RO", "access"),
    Use.WRITE: ("OW", "update"),
    Use.READ | Use.WRITE: ("RW", "access", "update"),
}
# The destinations that are not overwritten.
_OF_SECOND_KEY: Final[dict[bytes, Flags]] = {
    **dict.fromkeys((b"LMOVE", b"BLMOVE", b"RPOPLPUSH", b"BRPOPLPUSH", b"SMOVE"), ("RW", "insert")),
    b"RENAMENX": ("OW", "insert"),
}


def _keys_with_flags(request: Sequence[bytes]) -> Iterator[tuple[bytes, Flags]]:
    """Yield the keys of a request, including those of the commands that it wraps."""
    for name, args in requests_in(name_of(request), request):
        listed = _OF_FIRST_KEY.get(name)
        if listed is None:
            continue
        keys = list(key_uses(name, args))
        for number, (position, uses) in enumerate(keys):
            if number and name in _OF_SECOND_KEY:
                flags = _OF_SECOND_KEY[name]
            elif name in (b"DELEX", b"JSON.DEL", b"JSON.FORGET"):
                flags = ("RW", "access", "delete") if uses & Use.READ else ("RM", "delete")
            elif not listed or "variable_flags" in listed or uses != keys[0].uses:
                flags = _BY_USE[uses]
            else:
                flags = listed
            yield args[position], flags


def _key_specs(spec: CommandSpec) -> list[object]:
    specs: list[object] = []
    if spec.first_key:
        last = spec.last_key if spec.last_key < 0 else spec.last_key - spec.first_key
        found = {b"lastkey": last, b"keystep": spec.key_step, b"limit": 0}
        specs.append(_key_spec(spec.key_flags, spec.first_key, b"range", found))
    if spec.key_count_at:
        # The keys after the destination key are only read.
        flags = ("RO", "access") if specs else spec.key_flags
        counted = {b"keynumidx": 0, b"firstkey": 1, b"keystep": spec.counted_step}
        specs.append(_key_spec(flags, spec.key_count_at, b"keynum", counted))
    return specs


def _key_spec(
    flags: tuple[str, ...], first: int, kind: bytes, found: dict[bytes, int]
) -> dict[bytes, object]:
    return {
        b"flags": frozenset(flags),
        b"begin_search": {b"type": b"index", b"spec": {b"index": first}},
        b"find_keys": {b"type": kind, b"spec": found},
    }


def describe(spec: CommandSpec) -> list[object]:
    """Return the ten fields of COMMAND INFO."""
    return [
        spec.name.encode(),
        spec.arity,
        frozenset(spec.flags),
        spec.first_key,
        spec.last_key,
        spec.key_step,
        frozenset(f"@{name}" for name in spec.categories),
        [],
        _key_specs(spec),
        [describe(subcommand) for subcommand in spec.subcommands.values()],
    ]


def _describe(argument: Argument) -> dict[bytes, object]:
    """Return the COMMAND DOCS map for one argument."""
    is_token = argument.kind == "token"
    described: dict[bytes, object] = {
        b"name": argument.name.lower().encode(),
        b"type": b"pure-token" if is_token else argument.kind.encode(),
    }
    if argument.kind == "key":
        described[b"key_spec_index"] = 0
    if is_token or argument.token:
        described[b"token"] = (argument.token or argument.name).encode()
    flags = {"optional": argument.is_optional, "multiple": argument.is_multiple}
    if any(flags.values()):
        described[b"flags"] = frozenset(flag for flag, is_set in flags.items() if is_set)
    if argument.parts:
        described[b"arguments"] = [_describe(part) for part in argument.parts]
    return described


def document(spec: CommandSpec) -> dict[bytes, object]:
    """Return the map of COMMAND DOCS for one command."""
    documentation: dict[bytes, object] = {
        b"summary": spec.summary.encode(),
        b"since": spec.since.encode(),
        b"group": spec.group.encode(),
        b"complexity": spec.complexity.encode(),
    }
    for module in MODULES:
        if module.group == spec.group:
            documentation[b"module"] = module.name.encode()
    if spec.syntax and not spec.subcommands:
        documentation[b"arguments"] = [_describe(one) for one in arguments_of(spec.syntax)]
    if spec.subcommands:
        documentation[b"subcommands"] = {
            subcommand.name.encode(): document(subcommand)
            for subcommand in spec.subcommands.values()
        }
    return documentation


def _find(context: CommandContext, name: bytes) -> CommandSpec | None:
    args = name.split(b"|")
    if len(args) > 2:
        return None
    spec = context.node.table.find(args)
    return spec if spec is None or len(args) == 1 or "|" in spec.name else None


def handle_command(context: CommandContext, arguments: list[bytes]) -> object:
    """COMMAND"""
    return [describe(spec) for spec in context.node.table.top]


def handle_count(context: CommandContext, arguments: list[bytes]) -> object:
    """COMMAND COUNT"""
    return len(context.node.table.top)


def handle_info(context: CommandContext, arguments: list[bytes]) -> object:
    """COMMAND INFO [name ...]"""
    if len(arguments) == 2:
        return handle_command(context, arguments)
    if len(arguments) - 2 > _NAMES_MAX:
        raise CommandError(f"ERR COMMAND INFO takes at most {_NAMES_MAX} names")
    specs = [_find(context, name) for name in arguments[2:]]
    return [NULL_ARRAY if spec is None else describe(spec) for spec in specs]


def handle_docs(context: CommandContext, arguments: list[bytes]) -> object:
    """COMMAND DOCS [name ...]"""
    specs = (
        [_find(context, name) for name in dict.fromkeys(arguments[2:])]
        if len(arguments) > 2
        else context.node.table.top
    )
    return {spec.name.encode(): document(spec) for spec in specs if spec is not None}


def handle_getkeys(context: CommandContext, arguments: list[bytes]) -> object:
    """COMMAND GETKEYS command [argument ...]"""
    return _keys_of(context, arguments[2:])


def handle_getkeysandflags(context: CommandContext, arguments: list[bytes]) -> object:
    """COMMAND GETKEYSANDFLAGS command [argument ...]"""
    args = arguments[2:]
    if not _keys_of(context, args):
        return []
    return [[key, Members(flags)] for key, flags in _keys_with_flags(args)]


def _keys_of(context: CommandContext, args: list[bytes]) -> list[bytes]:
    spec = context.node.table.find(args)
    if spec is None or (spec.subcommands and len(args) > 1):
        raise CommandError("ERR Invalid command specified")
    if not takes_keys(name_of(args)):
        raise CommandError("ERR The command has no key arguments")
    if not spec.low <= len(args) <= spec.high:
        raise CommandError("ERR Invalid number of arguments specified for command")
    keys = [args[position] for position in key_positions(args)]
    if spec.key_count_at:
        # Only some of the announced keys are there, or the count is invalid.
        count = len(keys) - bool(spec.first_key)
        if not count or count != parse_integer(args[spec.key_count_at]):
            keys = []
    if not keys and "no_mandatory_keys" not in spec.flags and spec.group not in _KEYS_OPTIONAL:
        raise CommandError("ERR Invalid arguments specified for command")
    return keys


def handle_list(context: CommandContext, arguments: list[bytes]) -> object:
    """COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]"""
    specs = context.node.table.all()
    if len(arguments) == 2:
        return [spec.name.encode() for spec in specs]
    if len(arguments) != 5 or arguments[2].lower() != b"filterby":
        raise CommandError("ERR syntax error")
    kind, value = arguments[3].lower(), arguments[4]
    if kind == b"pattern":
        matches = compile_pattern(value.lower())
        return [spec.name.encode() for spec in specs if matches(spec.name.encode())]
    if kind == b"aclcat":
        category = value.decode("utf-8", "surrogateescape").lower()
        return [spec.name.encode() for spec in specs if category in spec.categories]
    if kind == b"module":
        groups = [one.group for one in MODULES if one.name.lower().encode() == value.lower()]
        return [spec.name.encode() for spec in specs if spec.group in groups]
    raise CommandError("ERR syntax error")


HANDLERS = {
    "command": handle_command,
    "command|count": handle_count,
    "command|info": handle_info,
    "command|docs": handle_docs,
    "command|getkeys": handle_getkeys,
    "command|getkeysandflags": handle_getkeysandflags,
    "command|list": handle_list,
    "command|help": help_handler(HELP),
}
