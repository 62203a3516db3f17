"""Permissions of a connection whose login no leader has confirmed.

A node that is cut off cannot know whether a password was revoked. Such a *provisional* connection
may ask about the node and the cluster, and set itself up, as far as its user may. It gets no key,
message or script. A command that is not listed here is refused.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.kv.acl.checker import AclChecker, AclRefusal
from raftkv.kv.acl.requests import WITHOUT_LOGIN
from raftkv.kv.acl.users import User
from raftkv.kv.catalog.key_specs import name_of

_STATUS: Final = (
    *(b"INFO", b"PING", b"ECHO", b"ROLE", b"RAFT|STATUS", b"RAFT|MEMBERS", b"RAFT|STALENESS"),
    *(b"CLUSTER|INFO", b"CLUSTER|MYID", b"CLUSTER|NODES", b"CLUSTER|SHARDS", b"CLUSTER|SLOTS"),
)
_HANDSHAKE: Final = (
    *(b"SELECT", b"READONLY", b"READWRITE", b"RAFT|ROUTING", b"RAFT|READS", b"ACL|WHOAMI"),
    *(b"CLIENT|ID", b"CLIENT|GETNAME", b"CLIENT|SETNAME", b"CLIENT|SETINFO", b"CLIENT|REPLY"),
    *(b"COMMAND", b"COMMAND|COUNT", b"COMMAND|DOCS", b"COMMAND|INFO"),
)
# Each queued command is checked. If MULTI itself were refused and the login confirmed just after,
# the commands behind it would run outside a transaction.
_TRANSACTION: Final = (b"MULTI", b"EXEC", b"DISCARD")
# Their handlers ask for more; see `commands.raft_busy`.
_WHILE_BUSY: Final = (b"RAFT|BUSY", b"RAFT|KILL")
ALLOWED: Final = WITHOUT_LOGIN.union(_STATUS, _HANDSHAKE, _TRANSACTION, _WHILE_BUSY)


class _Unconfirmed(AclRefusal):
    """A refusal that ends when a leader confirms the login, so clients should retry."""

    __slots__ = ()

    @property
    def message(self) -> str:
        return (
            "CLUSTERDOWN no leader has confirmed this login; until one does, only status commands "
            "such as INFO are available"
        )


UNCONFIRMED: Final = _Unconfirmed("unconfirmed", b"")


class ProvisionalChecker(AclChecker):
    """Allows `ALLOWED` and RAFT GATEWAY SETUP as far as the user's own checker does; no key."""

    __slots__ = ("own",)

    def __init__(self, own: AclChecker) -> None:
        super().__init__(User(0))
        self.own = own
        self.databases = own.databases

    def refusal(self, args: Sequence[bytes]) -> AclRefusal | None:
        name = name_of(args)
        is_setup = name == b"RAFT|GATEWAY" and len(args) > 2 and args[2].upper() == b"SETUP"
        return self.own.refusal(args) if is_setup or name in ALLOWED else UNCONFIRMED
