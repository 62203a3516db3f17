"""How many clients this process has descriptors for.

The log, snapshots, links to other members and the admin port need some at any
time, and a node that cannot open the next file of its log ends. So clients may
have what is left after a reserve for these, whatever `limits.clients_max` says.
"""

from __future__ import annotations

import contextlib
import sys

# For all that is no client: files, 14 links and as many in handshakes, accepted sockets
# that are turned away, and the connections of monitoring.
RESERVED = 256
_UNLIMITED = 1 << 30
# What macOS grants where it calls the limit infinite.
_GRANTED_ANYWHERE = 10_240


def clients_possible() -> int:
    """Take all the descriptors that this process may have; return how many clients may have."""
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
