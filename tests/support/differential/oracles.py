"""The servers with which raftkv is compared, and which of them judges a request.

That is the oldest server which has the command, by the `since` of its row, and has every option in
the request, by `NEWER_OPTIONS`. A version that no Redis has reached means Valkey.
"""

from __future__ import annotations

import contextlib
import enum
import re
from collections.abc import Callable, Iterable, Iterator
from functools import cache

from raftkv.kv.catalog.table import ROWS, Row
from tests.support.differential.redis_process import RedisConnection, running_redis


class Oracle(enum.Enum):
    """A server and its version, oldest first."""

    REDIS_7_0 = (7, 0)
    REDIS_7_4 = (7, 4)
    REDIS_8 = (8, 8)
    VALKEY = (9, 1)

    def program(self) -> str:
        """Return the path of the server, or skip the test."""
        # It imports pytest, and the simulator uses this module where that is not installed.
        from tests.support import programs

        return {
            Oracle.REDIS_7_0: lambda: programs.require_tool("redis-server"),
            Oracle.REDIS_7_4: programs.require_redis_7_4,
            Oracle.REDIS_8: programs.require_redis_8,
            Oracle.VALKEY: programs.require_valkey,
        }[self]()


Servers = Callable[[Oracle], RedisConnection]

# The words of a syntax line that are newer than their command and than Redis 7.0.
NEWER_OPTIONS = {
    "BITOP": dict.fromkeys(("DIFF", "DIFF1", "ANDOR", "ONE"), Oracle.REDIS_8),
    "HSCAN": {"NOVALUES": Oracle.REDIS_7_4},
    "SET": dict.fromkeys(("IFEQ", "IFNE"), Oracle.REDIS_8),
    "XADD": dict.fromkeys(("KEEPREF", "DELREF", "ACKED"), Oracle.REDIS_8),
    "XREADGROUP": {"CLAIM": Oracle.REDIS_8},
    "XTRIM": dict.fromkeys(("KEEPREF", "DELREF", "ACKED"), Oracle.REDIS_8),
    "ZINTER": {"COUNT": Oracle.REDIS_8},
    "ZINTERSTORE": {"COUNT": Oracle.REDIS_8},
    "ZRANK": {"WITHSCORE": Oracle.REDIS_7_4},
    "ZREVRANK": {"WITHSCORE": Oracle.REDIS_7_4},
    "ZUNION": {"COUNT": Oracle.REDIS_8},
    "ZUNIONSTORE": {"COUNT": Oracle.REDIS_8},
}


def is_own(row: Row) -> bool:
    """Whether no server has a command. They lack the modules, and do not run as sentinels."""
    return row.group in ("json", "search") or row.name.partition("|")[0] in (
        "KV",
        "RAFT",
        "SENTINEL",
    )


# The rows that some server has, by their names in COMMAND LIST.
SHARED = {row.name.lower(): row for row in ROWS if not is_own(row)}


def oracle_of(row: Row, request: Iterable[bytes] = ()) -> Oracle:
    """Return the oldest server that has a command, and the options of a request for it."""
    since = tuple(map(int, row.since.split(".")[:2]))
    if options := NEWER_OPTIONS.get(row.name):
        used = options.keys() & {word.upper().decode("latin-1") for word in request}
        since = max([since, *(options[word].value for word in used)])
    return next(oracle for oracle in Oracle if oracle.value >= since)


def keywords(row: Row) -> set[bytes]:
    """Return the literal words of a syntax line."""
    return set(re.findall(rb"[A-Z][A-Z0-9_-]*", row.syntax.encode()))


def rows_of(oracle: Oracle) -> list[Row]:
    """Return the commands for which a server judges some or all requests."""
    return [
        row
        for row in SHARED.values()
        if oracle in {oracle_of(row), *(oracle_of(row, [word]) for word in keywords(row))}
    ]


@contextlib.contextmanager
def running_oracles(*settings: str) -> Iterator[Servers]:
    """Yield a function that returns the connection to a server, which starts at its first use."""
    with contextlib.ExitStack() as running:
        yield cache(lambda one: running.enter_context(running_redis(one.program(), *settings)))
