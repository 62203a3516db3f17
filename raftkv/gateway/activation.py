"""The sockets that the gateway gets from systemd or from its previous process (sd_listen_fds).

Those that listen outlive the process, so connections wait in their backlog during a restart.
"""

from __future__ import annotations

import contextlib
import os
import socket
import sys
from collections.abc import Mapping
from typing import Final, NamedTuple

FIRST_DESCRIPTOR: Final = 3
# Names in LISTEN_FDNAMES: a parcel of `handover`, and a socket that the gateway has bound itself.
PARCEL_NAME: Final = "raftkv-clients"
OWN_NAME: Final = "raftkv-listen"


class PassedSockets(NamedTuple):
    """The sockets of a process.

    Attributes:
        are_own: Nobody else holds those that listen.
    """

    listening: list[socket.socket]
    parcels: list[socket.socket]
    are_own: bool = False


def passed_sockets(environment: Mapping[str, str]) -> PassedSockets:
    """Return the sockets that are meant for this process, if any.

    Raises:
        ValueError: One is neither a parcel nor a listening TCP or Unix stream socket.
    """
    if environment.get("LISTEN_PID") != str(os.getpid()):
        return PassedSockets([], [])
    count = environment.get("LISTEN_FDS", "0")
    if not count.isdecimal():
        raise ValueError(f"LISTEN_FDS must be a number, got {count!r}")
    names = environment.get("LISTEN_FDNAMES", "").split(":")
    passed = PassedSockets([], [], OWN_NAME in names)
    for offset in range(int(count)):
        descriptor = FIRST_DESCRIPTOR + offset
        if names[offset : offset + 1] == [PARCEL_NAME]:
            with contextlib.suppress(OSError):
                passed.parcels.append(socket.socket(fileno=descriptor))
        else:
            passed.listening.append(_listening(descriptor))
    return passed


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
        # macOS does not tell.
        and (sys.platform == "darwin" or passed.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))
    ):
        passed.detach()
        raise ValueError(problem)
    passed.set_inheritable(False)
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
