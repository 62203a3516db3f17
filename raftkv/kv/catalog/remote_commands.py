"""The commands that `RAFT ON node command ...` may run on another member.

The list is fixed: each command concerns the node that runs it, names no key, carries no password,
and does not change the state of its connection.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.kv.catalog.key_specs import name_of

# Number of arguments of RAFT ON before the command that it wraps.
ON_ARGS: Final = 3

_READS: Final = frozenset(
    b"ACL|LOG CLIENT|LIST INFO RAFT|CACHES RAFT|MEMBERS RAFT|STATUS RAFT|TOP "
    b"SLOWLOG|GET SLOWLOG|LEN".split()
)
_CHANGES: Final = frozenset(
    b"CLIENT|KILL RAFT|MEMBER RAFT|SNAPSHOT RAFT|TRANSFER SLOWLOG|RESET".split()
)
REMOTE_COMMANDS: Final = _READS | _CHANGES


def is_remote_command(args: Sequence[bytes]) -> bool:
    """Whether RAFT ON accepts this request."""
    return bool(args) and name_of(args) in REMOTE_COMMANDS


def changes_nothing(args: Sequence[bytes]) -> bool:
    """Whether a request that RAFT ON accepts only reads."""
    name = name_of(args)
    if name == b"ACL|LOG":
        return args[-1].upper() != b"RESET"
    return name in _READS
