"""Typed builders for the lease commands, and for KV TXN, which recipes use.

As in `client.commands`, a builder `build_x` becomes the method `x` of both clients and of
pipelines. Times on the wire are in milliseconds.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from raftkv.client.calls import Call
from raftkv.client.commands import Text, make_call
from raftkv.client.protocol import Argument
from raftkv.client.replies import decoded, to_integer
from raftkv.errors import ProtocolError, RequestError


def build_lease_grant(ttl_ms: int, *, lease_id: int | None = None) -> Call[int]:
    """Grant a lease and return its id; use `lease` for automatic renewal.

    Args:
        ttl_ms: TTL in milliseconds, at least 100.
        lease_id: An id from 1 to 2**53 - 1; None for a random one.
    """
    options: list[Argument] = [] if lease_id is None else ["ID", lease_id]
    return make_call(to_integer, "KV", "LEASE", "GRANT", ttl_ms, *options)


def build_lease_keepalive(lease_id: int) -> Call[int]:
    """Renew a lease and return its TTL in milliseconds."""
    return make_call(to_integer, "KV", "LEASE", "KEEPALIVE", lease_id)


def build_lease_revoke(lease_id: int) -> Call[int]:
    """Revoke a lease, delete its keys and return their number."""
    return make_call(to_integer, "KV", "LEASE", "REVOKE", lease_id)


def build_lease_ttl(lease_id: int, *, keys: bool = False) -> Call[dict[str, Any] | None]:
    """Return a lease's `id`, `ttl_ms`, `remaining_ms` and `key_count`; None if it has ended.

    Args:
        lease_id: Id of the lease.
        keys: True to also return the attached `keys`.
    """
    args: list[Argument] = ["KV", "LEASE", "TTL", lease_id, *(["KEYS"] if keys else [])]
    return make_call(_to_lease_info, *args, holds_text=True)


def build_lease_list(*, after: int | None = None, count: int | None = None) -> Call[list[int]]:
    """Return one page of at most 1000 lease ids, in ascending order.

    Args:
        after: Return only higher ids; pass the last id of the previous page.
        count: Maximum number of ids.
    """
    options: list[Argument] = [] if after is None else ["AFTER", after]
    options += [] if count is None else ["COUNT", count]
    return make_call(_to_integers, "KV", "LEASE", "LIST", *options)


def build_lease_attach(lease_id: int, *keys: Text) -> Call[int]:
    """Attach keys to a lease and return how many of them exist."""
    return make_call(to_integer, "KV", "LEASE", "ATTACH", lease_id, *keys)


def build_lease_detach(*keys: Text) -> Call[int]:
    """Detach keys from their leases and return how many had one."""
    return make_call(to_integer, "KV", "LEASE", "DETACH", *keys)


class TxnResult(NamedTuple):
    """Result of a KV TXN.

    Attributes:
        holds: Whether all compares succeeded, so that the first branch was executed.
        replies: One reply per command of the executed branch.
        revision: Store revision after the transaction.
    """

    holds: bool
    replies: list[Any]
    revision: int


Compare = tuple[Text, str, str, Argument]
Args = Sequence[Argument]


def txn_call(
    compares: Sequence[Compare], on_success: Sequence[Args], on_failure: Sequence[Args] = ()
) -> Call[TxnResult]:
    """Build a KV TXN, which executes one of two branches.

    Args:
        compares: Tuples of key, target (VALUE, EXISTS, CREATE, MODIFY, VERSION), operator and
            operand.
        on_success: Commands to execute if all compares succeed.
        on_failure: Commands to execute otherwise.
    """
    args: list[Argument] = ["KV", "TXN", len(compares)]
    for compare in compares:
        args += compare
    for commands in (on_success, on_failure):
        args.append(len(commands))
        for command in commands:
            args += (len(command), *command)
    return make_call(_to_txn_result, *args)


def _to_txn_result(reply: Any) -> TxnResult:
    if not isinstance(reply, list) or len(reply) != 3 or not isinstance(reply[1], list):
        raise ProtocolError(f"unexpected reply type: {reply!r:.200}")
    for one in reply[1]:
        if isinstance(one, RequestError):
            raise one
    return TxnResult(to_integer(reply[0]) != 0, reply[1], to_integer(reply[2]))


def _to_lease_info(reply: Any) -> dict[str, Any] | None:
    if reply is None or reply == []:
        return None
    pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True)
    return {decoded(name): value for name, value in pairs}


def _to_integers(reply: Any) -> list[int]:
    if not isinstance(reply, list):
        raise ProtocolError(f"unexpected reply type: {reply!r:.200}")
    return [to_integer(item) for item in reply]
