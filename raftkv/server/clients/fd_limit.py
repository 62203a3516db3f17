"""Derives the maximum number of clients from the file descriptor limit.

The log, snapshots, peer links and the admin port need descriptors at any time, and a node that
cannot open its next log segment stops. Clients therefore get only what remains after a reserve,
regardless of `limits.clients_max`.
"""

from __future__ import annotations

import contextlib
import sys

# Reserved for files, 14 peer links and as many handshakes, accepted sockets that are about to be
# rejected, and monitoring connections.
RESERVED = 256
_UNLIMITED = 1 << 30
# The limit that macOS accepts when it reports an infinite hard limit.
_GRANTED_ANYWHERE = 10_240


def clients_possible() -> int:
    """Raise the descriptor limit as far as possible, and return how many clients fit."""
    if sys.platform == "win32":
        return _UNLIMITED
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (hard, _GRANTED_ANYWHERE):
        if soft != resource.RLIM_INFINITY and (wanted > soft or wanted == resource.RLIM_INFINITY):
            with contextlib.suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                soft = wanted
    if soft == resource.RLIM_INFINITY:
        return _UNLIMITED
    return max(soft - RESERVED, soft // 2)
