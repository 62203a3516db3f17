"""One interface for redis-py, valkey-py and coredis: connect, use each data type, count.

Each library runs in plain, cluster and Sentinel mode, with the settings of
docs/reference/gateway.md. Library retries are off, so one call is one request and the counter
shows whether it was applied. One coroutine drives synchronous and asynchronous clients alike.

As a program, it uses each data type and then counts until standard input ends:

    python -m tests.support.cluster.python_clients KIND KEY host:port host:port ...

CLIENT_CACERT names a CA file for TLS, and CLIENT_LOGIN holds `user:password`. It prints `types`,
then `ok NUMBER` or `error NAME: TEXT` per call, and finally `read VALUE`. node_clients.js does the
same for Node.js.
"""

from __future__ import annotations

import asyncio
import importlib
import inspect
import os
import re
import sys
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from raftkv.server.commands.sentinel import MASTER_NAME
from tests.support.cluster.wire import split_address

# Longer than a node may take to reply, so that clients do not time out first.
SOCKET_TIMEOUT_S = 5.0
SENTINEL_NAME = MASTER_NAME.decode()

PAUSE_S = 0.01
# On a busy machine, a change of leader may interrupt the type checks or the last read; any other
# error is a bug. The libraries' own errors are known by class, because their texts vary.
_LEADER_LOST = re.compile("UNKNOWN|NOTAPPLIED|CLUSTERDOWN|no leader elected|catching up|Connection")
_LEADER_LOST_CLASSES = frozenset(("ConnectionError", "TimeoutError", "ClusterDownError"))
_ATTEMPTS_S = 60.0

Addresses = Sequence[tuple[str, int]]
Opened = Callable[[AsyncExitStack, Addresses], Any]


def connection() -> dict[str, Any]:
    """Return the timeout for redis-py and valkey-py, and TLS and a login if configured."""
    settings: dict[str, Any] = {"socket_timeout": SOCKET_TIMEOUT_S}
    if authority := os.environ.get("CLIENT_CACERT"):
        user, _, password = os.environ["CLIENT_LOGIN"].partition(":")
        settings.update(ssl=True, ssl_ca_certs=authority, username=user, password=password)
    return settings


async def settle(value: Any) -> Any:
    """Return the result of a synchronous or asynchronous call."""
    return await value if inspect.isawaitable(value) else value


# ------------------------------------------------------- redis-py and valkey-py


class Library:
    """Opens the clients of a package: `redis`, `valkey`, or the `asyncio` package of either."""

    def __init__(self, package: str) -> None:
        self._package = package
        self.family = package.removesuffix(".asyncio")

    def _import(self, module: str = "") -> Any:
        return importlib.import_module(self._package + module)

    def _settings(self) -> dict[str, Any]:
        """Return the settings of all modes; the retry policy never retries."""
        backoff = importlib.import_module(f"{self.family}.backoff").NoBackoff()
        return {"decode_responses": True, "retry": self._import(".retry").Retry(backoff, 0)}

    def _closing(self, stack: AsyncExitStack, client: Any) -> Any:
        close = client.close if self._package == self.family else client.aclose
        stack.push_async_callback(lambda: settle(close()))
        return client

    def plain(self, stack: AsyncExitStack, addresses: Addresses) -> Any:
        host, port = addresses[0]
        kind = getattr(self._import(), self.family.capitalize())
        return self._closing(stack, kind(host=host, port=port, **self._settings(), **connection()))

    def cluster(self, stack: AsyncExitStack, addresses: Addresses) -> Any:
        module, settings = self._import(".cluster"), self._settings() | connection()
        if self.family == "valkey":
            # It configures cluster retries separately from connection retries.
            settings["cluster_error_retry_attempts"] = 0
        nodes = [module.ClusterNode(*address) for address in addresses]
        kind = getattr(module, f"{self.family.capitalize()}Cluster")
        return self._closing(stack, kind(startup_nodes=nodes, **settings))

    def sentinel(self, stack: AsyncExitStack, addresses: Addresses) -> Any:
        kind = self._import(".sentinel").Sentinel
        sentinel = kind(list(addresses), sentinel_kwargs=connection(), **connection())
        for one in sentinel.sentinels:
            self._closing(stack, one)
        return self._closing(stack, sentinel.master_for(SENTINEL_NAME, **self._settings()))


# --------------------------------------------------------------------- coredis


def coredis_plain(_stack: AsyncExitStack, addresses: Addresses) -> Any:
    import coredis
    from coredis.retry import NoRetryPolicy

    host, port = addresses[0]
    return coredis.Redis(
        host, port, stream_timeout=SOCKET_TIMEOUT_S, decode_responses=True,
        retry_policy=NoRetryPolicy(),
    )  # fmt: skip


def coredis_cluster(_stack: AsyncExitStack, addresses: Addresses) -> Any:
    import coredis
    from coredis.connection import TCPLocation
    from coredis.exceptions import ConnectionError as LostError
    from coredis.retry import NoRetryPolicy

    class ReportErrors(NoRetryPolicy):
        """A policy that reports errors without retrying.

        The library reports errors only when it retries, and looks up the leader again only after an
        error is reported.
        """

        async def call_with_retries(
            self, func: Any, before_hook: Any = None, failure_hook: Any = None
        ) -> Any:
            try:
                return await func()
            except LostError as error:
                if failure_hook is not None:
                    await failure_hook(error)
                raise

    return coredis.RedisCluster(
        startup_nodes=[TCPLocation(*address) for address in addresses],
        stream_timeout=SOCKET_TIMEOUT_S, decode_responses=True, retry_policy=ReportErrors(),
    )  # fmt: skip


# Kind of client -> its package and the function that opens it.
PYTHON_CLIENTS: dict[str, tuple[str, Opened]] = {
    "redis-py": ("redis", Library("redis").plain),
    "redis-py asyncio": ("redis", Library("redis.asyncio").plain),
    "redis-py cluster": ("redis", Library("redis").cluster),
    "redis-py asyncio cluster": ("redis", Library("redis.asyncio").cluster),
    "redis-py sentinel": ("redis", Library("redis").sentinel),
    "redis-py asyncio sentinel": ("redis", Library("redis.asyncio").sentinel),
    "valkey-py": ("valkey", Library("valkey").plain),
    "valkey-py asyncio": ("valkey", Library("valkey.asyncio").plain),
    "valkey-py cluster": ("valkey", Library("valkey").cluster),
    "valkey-py asyncio cluster": ("valkey", Library("valkey.asyncio").cluster),
    "valkey-py sentinel": ("valkey", Library("valkey").sentinel),
    "valkey-py asyncio sentinel": ("valkey", Library("valkey.asyncio").sentinel),
    "coredis": ("coredis", coredis_plain),
    "coredis cluster": ("coredis", coredis_cluster),
}

# With retries off, this client never sends its pipelines, and its DEL uses one.
WITHOUT_PIPELINES = ("valkey-py asyncio cluster",)


@asynccontextmanager
async def connected(kind: str, addresses: Sequence[str]) -> AsyncIterator[Any]:
    """Open one client; plain clients get only the first address."""
    async with AsyncExitStack() as stack:
        client = PYTHON_CLIENTS[kind][1](stack, [split_address(one) for one in addresses])
        if kind.startswith("coredis"):
            client = await stack.enter_async_context(client)
        yield client


async def use_every_type(kind: str, client: Any) -> None:
    """Check a client's results for each data type, for a pipeline and for iterators.

    All keys are in one hash slot, as cluster clients require within a pipeline.
    """
    is_coredis = kind.startswith("coredis")
    key = f"{{{kind}}}".replace(" ", "_")
    text, fields, queue, members, ranks = (f"{key}:{name}" for name in ("t", "h", "l", "s", "z"))
    all_keys = [text, fields, queue, members, ranks, f"{key}:p"]
    for one in all_keys:
        await settle(client.unlink([one]) if is_coredis else client.execute_command("DEL", one))
    assert await settle(client.set(text, "hello", ex=100))
    assert await settle(client.get(text)) == "hello"
    assert 0 < await settle(client.ttl(text)) <= 100
    if is_coredis:
        await client.hset(fields, {"a": "1", "b": "2"})
        await client.rpush(queue, ["one", "two", "three"])
        await client.sadd(members, ["x", "y"])
        await client.zadd(ranks, {"low": 1.5, "high": 20})
    else:
        await settle(client.hset(fields, mapping={"a": "1", "b": "2"}))
        await settle(client.rpush(queue, "one", "two", "three"))
        await settle(client.sadd(members, "x", "y"))
        await settle(client.zadd(ranks, {"low": 1.5, "high": 20}))
    assert await settle(client.hgetall(fields)) == {"a": "1", "b": "2"}
    assert await settle(client.lrange(queue, 0, -1)) == ["one", "two", "three"]
    assert await settle(client.lpop(queue)) == "one"
    assert set(await settle(client.smembers(members))) == {"x", "y"}
    scores = await settle(client.zrange(ranks, 0, -1, withscores=True))
    assert [tuple(score) for score in scores] == [("low", 1.5), ("high", 20.0)]
    assert await settle(client.zscore(ranks, "low")) == 1.5
    assert await settle(client.type(queue)) == "list"

    assert await _pipelined(kind, client, f"{key}:p") == [1, 2, 3]

    found = [one async for one in _each(client.scan_iter(f"{key}:*"))]
    assert set(found) == set(all_keys)
    assert {tuple(one) async for one in _each(client.hscan_iter(fields))} == {
        ("a", "1"),
        ("b", "2"),
    }
    assert {one async for one in _each(client.sscan_iter(members))} == {"x", "y"}
    assert len([one async for one in _each(client.zscan_iter(ranks))]) == 2


async def _pipelined(kind: str, client: Any, key: str) -> list[Any]:
    if kind in WITHOUT_PIPELINES:
        return [await settle(client.incr(key)) for _ in range(3)]
    if kind.startswith("coredis"):
        async with client.pipeline(transaction=False) as pipe:
            waiting = [pipe.incr(key) for _ in range(3)]
        return [await one for one in waiting]
    pipe = client.pipeline(transaction=False)
    for _ in range(3):
        pipe.incr(key)
    return list(await settle(pipe.execute()))


async def _each(items: Any) -> AsyncIterator[Any]:
    if hasattr(items, "__aiter__"):
        async for item in items:
            yield item
    else:
        for item in items:
            yield item


async def count_until_told(kind: str, key: str, addresses: Sequence[str]) -> None:
    """Use each type, then increment one key and print each outcome until the input ends."""
    loop = asyncio.get_running_loop()
    ended = loop.run_in_executor(None, sys.stdin.read)
    async with connected(kind, addresses) as client:
        await _despite_failovers(lambda: use_every_type(kind, client))
        say("types")
        while not ended.done():
            try:
                say(f"ok {await settle(client.incr(key))}")
            except Exception as error:
                say(f"error {type(error).__name__}: {error}")
                await asyncio.sleep(PAUSE_S)
            await asyncio.sleep(PAUSE_S)
        say(f"read {await _despite_failovers(lambda: client.get(key))}")


async def _despite_failovers(call: Callable[[], Any]) -> Any:
    """Return the result of a call, which is repeated if a change of leader interrupts it."""
    end_s = time.monotonic() + _ATTEMPTS_S
    while True:
        try:
            return await settle(call())
        except AssertionError:
            raise
        except Exception as error:
            classes = {one.__name__ for one in type(error).__mro__}
            is_lost = classes & _LEADER_LOST_CLASSES or _LEADER_LOST.match(str(error))
            if not is_lost or time.monotonic() > end_s:
                raise
        await asyncio.sleep(PAUSE_S)


def say(line: str) -> None:
    print(line.replace("\n", " "), flush=True)


if __name__ == "__main__":
    asyncio.run(count_until_told(sys.argv[1], sys.argv[2], sys.argv[3:]))
