"""`Call`, a request with its reply converter, and the classification of requests.

The command catalog determines whether a request may be retried, whether it can be sent as a
numbered (exactly-once) write, and whether its connection can be reused.

Invariant: a command counts as a read only if it is in `READS`, and as an exactly-once write only if
it is in `WRITES` or `_TAKING`. Any other command is treated as a write and never sent twice.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from raftkv.client.replies import decoded
from raftkv.client.retry_policy import Request
from raftkv.errors import RequestError
from raftkv.kv.catalog.key_specs import block_position
from raftkv.kv.catalog.table import ROWS

_TOP = [row for row in ROWS if "|" not in row.name]
# Commands that never modify data, and so can be retried.
READS = frozenset(
    row.name.encode() for row in _TOP if "readonly" in row.flags or "harmless" in row.traits
)
# Writes that can be given a sequence number for exactly-once execution.
WRITES = frozenset(row.name.encode() for row in _TOP if row.logged and "blocking" not in row.flags)
# The cluster deduplicates these itself.
_KV_REPEATS = frozenset({b"ONCE", b"OUTCOME"})
_KV_WRITES = frozenset({b"EXEC", b"TXN", b"SET"})
_LEASE_WRITES = frozenset({b"GRANT", b"REVOKE", b"ATTACH", b"DETACH"})
# Idempotent.
_LEASE_REPEATS = frozenset({b"KEEPALIVE"})
_LEASE_READS = frozenset({b"TTL", b"LIST"})
# With more arguments, the KV ONCE prefix could push a request over the default limit.
_ONCE_ARGS_MAX = 65_000
_KV_READS = frozenset({b"GET", b"RANGE", b"HISTORY", b"REVISIONS", b"TOKENS", b"LEASED", b"HELP"})
_RAFT_READS = frozenset({b"STATUS", b"MEMBERS", b"STALENESS", b"TOP", b"CACHES"})
# These change connection state, so the connection must not be reused.
_STATEFUL = frozenset(row.name.encode() for row in _TOP if "stateful" in row.traits) | {b"MONITOR"}
_RAFT_STATEFUL = frozenset({b"ROUTING", b"READS"})
# Blocking commands. The timeout is the last argument, the first one, or follows BLOCK.
_BLOCKING = [row for row in _TOP if "blocking" in row.flags]
_WAIT_LAST = frozenset(row.name.encode() for row in _BLOCKING if row.syntax.endswith("seconds"))
_WAIT_BLOCK = frozenset({b"XREAD", b"XREADGROUP"})
_WAIT_FIRST = frozenset(row.name.encode() for row in _BLOCKING) - _WAIT_LAST - _WAIT_BLOCK
_WAITING = _WAIT_LAST | _WAIT_FIRST | _WAIT_BLOCK
_TAKING = frozenset(row.name.encode() for row in _BLOCKING) - READS

# Length, including the keyword, of each SORT option that takes values.
_SORT_OPTION_LENGTHS = {b"BY": 2, b"GET": 2, b"LIMIT": 3}


class Call[T](NamedTuple):
    """A request and the converter for its reply.

    Attributes:
        request: The request to send.
        convert: Converts a successful reply to the result.
        holds_text: The result contains keys or values, which `decode=True` turns into `str`.
    """

    request: Request
    convert: Callable[[Any], T]
    holds_text: bool = False

    def result(self, reply: object, *, decode: bool = False) -> T:
        """Convert a reply to the caller's result.

        Raises:
            RequestError: The reply is an error.
            ProtocolError: The reply has the wrong type for this command.
        """
        if isinstance(reply, RequestError):
            raise reply
        value = self.convert(reply)
        return decoded(value) if decode and self.holds_text else value


def request_of(arguments: tuple[bytes, ...]) -> Request:
    """Build a `Request` that records whether a command is read-only and safe to retry."""
    name = arguments[0].upper()
    second = arguments[1].upper() if len(arguments) > 1 else b""
    if name == b"RAFT":
        return Request(arguments, second in _RAFT_READS, second in _RAFT_STATEFUL)
    if name == b"KV":
        third = arguments[2].upper() if second == b"LEASE" and len(arguments) > 2 else b""
        writes = second in _KV_WRITES or third in _LEASE_WRITES
        once = writes and len(arguments) <= _ONCE_ARGS_MAX
        reads = second in _KV_READS or third in _LEASE_READS
        repeats = second in _KV_REPEATS or third in _LEASE_REPEATS
        return Request(arguments, reads, stateful=False, once=once, repeats=repeats)
    # GETEX without options and SORT without STORE are reads.
    reads = name in READS or (name == b"GETEX" and len(arguments) == 2)
    reads = reads or (name == b"SORT" and not _stores(arguments))
    once = name in WRITES and not reads and len(arguments) <= _ONCE_ARGS_MAX
    takes = name in _TAKING and len(arguments) <= _ONCE_ARGS_MAX
    takes = takes and (name not in _WAIT_BLOCK or block_position(arguments) > 0)
    waits_s = _waits_s(name, arguments)
    return Request(arguments, reads, name in _STATEFUL, once, waits_s=waits_s, takes=takes)


def with_timeout(request: Request, timeout_s: float) -> Request:
    """Return a blocking request with another timeout, of at least a millisecond."""
    arguments, timeout_ms = [*request.arguments], max(1, round(1000 * timeout_s))
    name = arguments[0].upper()
    if name in _WAIT_BLOCK:
        arguments[block_position(arguments)] = b"%d" % timeout_ms
    else:
        arguments[1 if name in _WAIT_FIRST else -1] = b"%d.%03d" % divmod(timeout_ms, 1000)
    return request._replace(arguments=tuple(arguments), waits_s=timeout_ms / 1000)


def _stores(arguments: tuple[bytes, ...]) -> bool:
    """Whether a SORT request has the STORE option, and not just a pattern spelled "STORE"."""
    position = 2
    while position < len(arguments):
        option = arguments[position].upper()
        if option == b"STORE":
            return True
        position += _SORT_OPTION_LENGTHS.get(option, 1)
    return False


def _waits_s(name: bytes, arguments: tuple[bytes, ...]) -> float:
    """Return a blocking command's timeout in seconds; 0 if it is unlimited or malformed."""
    if len(arguments) < 2 or name not in _WAITING:
        return 0.0
    try:
        if name in _WAIT_BLOCK:
            position = block_position(arguments)
            seconds = float(arguments[position]) / 1000 if position else 0.0
        else:
            seconds = float(arguments[1 if name in _WAIT_FIRST else -1])
    except ValueError, IndexError:
        return 0.0
    return seconds if 0 < seconds < float("inf") else 0.0
