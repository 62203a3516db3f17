"""Runs a real redis-server for comparison, on a Unix socket in a fresh directory."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.support.cluster.wire import Wire
from tests.support.differential.replies import Failed, Simple, read_reply
from tests.support.waiting import wait_until

__all__ = ["Failed", "RedisConnection", "Simple", "running_redis"]

START_SECONDS_MAX = 20.0


class RedisConnection(Wire):
    """A `Wire` whose replies keep their RESP types, which hiredis does not tell apart."""

    def __init__(self, address: str, timeout_s: float = 30) -> None:
        super().__init__(address, timeout_s=timeout_s, connect_timeout_s=timeout_s)
        self.file = self.socket.makefile("rb")

    def close(self) -> None:
        self.file.close()
        super().close()

    def read(self) -> Any:
        return read_reply(self.file)


@contextlib.contextmanager
def running_redis(program: str, *settings: str) -> Iterator[RedisConnection]:
    """Run a server without automatic persistence; yield a connection to it.

    Args:
        program: Path of redis-server.
        settings: Extra arguments, such as `--port` and a number.
    """
    directory = Path(tempfile.mkdtemp(prefix="raftkv-redis-"))
    path = str(directory / "redis.sock")
    options = ["--port", "0", "--unixsocket", path, "--save", "", "--appendonly", "no"]
    process = subprocess.Popen(
        [program, *options, "--dir", str(directory), *settings],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        with wait_until(
            lambda: _connect(path, process), "redis-server", START_SECONDS_MAX
        ) as connection:
            yield connection
    finally:
        process.terminate()
        process.wait(timeout=30)
        shutil.rmtree(directory, ignore_errors=True)


def _connect(path: str, process: subprocess.Popen[bytes]) -> RedisConnection | None:
    assert process.poll() is None, "redis-server ended at its start"
    with contextlib.suppress(OSError):
        return RedisConnection(path)
