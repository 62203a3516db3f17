"""Marks in the log, by which a node finds out what became of requests that it forwarded.

The leader puts one in front of the commands that it carries out for another node. If its reply is
lost, that node applies the same entry some time, and has the results; or it applies an entry of
a later leader first, and knows that the commands were never carried out.

Pure. Layouts in the docstrings are part of the log format. Whoever reads them:
`server.pipeline.forwarding`.
Tests: tests/unit/server/pipeline/test_forwarding.py.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.kv.commands.strings import Handler
from raftkv.kv.state.keyspace import Keyspace

# Behind the name of a forward, where the log has not the results of all its requests.
PART: Final = b" part"
# Limit: what a script has answered is kept in the log for the node of its client up to this size.
ANSWER_BYTES_MAX: Final = 64 * 1024
# Stands for a larger one.
NOT_KEPT: Final = ErrorReply("UNKNOWN result too large for the log")


def name_of(node: str, number: int) -> bytes:
    """Return what names the requests of a forward, also among the results of an entry."""
    return b"%b %d" % (node.encode(), number)


def mark(keyspace: Keyspace, command: Command) -> object:
    """(name of the forward)"""
    name = command[1]
    if type(name) is not bytes:
        raise TypeError("no name of a forward")
    keyspace.marks.append(name)
    return name


HANDLERS: Final[dict[Opcode, Handler]] = {Opcode.MARK: mark}
