"""Reads the search indexes and aliases of a server, compares them, and creates them.

Every source is translated into arguments of FT.CREATE, so that its parser alone decides what is
supported.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from raftkv.encoding.text import printable
from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.commands.index_schema import arguments_of, parse_schema
from raftkv.kv.commands.indexes import INDEX_EXISTS, UNKNOWN_INDEX
from raftkv.kv.state.system.indexes import Definitions, Schema


class Alias(Struct, frozen=True):
    """Another name of an index."""

    index: bytes


# What a name stands for.
type Named = Schema | Alias
# By name: what it stands for, or why that cannot be copied. An alias follows its index.
type Indexes = dict[bytes, Named | str]
# Sends one command, and returns its reply or error.
type Send = Callable[[tuple[bytes, ...]], Any]

# Stands for indexes whose names are unknown.
UNNAMED: Final = b"*"
CONFLICT: Final = "the cluster has a different index of this name; FT.DROPINDEX removes it"
ALIAS_CONFLICT: Final = "in the cluster, this name stands for a different index"
# In an export, the arguments of an alias are this word and the name of its index.
ALIAS_OF: Final = b"ALIASOF"
OTHER_DATABASE: Final = "only database 0 can have indexes"
SYNONYMS: Final = "raftkv does not support synonyms"
# The options of FT.CREATE that FT.INFO calls otherwise.
_OPTIONS: Final = {
    b"key_type": b"ON", b"default_score": b"SCORE", b"default_language": b"LANGUAGE",
    b"data_type": b"TYPE",
}  # fmt: skip


def named_in(definitions: Definitions) -> dict[bytes, Named]:
    """Return the indexes and aliases of a store. An unfinished FT.DROPINDEX DD is not copied."""
    named: dict[bytes, Named] = {}
    for name, one in sorted(definitions.items()):
        named[name] = one.schema
        named.update(dict.fromkeys(one.aliases, Alias(name)))
    return named


def exported_arguments(named: Named) -> list[bytes]:
    return [ALIAS_OF, named.index] if isinstance(named, Alias) else arguments_of(named)


def named_or_reason(arguments: Sequence[bytes]) -> Named | str:
    """Parse what `exported_arguments` returns."""
    is_alias = len(arguments) == 2 and arguments[0] == ALIAS_OF
    return Alias(arguments[1]) if is_alias else schema_or_reason(arguments)


def schema_or_reason(arguments: Sequence[bytes]) -> Schema | str:
    try:
        return parse_schema(arguments)
    except CommandError as error:
        return str(error).removeprefix("ERR ")


def about(name: bytes, reason: object) -> str:
    """Return a line for a report."""
    return f"search index {printable(name)}: {reason}"


def with_count(arguments: Sequence[bytes]) -> list[bytes]:
    return [b"%d" % len(arguments), *arguments]


def create_command(name: bytes, named: Named) -> tuple[bytes, ...]:
    if isinstance(named, Alias):
        return (b"FT.ALIASADD", name, named.index)
    return (b"FT.CREATE", name, *arguments_of(named))


def arguments_in(command: Sequence[bytes]) -> list[bytes] | None:
    """Return the exported arguments of what a command creates; None if it creates no name."""
    if len(command) == 3 and command[0].upper() == b"FT.ALIASADD":
        return [ALIAS_OF, command[2]]
    return [*command[2:]] if len(command) > 1 and command[0].upper() == b"FT.CREATE" else None


def are_equivalent(first: Named, second: Named) -> bool:
    """Compare schemas, except in what changes no result and what Redis does not keep or show."""
    if isinstance(first, Alias) or isinstance(second, Alias):
        return first == second
    return _essence(first) == _essence(second)


def _essence(schema: Schema) -> tuple[object, ...]:
    words = schema.stop_words and {word.lower() for word in schema.stop_words}
    fields = [
        replace(one, vector=one.vector and replace(one.vector, tuning=())) for one in schema.fields
    ]
    return schema.key_type, set(schema.prefixes), schema.score, words, fields


def create_index(send: Send, name: bytes, named: Named) -> str:
    """Create an index or alias unless an equivalent one exists. Return why that failed, or ''."""
    reply = send(create_command(name, named))
    if not isinstance(reply, RaftKvError):
        return ""
    present = read_index(send, name)
    if not isinstance(present, str):
        has_alias = isinstance(present, Alias) or isinstance(named, Alias)
        return "" if are_equivalent(present, named) else ALIAS_CONFLICT if has_alias else CONFLICT
    return f"{reply}, and cannot be read: {present}" if str(reply) == INDEX_EXISTS else str(reply)


def read_indexes(send: Send) -> Indexes:
    """Return the indexes of Redis or raftkv, or raise the error that FT._LIST got."""
    names = send((b"FT._LIST",))
    if isinstance(names, RaftKvError):
        if "unknown command" in str(names).lower():
            return {}
        raise names
    found: Indexes = {}
    for name in sorted(map(_word, names)):
        found[name], aliases = _read(send, name)
        found.update(dict.fromkeys(aliases, Alias(name)))
    return {name: one for name, one in found.items() if one != UNKNOWN_INDEX}


def read_index(send: Send, name: bytes) -> Named | str:
    return _read(send, name)[0]


def _read(send: Send, name: bytes) -> tuple[Named | str, list[bytes]]:
    """Return what a name stands for, and the aliases of an index. Only raftkv shows those."""
    reply = send((b"FT.INFO", name))
    if isinstance(reply, RaftKvError):
        return str(reply), []
    try:
        info = _mapping(reply)
        aliases = _words(info.get(b"aliases", []))
        if name in aliases:
            return Alias(_word(info[b"index_name"])), []
        return schema_or_reason([*_schema_arguments(info)]), aliases
    except LookupError, TypeError, ValueError:
        return "FT.INFO does not show its whole definition in a known form; try an RDB file", []


def _schema_arguments(info: dict[bytes, Any]) -> Iterator[bytes]:
    # Redis omits a score of 0. INDEXALL and MAXTEXTFIELDS only choose its data structures.
    for name, value in ({b"default_score": 0} | _mapping(info[b"index_definition"])).items():
        if name == b"prefixes":
            yield from (b"PREFIX", *with_count(_words(value)))
        elif name != b"indexes_all":
            yield from (_OPTIONS.get(name, name), _word(value))
    yield from (one for one in _words(info[b"index_options"]) if one != b"MAXTEXTFIELDS")
    if b"stopwords_list" in info:
        yield from (b"STOPWORDS", *with_count(_words(info[b"stopwords_list"])))
    yield b"SCHEMA"
    for attribute in info[b"attributes"]:
        _, path, _, name, _, kind, *options = _words(attribute)
        if kind == b"VECTOR":
            end = len(options) - (options[-1] == b"INDEXMISSING")
            vector = [_OPTIONS.get(one, one) for one in options[2:end]]
            options = [options[1], *with_count(vector), *options[end:]]
        elif options[:2] == [b"SEPARATOR", b""]:
            del options[:2]
        yield from (path, b"AS", name, kind, *options)


def _mapping(reply: Any) -> dict[bytes, Any]:
    pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True)
    return {_word(name): value for name, value in pairs}


def _words(reply: Any) -> list[bytes]:
    """Return a list, or a RESP3 map with flags, as the strings that RESP2 has."""
    if isinstance(reply, dict):
        named = _mapping(reply)
        flags = named.pop(b"flags", [])
        reply = [*(one for pair in named.items() for one in pair), *flags]
    return [*map(_word, reply)]


def _word(reply: object) -> bytes:
    return reply if isinstance(reply, bytes) else str(reply).encode()
