"""Log markers by which a node learns the outcome of the requests it forwarded.

The leader logs a marker before the commands that it executes for another node. If the leader's
reply is lost, that node either applies the same entry and so has the results, or first applies an
entry of a later leader and so knows that the commands never ran.
`server.forwarding.forward_recovery` reads the markers.

The layouts in the handlers' docstrings are part of the log format.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.state.keyspace import Keyspace

# Suffix of a marker whose entry does not hold the results of all the forwarded requests.
PART: Final = b" part"
# Limit: size up to which a script's reply is logged for the node that forwarded it.
ANSWER_BYTES_MAX: Final = 64 * 1024
# Logged in place of a larger reply.
NOT_KEPT: Final = ErrorReply("UNKNOWN result too large for the log")


def name_of(node: str, number: int) -> bytes:
    """Return the log marker that identifies forwarded requests; MARK returns it as its result."""
    return b"%b %d" % (node.encode(), number)


def number_in(name: bytes, node: str) -> int:
    """Return the number in a marker of one of `node`'s forwards, and -1 for any other marker."""
    origin, _, number = name.removesuffix(PART).rpartition(b" ")
    return int(number) if origin == node.encode() and number.isdigit() else -1


def mark(keyspace: Keyspace, command: Command) -> object:
    """Record that the following commands of this log entry were forwarded by another node.

    Operands: marker.
    """
    name = command[1]
    if type(name) is not bytes:
        raise TypeError("the logged marker of a forwarded write is not bytes")
    keyspace.local.forward_markers.append(name)
    return name


OPERATIONS: Final = {Opcode.MARK: Operation(mark, NO_KEYS, Cost.SMALL)}
