"""TCP keepalive, which frees the connections of machines that vanished without closing them."""

from __future__ import annotations

import contextlib
import socket
import struct
from typing import Final

# Redis' default.
KEEPALIVE_SECONDS: Final = 300
_EAGER_SECONDS: Final = 5


def keep_alive(opened: socket.socket, idle_seconds: int = KEEPALIVE_SECONDS) -> None:
    """Probe the other machine after `idle_seconds`, three times, a third of that apart.

    0 disables the probes. Where the options are missing, the system's defaults apply.
    """
    _set_probes(opened, idle_seconds, max(1, idle_seconds // 3), 3)


def probe_eagerly(opened: socket.socket) -> None:
    """Learn soon that the other end has dropped a connection, but bear its silence as long."""
    _set_probes(opened, _EAGER_SECONDS, _EAGER_SECONDS, 2 * KEEPALIVE_SECONDS // _EAGER_SECONDS)


def reset_on_close(opened: socket.socket) -> None:
    """Make the system forget a connection as soon as it is closed."""
    with contextlib.suppress(OSError):
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def _set_probes(opened: socket.socket, idle_seconds: int, apart_seconds: int, count: int) -> None:
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, bool(idle_seconds))
    values = {
        "TCP_KEEPIDLE": idle_seconds,
        "TCP_KEEPALIVE": idle_seconds,  # the macOS name for TCP_KEEPIDLE
        "TCP_KEEPINTVL": apart_seconds,
        "TCP_KEEPCNT": count,
    }
    for name, value in values.items():
        if idle_seconds and (option := getattr(socket, name, None)) is not None:
            # Some systems reject the options if the client has already disconnected.
            with contextlib.suppress(OSError):
                opened.setsockopt(socket.IPPROTO_TCP, option, value)
