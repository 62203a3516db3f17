"""redis-py clients that wait out a failover; see docs/reference/compatibility.md.

Libraries built on redis-py recover from a lost connection, but take an error reply such as
`CLUSTERDOWN` for a bug, and their workers exit. These connections raise `ConnectionError` for such
replies, and by default repeat the command on a new connection for `RETRY_S` seconds.

A repeated command runs twice if only its reply was lost. `raftkv.Client` avoids that.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final

import redis
import redis.asyncio
import redis.asyncio.retry
import redis.retry
from redis.backoff import FullJitterBackoff
from redis.exceptions import ClusterDownError

__all__ = ["AsyncRedis", "ConnectionPool", "Redis"]

# No attempt starts later than this after the first.
RETRY_S: Final = 30.0
_BACKOFF: Final = FullJitterBackoff(cap=1.0, base=0.02)
_UNLIMITED: Final = -1
_TLS_OPTIONS: Final = ("ssl", "ssl_ca_certs", "ssl_ca_data", "ssl_ca_path", "ssl_certfile")
# The reasons for NOTAPPLIED and UNKNOWN that pass once the cluster has a leader again.
_FAILOVER_REASONS: Final = frozenset(
    (
        "earlier command unknown",
        "entry discarded",
        "leadership lost",
        "link to the leader lost",
        "not leader",
        "overloaded",
        "result too large for the log",
        "shutting down",
        "the gateway closes the connection",
        "timeout",
    )
)


def _is_failover(error: redis.ResponseError) -> bool:
    code, _, reason = str(error).partition(" ")
    return isinstance(error, ClusterDownError) or (
        code in ("NOTAPPLIED", "UNKNOWN") and reason.partition(":")[0] in _FAILOVER_REASONS
    )


def _raise_if_final(error: Exception, end_s: float) -> None:
    """Raise `error` if the time is up, or if waiting cannot cure it."""
    if (
        time.monotonic() >= end_s
        or isinstance(error, (redis.AuthenticationError, ssl.SSLCertVerificationError))
        or isinstance(error.__context__, ssl.SSLCertVerificationError)
    ):
        raise error


class _Retry(redis.retry.Retry):
    """Limits the time instead of the attempts, which redis-py multiplies by nesting its retries."""

    def call_with_retry(
        self, do: Callable[[], Any], fail: Callable[..., Any], *args: Any, **options: Any
    ) -> Any:
        end_s = time.monotonic() + RETRY_S

        def failed(error: Exception, *details: Any) -> None:
            fail(error, *details)
            _raise_if_final(error, end_s)

        return super().call_with_retry(do, failed, *args, **options)


class _AsyncRetry(redis.asyncio.retry.Retry):
    """`_Retry` for asyncio."""

    async def call_with_retry(
        self, do: Callable[[], Awaitable[Any]], fail: Callable[..., Any], *args: Any, **options: Any
    ) -> Any:
        end_s = time.monotonic() + RETRY_S

        async def failed(error: Exception, *details: Any) -> None:
            await fail(error, *details)
            _raise_if_final(error, end_s)

        return await super().call_with_retry(do, failed, *args, **options)


class _Failover(redis.connection.AbstractConnection):
    """Treats the error replies of a failover as a lost connection."""

    def __init__(self, *, retry: Any = None, **options: Any) -> None:
        super().__init__(retry=retry or _Retry(_BACKOFF, _UNLIMITED), **options)

    def connect(self) -> None:
        # Older versions of redis-py retry opening the socket, but not the login.
        if isinstance(self.retry, _Retry):
            self.retry.call_with_retry(super().connect, lambda _error: None)
        else:
            super().connect()  # type: ignore[no-untyped-call]

    def read_response(self, *args: Any, **options: Any) -> Any:
        try:
            return super().read_response(*args, **options)
        except redis.ResponseError as error:
            if not _is_failover(error):
                raise
            # This drops the rest of a pipeline's replies, and lets a gateway choose another node.
            self.disconnect()  # type: ignore[no-untyped-call]
            raise redis.ConnectionError(str(error)) from error


class _AsyncFailover(redis.asyncio.connection.AbstractConnection):
    """`_Failover` for asyncio."""

    def __init__(self, *, retry: Any = None, **options: Any) -> None:
        super().__init__(retry=retry or _AsyncRetry(_BACKOFF, _UNLIMITED), **options)

    async def connect(self) -> None:
        if isinstance(self.retry, _AsyncRetry):
            await self.retry.call_with_retry(super().connect, lambda _error: self.disconnect())
        else:
            await super().connect()  # type: ignore[no-untyped-call]

    async def read_response(self, *args: Any, **options: Any) -> Any:
        try:
            return await super().read_response(*args, **options)
        except redis.ResponseError as error:
            if not _is_failover(error):
                raise
            await self.disconnect(nowait=True)
            raise redis.ConnectionError(str(error)) from error


class Connection(_Failover, redis.Connection):
    """A TCP connection that waits out a failover."""


class SSLConnection(_Failover, redis.SSLConnection):
    """A TLS connection that waits out a failover."""


class _UnixConnection(_Failover, redis.UnixDomainSocketConnection):
    pass


class _AsyncConnection(_AsyncFailover, redis.asyncio.Connection):
    pass


class _AsyncSSLConnection(_AsyncFailover, redis.asyncio.SSLConnection):
    pass


class _AsyncUnixConnection(_AsyncFailover, redis.asyncio.UnixDomainSocketConnection):
    pass


_REPLACEMENTS: Final[dict[type, Any]] = {
    redis.Connection: Connection,
    redis.SSLConnection: SSLConnection,
    redis.UnixDomainSocketConnection: _UnixConnection,
    redis.asyncio.Connection: _AsyncConnection,
    redis.asyncio.SSLConnection: _AsyncSSLConnection,
    redis.asyncio.UnixDomainSocketConnection: _AsyncUnixConnection,
}


def _adapt(pool: redis.ConnectionPool | redis.asyncio.ConnectionPool) -> None:
    """Make a pool's new connections wait out a failover, unless they are of a custom class."""
    pool.connection_class = _REPLACEMENTS.get(pool.connection_class, pool.connection_class)


def _check_tls(pool: redis.ConnectionPool | redis.asyncio.ConnectionPool, options: Any) -> None:
    """Raise `ValueError` for an option that redis-py would drop, and then connect without TLS."""
    asked = next(filter(options.get, _TLS_OPTIONS), None)
    if asked and pool.connection_class in (Connection, _AsyncConnection):
        raise ValueError(
            f"{asked} would have no effect; for TLS, use a rediss:// URL, or ssl=True without a "
            "connection_pool"
        )


class ConnectionPool(redis.ConnectionPool):
    """A `redis.ConnectionPool` whose connections wait out a failover."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        _adapt(self)


class Redis(redis.Redis):
    """A `redis.Redis` that waits out a failover. Create it with `from_url`."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        _adapt(self.connection_pool)
        _check_tls(self.connection_pool, options)


class AsyncRedis(redis.asyncio.Redis):
    """A `redis.asyncio.Redis` that waits out a failover. Create it with `from_url`."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        _adapt(self.connection_pool)
        _check_tls(self.connection_pool, options)
