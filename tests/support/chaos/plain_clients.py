"""redis-py and ioredis behind one interface, with retries and reconnects off.

Every error reply and every lost connection raises `ClientError`. Only then does the next request
open a new connection, so that a failing run can go on and count its errors.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Literal

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.programs import node_path

TIMEOUT_S = 60
# Not 0, so that a connection which loses its state reads other keys.
DATABASE = 3

Request = Sequence[str | int]
Method = Literal["call", "pipeline", "multi"]


class ClientError(Exception):
    """What the library reported to its caller."""


class RedisPy:
    """One connection of redis-py."""

    def __init__(self, url: str, name: str, protocol: int) -> None:
        self.name = name
        self._may_connect = True
        self._redis = redis.Redis.from_url(
            url, db=DATABASE, client_name=name, protocol=protocol, decode_responses=True,
            socket_timeout=TIMEOUT_S, socket_connect_timeout=TIMEOUT_S, max_connections=1,
            retry=Retry(NoBackoff(), 0), redis_connect_func=self._connected,
        )  # fmt: skip
        self._redis.response_callbacks.clear()

    def _connected(self, connection: redis.Connection) -> None:
        # The pool would silently replace a connection that was closed while idle.
        if not self._may_connect:
            raise redis.ConnectionError("the idle connection was closed")
        self._may_connect = False
        connection.on_connect()

    def send(self, method: Method, *requests: Request) -> Any:
        """Return the reply to a call, or all replies; None for a transaction that was aborted."""
        try:
            if method == "call":
                return self._redis.execute_command(*requests[0])
            with self._redis.pipeline(transaction=method == "multi") as pipeline:
                for request in requests:
                    pipeline.execute_command(*request)
                return pipeline.execute()
        except redis.WatchError:
            return None
        except redis.RedisError as error:
            self.close()
            self._may_connect = True
            raise ClientError(f"{type(error).__name__}: {error}") from None

    def close(self) -> None:
        self._redis.connection_pool.disconnect()


class IoRedis:
    """The same for ioredis, in `running_ioredis`. Clients of one name share a connection."""

    def __init__(self, path: str, name: str) -> None:
        self.name = name
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(3 * TIMEOUT_S)
            connection.connect(path)
            self._file = connection.makefile("rw")

    def send(self, method: Method, *requests: Request) -> Any:
        print(json.dumps([self.name, method, requests]), file=self._file, flush=True)
        answer = json.loads(self._file.readline())
        if "error" in answer:
            raise ClientError(answer["error"])
        return answer["result"]

    def close(self) -> None:
        self._file.close()


@contextlib.contextmanager
def running_ioredis(url: str) -> Iterator[str]:
    """Run the process that holds the connections of ioredis; yield the path of its socket."""
    program = Path(__file__).with_name("ioredis_server.js")
    with tempfile.TemporaryDirectory() as directory:
        path = f"{directory}/ioredis.sock"
        with subprocess.Popen(
            ["node", program, url, str(DATABASE), str(TIMEOUT_S), path],
            env=os.environ | node_path(), stdout=subprocess.PIPE,
        ) as process:  # fmt: skip
            try:
                assert process.stdout.readline(), "no ioredis; set NODE_MODULES_OF_TESTS"
                yield path
            finally:
                process.kill()
