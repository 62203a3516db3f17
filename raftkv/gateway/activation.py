"""The listening sockets that systemd passes to the gateway (sd_listen_fds).

They outlive the process, so connections wait in their backlog during a restart.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping
from typing import Final

_FIRST_DESCRIPTOR: Final = 3


def passed_sockets(environment: Mapping[str, str]) -> list[socket.socket]:
    """Return the sockets that are meant for this process, if any.

    Raises:
        ValueError: One is not a listening TCP or Unix stream socket.
    """
    if environment.get("LISTEN_PID") != str(os.getpid()):
        return []
    count = environment.get("LISTEN_FDS", "0")
    if not count.isdecimal():
        raise ValueError(f"LISTEN_FDS must be a number, got {count!r}")
    return [_listening(_FIRST_DESCRIPTOR + offset) for offset in range(int(count))]


def _listening(descriptor: int) -> socket.socket:
    problem = (
        f"descriptor {descriptor} of LISTEN_FDS is not a listening TCP or Unix socket; the socket "
        "unit needs ListenStream= and Accept=no"
    )
    try:
        passed = socket.socket(fileno=descriptor)
    except OSError:
        raise ValueError(problem) from None
    if not (
        passed.family in (socket.AF_INET, socket.AF_INET6, socket.AF_UNIX)
        and passed.type == socket.SOCK_STREAM
        and passed.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
    ):
        passed.detach()
        raise ValueError(problem)
    return passed


def address_of(listening: socket.socket) -> str:
    """Return a socket's address as `--listen` would name it.

    Raises:
        ValueError: It is an abstract Unix socket.
    """
    name = listening.getsockname()
    if isinstance(name, bytes):
        raise ValueError("a Unix socket of LISTEN_FDS must have a path")
    if isinstance(name, str):
        return os.path.abspath(name)
    return f"[{name[0]}]:{name[1]}" if ":" in name[0] else f"{name[0]}:{name[1]}"
