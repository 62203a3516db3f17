"""Divides the file descriptor limit among clients, the other ports and files.

The log, snapshots, peer links and the admin port need descriptors at any time, and a node that
cannot open its next log segment stops. Clients therefore get only what remains after a reserve,
regardless of `limits.clients_max`. Sockets that are not clients, such as those in a TLS handshake
or about to be rejected, may use a part of the reserve, but never all of it.
"""

from __future__ import annotations

import contextlib
import enum
import sys

if sys.platform != "win32":
    import resource

# Reserved for files, 14 peer links and as many handshakes, accepted sockets that are about to be
# rejected, and monitoring connections.
RESERVED = 256
_UNLIMITED = 1 << 30
# The limit that macOS accepts when it reports an infinite hard limit.
_GRANTED_ANYWHERE = 10_240


class Port(enum.Enum):
    """A kind of listening port, with the share of the reserve that its connections leave free."""

    CLIENT = 3 / 8
    ADMIN = 2 / 8
    PEER = 1 / 8


def clients_possible() -> int:
    """Raise the descriptor limit as far as possible, and return how many clients fit."""
    if sys.platform == "win32":
        return _UNLIMITED
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (hard, _GRANTED_ANYWHERE):
        if soft != resource.RLIM_INFINITY and (wanted > soft or wanted == resource.RLIM_INFINITY):
            with contextlib.suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                soft = wanted
    if soft == resource.RLIM_INFINITY:
        return _UNLIMITED
    return soft - _reserve(soft)


def is_reserved(descriptor: int, port: Port) -> bool:
    """Whether a connection to this port must not keep the descriptor.

    The system always assigns the lowest free number, so reserving the highest ones needs no count.
    """
    if sys.platform == "win32":
        return False
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return soft != resource.RLIM_INFINITY and descriptor >= soft - _reserve(soft) * port.value


def _reserve(limit: int) -> int:
    return min(RESERVED, limit - limit // 2)
