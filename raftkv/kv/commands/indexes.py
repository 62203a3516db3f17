"""The commands that define search indexes and aliases. `raftkv.search` executes the others."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import suppress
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
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.owners import NO_OWNER
from raftkv.kv.state.system.indexes import (
    Definition,
    Schema,
    alias_budget,
    index_budget,
    index_named,
    unpack_schema,
)
from raftkv.system.fair_share import Budget
from raftkv.types import Members

# Clients compare these texts, which have no error code in Redis either.
INDEX_EXISTS: Final = "Index already exists"
UNKNOWN_INDEX: Final = "Unknown index name"
UNKNOWN_ALIAS: Final = "Alias does not exist"
_NAME_BYTES_MAX: Final = 1024
# The positions at which a command names existing indexes.
_INDEXES_AT: Final = {
    b"FT.SEARCH": (1,), b"FT.AGGREGATE": (1,), b"FT.CURSOR": (2,), b"FT.HYBRID": (1,),
    b"FT.INFO": (1,), b"FT.DROPINDEX": (1,),
    b"FT.ALIASADD": (2,), b"FT.ALIASUPDATE": (2, 1), b"FT.ALIASDEL": (1,),
}  # fmt: skip


def parse_create(arguments: list[bytes], _limits: Limits) -> Command:
    """FT.CREATE index [option ...] SCHEMA field [field ...]"""
    return (int(Opcode.FT_CREATE), _new_name(arguments[1]), parse_schema(arguments[2:]).packed())


def _new_name(name: bytes) -> bytes:
    if len(name) > _NAME_BYTES_MAX:
        raise CommandError(f"ERR the name of an index can have at most {_NAME_BYTES_MAX} bytes")
    return name


def create(keyspace: Keyspace, command: Command) -> object:
    """Define an index. Operands: name, packed schema, then optionally a user name."""
    _, name, packed = command[:3]
    if type(name) is not bytes:
        raise TypeError("a logged index has a name of an invalid type")
    indexes, schema = keyspace.system.indexes, unpack_schema(packed)
    _authorize(keyspace, command, b"FT.CREATE", schema, deletes=False)
    if index_named(indexes, name) is not None:
        raise CommandError(INDEX_EXISTS)
    owner = NO_OWNER
    if len(command) > 3 and keyspace.rules.shares_budgets:
        owner = keyspace.system.users.by_name[command[3]].number
    _check_room(keyspace, index_budget(indexes), owner, "indexes")
    keyspace.system.indexes = {**indexes, name: Definition(schema, owner=owner)}
    return OK


def _check_room(keyspace: Keyspace, budget: Budget[int], owner: int, what: str) -> None:
    if budget.used >= budget.limit:
        raise CommandError(f"ERR a cluster can have at most {budget.limit} {what}")
    if keyspace.rules.shares_budgets and not budget.allows(owner, 1):
        raise CommandError(f"ERR this user has its share of the cluster's {budget.limit} {what}")


def parse_drop(arguments: list[bytes], _limits: Limits) -> Command:
    """FT.DROPINDEX index [DD]"""
    for option in arguments[2:]:
        # Some versions of redis-py send an empty argument in place of DD.
        if option.upper() not in (b"DD", b""):
            raise unsupported(f"the option {shown(option)} of FT.DROPINDEX")
    return (int(Opcode.FT_DROPINDEX), arguments[1], int(any(arguments[2:])))


def drop(keyspace: Keyspace, command: Command) -> object:
    """Drop an index, or have the leader delete its documents and drop it then.

    Operands: name or alias, 1 to delete the documents, then optionally a user name.
    """
    indexes, with_documents = dict(keyspace.system.indexes), command[2]
    if (name := index_named(indexes, command[1])) is None:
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


def parse_add_alias(arguments: list[bytes], _limits: Limits) -> Command:
    """FT.ALIASADD alias index"""
    return (int(Opcode.FT_ALIASADD), _new_name(arguments[1]), arguments[2])


def parse_update_alias(arguments: list[bytes], _limits: Limits) -> Command:
    """FT.ALIASUPDATE alias index"""
    return (int(Opcode.FT_ALIASUPDATE), _new_name(arguments[1]), arguments[2])


def set_alias(keyspace: Keyspace, command: Command) -> object:
    """Give an index an alias; FT_ALIASUPDATE may take it from another index.

    Operands: alias, name of the index, then optionally a user name.
    """
    opcode, alias, name = command[:3]
    if type(alias) is not bytes:
        raise TypeError("a logged alias has an invalid type")
    indexes, may_move = dict(keyspace.system.indexes), opcode == Opcode.FT_ALIASUPDATE
    request = b"FT.ALIASUPDATE" if may_move else b"FT.ALIASADD"
    if name not in indexes:
        raise CommandError(f"{UNKNOWN_INDEX} (or name is an alias itself)")
    _authorize(keyspace, command, request, indexes[name].schema, deletes=False)
    if alias in indexes:
        raise CommandError("Alias conflicts with an existing index name")
    if (previous := index_named(indexes, alias)) is None:
        _check_room(keyspace, alias_budget(indexes), indexes[name].owner, "aliases")
    elif may_move:
        indexes[previous] = _without_alias(keyspace, command, request, previous)
    else:
        raise CommandError("Alias already exists")
    indexes[name] = indexes[name]._replace(aliases=tuple(sorted((*indexes[name].aliases, alias))))
    keyspace.system.indexes = indexes
    return OK


def parse_delete_alias(arguments: list[bytes], _limits: Limits) -> Command:
    """FT.ALIASDEL alias"""
    return (int(Opcode.FT_ALIASDEL), arguments[1], b"")


def delete_alias(keyspace: Keyspace, command: Command) -> object:
    """Remove an alias. Operands: alias, an empty name, then optionally a user name."""
    indexes = keyspace.system.indexes
    name = index_named(indexes, command[1])
    if name is None or name == command[1]:
        raise CommandError(UNKNOWN_ALIAS)
    definition = _without_alias(keyspace, command, b"FT.ALIASDEL", name)
    keyspace.system.indexes = {**indexes, name: definition}
    return OK


def _without_alias(keyspace: Keyspace, command: Command, request: bytes, name: bytes) -> Definition:
    """Return the definition of an index without the command's alias, if that may be removed."""
    definition = keyspace.system.indexes[name]
    _authorize(keyspace, command, request, definition.schema, deletes=False)
    if definition.dropped_at is not None:
        # A client that has dropped the index by this alias watches the alias for the end.
        raise CommandError(f"ERR FT.DROPINDEX DD is still deleting the index {shown(name)}")
    aliases = tuple([one for one in definition.aliases if one != command[1]])
    return definition._replace(aliases=aliases)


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
    indexes = keyspace.system.indexes
    named = [index_named(indexes, args[at]) for at in _INDEXES_AT.get(name, ()) if at < len(args)]
    schemas = [indexes[one].schema for one in named if one is not None]
    if name == b"FT.CREATE":
        with suppress(CommandError):
            schemas = [parse_schema(args[2:])]
    for schema in schemas:
        deletes = name == b"FT.DROPINDEX" and any(args[2:])
        if refusal := checker.index_refusal(name, args[1], schema.prefixes, deletes=deletes):
            return refusal
    return None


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
    raise CommandError("ERR an index cannot be read in a log entry")


PARSERS: Final = {
    b"FT.CREATE": parse_create,
    b"FT.DROPINDEX": parse_drop,
    b"FT.ALIASADD": parse_add_alias,
    b"FT.ALIASUPDATE": parse_update_alias,
    b"FT.ALIASDEL": parse_delete_alias,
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
    Opcode.FT_ALIASADD: Operation(set_alias, NO_KEYS, Cost.SMALL),
    Opcode.FT_ALIASUPDATE: Operation(set_alias, NO_KEYS, Cost.SMALL),
    Opcode.FT_ALIASDEL: Operation(delete_alias, NO_KEYS, Cost.SMALL),
    Opcode.FT_LIST: Operation(list_names, NO_KEYS),
    Opcode.FT_SEARCH: Operation(refuse, NO_KEYS),
    Opcode.FT_AGGREGATE: Operation(refuse, NO_KEYS),
    Opcode.FT_CURSOR: Operation(refuse, NO_KEYS),
    Opcode.FT_HYBRID: Operation(refuse, NO_KEYS),
    Opcode.FT_INFO: Operation(refuse, NO_KEYS),
}
