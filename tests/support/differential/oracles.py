"""The servers with which raftkv is compared."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Callable, Iterator
from functools import cache

from tests.support.differential.redis_process import RedisConnection, running_redis
from tests.support.programs import require_redis_7_4, require_redis_8, require_tool, require_valkey


class Oracle(enum.Enum):
    """A server and its version, oldest first."""

    REDIS_7_0 = (7, 0)
    REDIS_7_4 = (7, 4)
    REDIS_8 = (8, 8)
    VALKEY = (9, 1)

    def program(self) -> str:
        """Return the path of the server, or skip the test."""
        return {
            Oracle.REDIS_7_0: lambda: require_tool("redis-server"),
            Oracle.REDIS_7_4: require_redis_7_4,
            Oracle.REDIS_8: require_redis_8,
            Oracle.VALKEY: require_valkey,
        }[self]()


Servers = Callable[[Oracle], RedisConnection]


@contextlib.contextmanager
def running_oracles(*settings: str) -> Iterator[Servers]:
    """Yield a function that returns the connection to a server, which starts at its first use."""
    with contextlib.ExitStack() as running:
        yield cache(lambda one: running.enter_context(running_redis(one.program(), *settings)))
