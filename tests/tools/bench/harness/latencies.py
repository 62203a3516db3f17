"""Gives processes on one machine the latencies of several: a relay and slower syncs.

The programs in `native/` are in C, because on a small machine, a relay or a client in Python would
take much of the processor time that is being compared. `raftkv.lab.proxies` also rounds its delays
to milliseconds.
"""

from __future__ import annotations

import contextlib
import socket
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.support.cluster.wire import split_address


class Programs:
    """Compiles the programs of `native/` into a directory."""

    def __init__(self, directory: Path) -> None:
        def built(name: str, *options: str) -> str:
            source, target = Path(__file__).with_name("native") / f"{name}.c", directory / name
            subprocess.run(["cc", "-O2", *options, "-o", target, source], check=True, timeout=120)
            return str(target)

        self.relay = built("relay")
        self.clients = built("clients")
        self.slow_sync = built("slow_sync", "-shared", "-fPIC")


@dataclass(frozen=True)
class Relay:
    """The relay's process, if there is one, and the address that leads to each server."""

    pids: list[int]
    addresses: dict[str, str]


@dataclass(frozen=True)
class Latencies:
    """What is added to loopback and to the local disk.

    Attributes:
        round_trip_ms: Between any two machines; None for no relay.
        sync_ms: Added to each sync of a server.
    """

    programs: Programs
    round_trip_ms: float | None = None
    sync_ms: float = 0.0

    @property
    def round_trip_us(self) -> int:
        return round((self.round_trip_ms or 0) * 1000)

    @property
    def environment(self) -> dict[str, str]:
        """The variables that slow down a server's syncs."""
        if not self.sync_ms:
            return {}
        extra_us = round(self.sync_ms * 1000)
        return {"LD_PRELOAD": self.programs.slow_sync, "SLOW_SYNC_MICROSECONDS": str(extra_us)}

    @contextlib.contextmanager
    def relay(self, servers: Sequence[str]) -> Iterator[Relay]:
        """Run a relay, through which other machines reach these addresses on loopback."""
        if self.round_trip_ms is None:
            yield Relay([], {server: server for server in servers})
            return
        with contextlib.ExitStack() as stack:
            doors = {
                server: stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=1024))
                for server in servers
            }
            routes = [f"{door.fileno()}:{split_address(one)[1]}" for one, door in doors.items()]
            command = [self.programs.relay, str(self.round_trip_us // 2), *routes]
            descriptors = [door.fileno() for door in doors.values()]
            process = stack.enter_context(subprocess.Popen(command, pass_fds=descriptors))
            stack.callback(process.kill)
            far = {one: f"127.0.0.1:{door.getsockname()[1]}" for one, door in doors.items()}
            yield Relay([process.pid], far)
