"""Replays the commands of an append-only file that change the definitions of search indexes."""

from __future__ import annotations

import re
from typing import Final

from raftkv.kv.commands.index_schema import arguments_of
from raftkv.kv.state.system.indexes import Schema
from raftkv.migrate.aof_commands import REWRITE
from raftkv.migrate.indexes import (
    OTHER_DATABASE,
    SYNONYMS,
    UNNAMED,
    Alias,
    Indexes,
    about,
    schema_or_reason,
)
from raftkv.migrate.redis_records import Command, LeftOut

# Redis logs variants such as FT._CREATEIFNX and _FT._DROPINDEXIFX.
_NAME: Final = re.compile(
    rb"_?FT\._?(CREATE|ALTER|DROP|DROPINDEX|ALIAS(?:ADD|UPDATE|DEL)|SYNUPDATE|RESTORE)(IFN?X)?"
)
_REWRITE: Final = f"cannot be replayed; {REWRITE}"


def change_indexes(indexes: Indexes, command: Command, database: int, left_out: LeftOut) -> bool:
    """Apply a command to `indexes`; return False if it does not concern them."""
    found = _NAME.fullmatch(command[0].upper())
    if found is None or len(command) < 2:
        return False
    verb, name, options = found[1], command[1], [*map(bytes.upper, command[2:])]
    target = named.index if isinstance(named := indexes.get(name), Alias) else name
    if verb == b"CREATE":
        indexes.setdefault(name, OTHER_DATABASE if database else schema_or_reason(command[2:]))
    elif verb == b"RESTORE":
        indexes[UNNAMED] = f"FT._RESTOREIFNX {_REWRITE}"
    elif verb.startswith(b"ALIAS"):
        if target != name:
            del indexes[name]
        if options:
            indexes.setdefault(name, Alias(command[2]))
    elif verb.startswith(b"DROP"):
        for one in [one for one in indexes if one == target or indexes[one] == Alias(target)]:
            del indexes[one]
        # Current releases log each deletion, and then a drop that keeps the documents.
        if b"DD" in options or (verb == b"DROP" and b"KEEPDOCS" not in b"".join(options)):
            left_out.refused.append(about(target, f"the deletion of its documents {_REWRITE}"))
    elif isinstance(schema := indexes.setdefault(target, "the log does not create it"), Schema):
        if verb == b"ALTER" and options[:2] == [b"SCHEMA", b"ADD"]:
            indexes[target] = schema_or_reason([*arguments_of(schema), *command[4:]])
        else:
            indexes[target] = f"this FT.ALTER {_REWRITE}" if verb == b"ALTER" else SYNONYMS
    return True
