"""The commands that create, list and drop search indexes. `raftkv.search` executes the others."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AclChecker, AclRefusal
from raftkv.kv.acl.users import User
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.catalog.option_reader import shown, unsupported
from raftkv.kv.commands.caches import awaits_expiry
from raftkv.kv.commands.index_schema import parse_schema
from raftkv.kv.commands.operation import NO_KEYS, Cost, Keys, Operation
from raftkv.kv.state.entries import MODIFY_REVISION
from raftkv.kv.state.indexes import INDEXES_MAX, Definition, Schema, unpack_schema
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import Members

# Clients compare these texts, which have no error code in Redis either.
INDEX_EXISTS: Final = "Index already exists"
UNKNOWN_INDEX: Final = "Unknown index name"
_NAME_BYTES_MAX: Final = 1024
# The position of the index's name in the commands that use an existing index.
_INDEX_AT: Final = {
    b"FT.SEARCH": 1, b"FT.AGGREGATE": 1, b"FT.CURSOR": 2, b"FT.HYBRID": 1,
    b"FT.INFO": 1, b"FT.DROPINDEX": 1,
}  # fmt: skip


def parse_create(arguments: list[bytes], _limits: Limits) -> Command:
    """FT.CREATE index [option ...] SCHEMA field [field ...]"""
    if len(arguments[1]) > _NAME_BYTES_MAX:
        raise CommandError(f"ERR the name of an index can have at most {_NAME_BYTES_MAX} bytes")
    return (int(Opcode.FT_CREATE), arguments[1], parse_schema(arguments[2:]).packed())


def create(keyspace: Keyspace, command: Command) -> object:
    """Define an index. Operands: name, packed schema, then optionally a user name."""
    _, name, packed = command[:3]
    if type(name) is not bytes:
        raise TypeError("a logged index has a name of an invalid type")
    indexes, schema = keyspace.system.indexes, unpack_schema(packed)
    _authorize(keyspace, command, b"FT.CREATE", schema, deletes=False)
    if name in indexes:
        raise CommandError(INDEX_EXISTS)
    if len(indexes) >= INDEXES_MAX:
        raise CommandError(f"ERR a cluster can have at most {INDEXES_MAX} indexes")
    keyspace.system.indexes = {**indexes, name: Definition(schema)}
    return OK


def parse_drop(arguments: list[bytes], _limits: Limits) -> Command:
    """FT.DROPINDEX index [DD]"""
    for option in arguments[2:]:
        # Some versions of redis-py send an empty argument in place of DD.
        if option.upper() not in (b"DD", b""):
            raise unsupported(f"the option {shown(option)} of FT.DROPINDEX")
    return (int(Opcode.FT_DROPINDEX), arguments[1], int(any(arguments[2:])))


def drop(keyspace: Keyspace, command: Command) -> object:
    """Drop an index, or have the leader delete its documents and drop it then.

    Operands: name, 1 to delete the documents, then optionally a user name.
    """
    _, name, with_documents = command[:3]
    indexes = dict(keyspace.system.indexes)
    if name not in indexes:
        raise CommandError(UNKNOWN_INDEX)
    _authorize(
        keyspace, command, b"FT.DROPINDEX", indexes[name].schema, deletes=bool(with_documents)
    )
    if with_documents:
        indexes[name] = indexes[name]._replace(dropped_at=keyspace.revision)
    elif indexes[name].dropped_at is None:
        del indexes[name]
    keyspace.system.indexes = indexes
    return OK


def _authorize(
    keyspace: Keyspace, command: Command, name: bytes, schema: Schema, *, deletes: bool
) -> None:
    """Check the command's user, if any. Before apply, the name could be another index's."""
    for user in command[3:]:
        checker = AclChecker(keyspace.system.users.by_name.get(user) or User(0))
        if refusal := checker.index_refusal(name, command[1], schema.prefixes, deletes=deletes):
            keyspace.local.note_denied(user, refusal._replace(stage="apply"))
            raise CommandError(refusal.message)


def dry_run_refusal(
    keyspace: Keyspace, checker: AclChecker, name: bytes, args: Sequence[bytes]
) -> AclRefusal | None:
    """Check the prefixes of any request's index, for ACL DRYRUN; part of the log format."""
    if name == b"FT.CREATE":
        try:
            schema = parse_schema(args[2:])
        except CommandError:
            return None
    elif 0 < (at := _INDEX_AT.get(name, 0)) < len(args) and args[at] in keyspace.system.indexes:
        schema = keyspace.system.indexes[args[at]].schema
    else:
        return None
    deletes = name == b"FT.DROPINDEX" and any(args[2:])
    return checker.index_refusal(name, args[1], schema.prefixes, deletes=deletes)


def delete_documents(keyspace: Keyspace, command: Command) -> object:
    """Delete documents of an index that is being dropped, unless they have changed since.

    Operands: name, revision of the drop, 1 to drop the index afterwards, key, ...
    """
    _, name, dropped_at, is_last, *keys = command
    indexes, events = keyspace.system.indexes, keyspace.local.events
    if name not in indexes or dropped_at is None or indexes[name].dropped_at != dropped_at:
        return 0
    count = 0
    for key in filter(indexes[name].schema.covers, keys):
        entry = keyspace.peek(key)
        if entry is None or awaits_expiry(entry, keyspace.log_time_ms):
            continue
        if entry[MODIFY_REVISION] <= dropped_at:
            keyspace.remove(key)
            count += 1
            if events is not None:
                events.add("g", b"del", key)
    keyspace.revision += bool(count)
    if is_last:
        keyspace.system.indexes = {other: one for other, one in indexes.items() if other != name}
    return count


def parse_list(_arguments: list[bytes], _limits: Limits) -> Command:
    """FT._LIST"""
    return (int(Opcode.FT_LIST),)


def list_names(keyspace: Keyspace, _command: Command) -> object:
    """Return the names of all indexes. No operands."""
    return Members(sorted(keyspace.system.indexes))


def parse_search(arguments: list[bytes], _limits: Limits) -> Command:
    """FT.SEARCH index query [option ...]"""
    return (int(Opcode.FT_SEARCH), *arguments[1:])


def parse_aggregate(arguments: list[bytes], _limits: Limits) -> Command:
    """FT.AGGREGATE index query [option ...]"""
    return (int(Opcode.FT_AGGREGATE), *arguments[1:])


def parse_cursor(arguments: list[bytes], _limits: Limits) -> Command:
    """FT.CURSOR READ|DEL index cursor [COUNT count]"""
    # It takes the form of a search with an empty query.
    return (int(Opcode.FT_CURSOR), arguments[2], b"", arguments[1], *arguments[3:])


def parse_hybrid(arguments: list[bytes], _limits: Limits) -> Command:
    """FT.HYBRID index SEARCH query option [option ...]"""
    return (int(Opcode.FT_HYBRID), arguments[1], arguments[3], arguments[2], *arguments[4:])


def parse_info(arguments: list[bytes], _limits: Limits) -> Command:
    """FT.INFO index"""
    return (int(Opcode.FT_INFO), arguments[1])


def refuse(_keyspace: Keyspace, _command: Command) -> Generator[None, None, object]:
    """Keep the contents of indexes out of the log. Operands: the arguments of the request."""
    yield
    raise CommandError("ERR an index cannot be read in a transaction or a script")


PARSERS: Final = {
    b"FT.CREATE": parse_create,
    b"FT.DROPINDEX": parse_drop,
    b"FT._LIST": parse_list,
    b"FT.SEARCH": parse_search,
    b"FT.AGGREGATE": parse_aggregate,
    b"FT.CURSOR": parse_cursor,
    b"FT.HYBRID": parse_hybrid,
    b"FT.INFO": parse_info,
}
OPERATIONS: Final = {
    Opcode.FT_CREATE: Operation(create, NO_KEYS, Cost.SMALL),
    Opcode.FT_DROPINDEX: Operation(drop, NO_KEYS, Cost.SMALL),
    Opcode.FT_DELETE: Operation(delete_documents, Keys(4, -1), Cost.SMALL),
    Opcode.FT_LIST: Operation(list_names, NO_KEYS),
    Opcode.FT_SEARCH: Operation(refuse, NO_KEYS),
    Opcode.FT_AGGREGATE: Operation(refuse, NO_KEYS),
    Opcode.FT_CURSOR: Operation(refuse, NO_KEYS),
    Opcode.FT_HYBRID: Operation(refuse, NO_KEYS),
    Opcode.FT_INFO: Operation(refuse, NO_KEYS),
}
