"""TCP keepalive, which frees the connections of machines that vanished without closing them."""

from __future__ import annotations

import contextlib
import socket
from typing import Final

# Redis' default.
KEEPALIVE_SECONDS: Final = 300


def keep_alive(opened: socket.socket, idle_seconds: int = KEEPALIVE_SECONDS) -> None:
    """Probe the other machine after `idle_seconds`, three times, a third of that apart.

    0 disables the probes. Where the options are missing, the system's defaults apply.
    """
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, bool(idle_seconds))
    values = {
        "TCP_KEEPIDLE": idle_seconds,
        "TCP_KEEPALIVE": idle_seconds,  # the macOS name for TCP_KEEPIDLE
        "TCP_KEEPINTVL": max(1, idle_seconds // 3),
        "TCP_KEEPCNT": 3,
    }
    for name, value in values.items():
        if idle_seconds and (option := getattr(socket, name, None)) is not None:
            # Some systems reject the options if the client has already disconnected.
            with contextlib.suppress(OSError):
                opened.setsockopt(socket.IPPROTO_TCP, option, value)
