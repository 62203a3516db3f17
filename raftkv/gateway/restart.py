"""Passes the parcel of client sockets (see `handover`) to the next gateway process.

systemd keeps it in its store of file descriptors, or this process replaces itself. Either way, the
next finds it as `activation` describes.
"""

from __future__ import annotations

import asyncio
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, NoReturn

from raftkv.gateway.activation import FIRST_DESCRIPTOR, OWN_NAME, PARCEL_NAME
from raftkv.gateway.resume.saved_state import VERSION

CHECK_OPTION: Final = "--check-restart"
# Tells the check whether the old process has a leader.
_LEADER_VARIABLE: Final = "_RAFTKV_HAS_LEADER"
# Tells the next program which cluster this one has served, even if no client is handed over.
CLUSTER_VARIABLE: Final = "_RAFTKV_SERVED_CLUSTER"
# What `--version` prints in the releases whose gateways the nodes refuse.
_TOO_OLD: Final = re.compile(r"raftkv 0\.[0-6]\.\d+")
_CHECK_S: Final = 60.0
_POLL_S: Final = 0.02
_STORE_S: Final = 5.0


def has_store(environment: Mapping[str, str]) -> bool:
    """Whether systemd would keep a parcel. Before version 254, only the unit can say so."""
    return bool(environment.get("NOTIFY_SOCKET")) and environment.get("FDSTORE", "0") != "0"


def store(parcel: socket.socket, environment: Mapping[str, str]) -> None:
    """Leave a parcel with systemd, which closes it unless it starts the service again.

    Raises:
        OSError: systemd has not got it.
    """
    name = environment["NOTIFY_SOCKET"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(_STORE_S)
        manager.connect("\0" + name[1:] if name.startswith("@") else name)
        socket.send_fds(manager, [f"FDSTORE=1\nFDNAME={PARCEL_NAME}".encode()], [parcel.fileno()])


def _own_command() -> list[str]:
    """Return the command that started this process. A script may name another Python by now."""
    is_script = sys.orig_argv[1:] == sys.argv and os.access(sys.argv[0], os.X_OK)
    return sys.argv if is_script else [sys.executable, *sys.orig_argv[1:]]


def caller_has_leader(environment: Mapping[str, str]) -> bool:
    """In the check, whether the old process has a leader."""
    return environment.get(_LEADER_VARIABLE) != "0"


async def obstacle_to_exec(
    options: Sequence[str], reaches_leader: Callable[[], Awaitable[bool]]
) -> str:
    """Try the installed program with this one's files; return why it fails, or "".

    It gets `options` after those of this process. It must be able to log in, unless this process
    reaches no leader either.
    """
    command = _own_command()
    _, version = await _run([*command[: len(command) + 1 - len(sys.argv)], "--version"], {})
    if found := _TOO_OLD.match(version):
        return f"it is {found[0]}, which is too old for this cluster: install 0.7.0 or later"
    if await reaches_leader():
        obstacle = await _try_program(options, has_leader=True)
        if not obstacle or await reaches_leader():
            return obstacle
    return await _try_program(options, has_leader=False)


async def _try_program(options: Sequence[str], *, has_leader: bool) -> str:
    command = [*_own_command(), *options, CHECK_OPTION, str(VERSION)]
    failure, _ = await _run(command, {_LEADER_VARIABLE: str(int(has_leader))})
    return failure


async def _run(command: list[str], variables: dict[str, str]) -> tuple[str, str]:
    """Return why a program has failed or "", and its output."""
    try:
        # Unlike uvloop, this passes on no descriptors.
        trial = subprocess.Popen(  # noqa: ASYNC220
            command, text=True, errors="replace", env=os.environ | variables,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        )  # fmt: skip
    except OSError as error:
        return str(error), ""
    with trial:
        try:
            async with asyncio.timeout(_CHECK_S):
                while trial.poll() is None:
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            return f"it has not loaded within {_CHECK_S:g} s", ""
        finally:
            trial.kill()
        output, errors = trial.communicate()
    if not trial.returncode:
        return "", output
    said = errors.strip()
    return said.splitlines()[-1] if said else f"it exits with {trial.returncode}", output


def exec_again(
    options: Sequence[str], listening: Sequence[socket.socket], parcel: socket.socket | None,
    *, owns_sockets: bool, served_cluster: str,
) -> NoReturn:  # fmt: skip
    """Replace this process by the installed program, which gets `options` in addition.

    Raises:
        OSError: That cannot be executed. The process must exit: its descriptors are overwritten.
    """
    import fcntl  # Not on Windows, where the help must still load.

    sockets = [*listening, *([parcel] if parcel else [])]
    names = [OWN_NAME if owns_sockets else "unknown"] * len(listening) + [PARCEL_NAME]
    environment = os.environ | {
        CLUSTER_VARIABLE: served_cluster,
        "LISTEN_PID": str(os.getpid()),
        "LISTEN_FDS": str(len(sockets)),
        "LISTEN_FDNAMES": ":".join(names[: len(sockets)]),
    }
    command = [*_own_command(), *options]
    # They would end the next program before it has its handlers; see `accept_signals`.
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGHUP, signal.SIGUSR2))
    above = FIRST_DESCRIPTOR + len(sockets)
    copies = [fcntl.fcntl(one, fcntl.F_DUPFD_CLOEXEC, above) for one in sockets]
    for number, copy in enumerate(copies, FIRST_DESCRIPTOR):
        os.dup2(copy, number)
    os.execve(command[0], command, environment)


def accept_signals() -> None:
    """Deliver the signals that `exec_again` has held back."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, (signal.SIGHUP, signal.SIGUSR2))
