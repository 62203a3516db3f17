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
# Enough for a parcel and the sockets of a host name in `--listen`.
_RESERVED_MIN: Final = 8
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
    """Return the sockets that are meant for this process, if any. Call it before any thread starts.

    A restart overwrites the first descriptors while other threads still run. So those descriptors
    stay occupied from now on, and no thread can have a file under one of their numbers.

    Raises:
        ValueError: One is neither a parcel nor a listening TCP or Unix stream socket.
    """
    is_meant = environment.get("LISTEN_PID") == str(os.getpid())
    count = environment.get("LISTEN_FDS", "0") if is_meant else "0"
    if not count.isdecimal():
        raise ValueError(f"LISTEN_FDS must be a number, got {count!r}")
    names = environment.get("LISTEN_FDNAMES", "").split(":") if is_meant else []
    passed = PassedSockets([], [], OWN_NAME in names)
    for offset in range(int(count)):
        descriptor = FIRST_DESCRIPTOR + offset
        if names[offset : offset + 1] == [PARCEL_NAME]:
            with contextlib.suppress(OSError):
                passed.parcels.append(socket.socket(fileno=descriptor))
        else:
            passed.listening.append(_listening(descriptor))
    _occupy_free_descriptors(FIRST_DESCRIPTOR + max(int(count) + 1, _RESERVED_MIN))
    for sockets in (passed.listening, passed.parcels):
        sockets[:] = map(_moved_up, sockets)
    return passed


def _occupy_free_descriptors(end: int) -> None:
    while (descriptor := os.open(os.devnull, os.O_RDONLY)) < end:
        pass
    os.close(descriptor)


def _moved_up(passed: socket.socket) -> socket.socket:
    """Return a socket under a new descriptor, and leave the old one occupied."""
    moved = socket.socket(fileno=os.dup(passed.fileno()))
    with open(os.devnull, "rb") as placeholder:
        os.dup2(placeholder.fileno(), passed.detach(), inheritable=False)
    return moved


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
