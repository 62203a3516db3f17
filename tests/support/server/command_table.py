"""The server's command table, and well-formed requests for each command."""

from __future__ import annotations

import re

from raftkv.kv.catalog.table import ROWS
from raftkv.kv.commands.acl import PreparedRequest
from raftkv.server.command_table import CommandSpec
from raftkv.server.commands.registry import standard_commands
from tests.support.sweep.examples import FIXTURES, examples, type_of

TABLE = standard_commands()

ALL = {spec.name: spec for spec in TABLE.all()}

_ROWS = {row.name.lower(): row for row in ROWS}
_IDS = {b"<lease>": b"9", b"<new-lease>": b"7", b"<session>": b"1"}


def request_for(spec: CommandSpec, *, repeated: bool = False) -> list[list[bytes]]:
    """Return the examples of a command. Keys begin with `k:`; the lease is 9, the session 1."""
    # The parser takes ACL SETUSER only once its passwords are hashed; the example has none.
    kind = PreparedRequest if spec.name == "acl|setuser" else list
    forms = examples(_ROWS[spec.name], repeated=repeated)
    return [kind(_IDS.get(word.text, word.text) for word in form) for form in forms]


def fixtures_for(spec: CommandSpec, request: list[bytes]) -> list[list[bytes]]:
    """Return the requests that create the keys which an example expects."""
    keys = dict.fromkeys(word for word in request if re.fullmatch(rb"k:\d", word))
    steps = FIXTURES[type_of(_ROWS[spec.name])]
    return [
        [key if word is None else word.encode() for word in one] for key in keys for one in steps
    ]


PARSED = [spec for spec in TABLE.all() if hasattr(spec, "parse") and not spec.subcommands]
