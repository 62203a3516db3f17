"""What a call is: a request, what its reply means, and what may be done with it.

Owns what a client may do with a command, which follows from the catalogue: repeat
it, send it as a numbered write, or keep its connection. Owns no names of methods, no
conversions (`replies`) and no I/O.

Invariants: a command counts as a read only if it is in `READS`, and as a write that
the cluster can execute once only if it is in `WRITES`; anything else is treated as a
write that is never sent twice.

Users: client.commands, client.pipeline and both clients.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, NamedTuple, TypeVar

from raftkv.client.replies import decoded
from raftkv.client.retry_policy import Request
from raftkv.errors import RequestError
from raftkv.kv.catalog.table import ROWS

T = TypeVar("T")

_TOP = [row for row in ROWS if "|" not in row.name]
# Certainly without effect on data, so that they may be sent again.
READS = frozenset(
    row.name.encode() for row in _TOP if "readonly" in row.flags or "harmless" in row.traits
)
# Writes about keys, which a session takes.
WRITES = frozenset(row.name.encode() for row in _TOP if row.logged and "blocking" not in row.flags)
# The second execution of which the cluster prevents by itself.
_KV_REPEATS = frozenset({b"ONCE", b"OUTCOME"})
_KV_WRITES = frozenset({b"EXEC", b"TXN", b"SET"})
_LEASE_WRITES = frozenset({b"GRANT", b"REVOKE", b"ATTACH", b"DETACH"})
# Nothing comes of a second execution.
_LEASE_REPEATS = frozenset({b"KEEPALIVE"})
_LEASE_READS = frozenset({b"TTL", b"LIST"})
# With more words a command would not fit the default limit of a request once it has a number.
_ONCE_WORDS_MAX = 65_000
_KV_READS = frozenset({b"GET", b"RANGE", b"HISTORY", b"REVISIONS", b"HELP"})
_RAFT_READS = frozenset({b"STATUS", b"MEMBERS", b"STALENESS"})
# They change the connection, which must not serve another caller afterwards.
_STATEFUL = frozenset(row.name.encode() for row in _TOP if "stateful" in row.traits) | {b"MONITOR"}
_RAFT_STATEFUL = frozenset({b"ROUTING", b"READS"})
# They wait for an element; the timeout is the last word, the first one, or follows BLOCK.
_BLOCKING = [row for row in _TOP if "blocking" in row.flags]
_WAIT_LAST = frozenset(row.name.encode() for row in _BLOCKING if row.syntax.endswith("seconds"))
_WAIT_BLOCK = frozenset({b"XREAD", b"XREADGROUP"})
_WAIT_FIRST = frozenset(row.name.encode() for row in _BLOCKING) - _WAIT_LAST - _WAIT_BLOCK

# Words of the options of SORT that have more than one.
_SORT_OPTION_WORDS = {b"BY": 2, b"GET": 2, b"LIMIT": 3}


class Call(NamedTuple, Generic[T]):
    """A request and what its reply means.

    Attributes:
        request: What is sent.
        convert: Makes the result from a reply that is no error.
        holds_text: True when the result carries keys or values, which a client
            with `decode=True` turns into text.
    """

    request: Request
    convert: Callable[[Any], T]
    holds_text: bool = False

    def result(self, reply: object, *, decode: bool = False) -> T:
        """Return what the caller gets.

        Raises:
            RequestError: The reply is one.
            ProtocolError: The reply is of a kind that this command never has.
        """
        if isinstance(reply, RequestError):
            raise reply
        value = self.convert(reply)
        return decoded(value) if decode and self.holds_text else value


def request_of(arguments: tuple[bytes, ...]) -> Request:
    """Return the request with what the policy has to know about it."""
    name = arguments[0].upper()
    second = arguments[1].upper() if len(arguments) > 1 else b""
    if name == b"RAFT":
        return Request(arguments, second in _RAFT_READS, second in _RAFT_STATEFUL)
    if name == b"KV":
        third = arguments[2].upper() if second == b"LEASE" and len(arguments) > 2 else b""
        writes = second in _KV_WRITES or third in _LEASE_WRITES
        once = writes and len(arguments) <= _ONCE_WORDS_MAX
        reads = second in _KV_READS or third in _LEASE_READS
        repeats = second in _KV_REPEATS or third in _LEASE_REPEATS
        return Request(arguments, reads, stateful=False, once=once, repeats=repeats)
    # Without options GETEX only reads, and without STORE so does SORT.
    reads = name in READS or (name == b"GETEX" and len(arguments) == 2)
    reads = reads or (name == b"SORT" and not _stores(arguments))
    once = name in WRITES and not reads and len(arguments) <= _ONCE_WORDS_MAX
    return Request(arguments, reads, name in _STATEFUL, once, waits_s=_waits_s(name, arguments))


def _stores(arguments: tuple[bytes, ...]) -> bool:
    """Whether a SORT has the option STORE; the name of a pattern may be the same word."""
    position = 2
    while position < len(arguments):
        option = arguments[position].upper()
        if option == b"STORE":
            return True
        position += _SORT_OPTION_WORDS.get(option, 1)
    return False


def _waits_s(name: bytes, arguments: tuple[bytes, ...]) -> float:
    """Return for how long a command may wait; 0 for one that never ends, or is malformed."""
    if len(arguments) < 2 or name not in _WAIT_LAST | _WAIT_FIRST | _WAIT_BLOCK:
        return 0.0
    try:
        if name in _WAIT_BLOCK:
            options = [word.upper() for word in arguments]
            seconds = float(arguments[options.index(b"BLOCK", 0, options.index(b"STREAMS")) + 1])
            seconds /= 1000
        else:
            seconds = float(arguments[1 if name in _WAIT_FIRST else -1])
    except (ValueError, IndexError):
        return 0.0
    return seconds if 0 < seconds < float("inf") else 0.0
