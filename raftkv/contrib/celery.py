"""A Celery transport and result backend that lose nothing in a failover.

See docs/reference/compatibility.md.

The transport overrides internal methods of kombu's Redis channel, which
has no public hook between tagging a message and queueing it;
tests/integration/gateway/test_one_url.py checks them.
"""

from __future__ import annotations

import ssl
import time
from typing import Any, Final

from celery import states
from celery.backends import redis as celery_redis
from kombu.transport import redis as kombu_redis
from kombu.utils.json import dumps
from kombu.utils.url import as_url, parse_url
from redis.backoff import NoBackoff
from redis.retry import Retry

from raftkv.contrib import redis

__all__ = ["Backend", "Transport"]

_POLL_S: Final = 1.0


class _Channel(kombu_redis.Channel):  # type: ignore[misc]
    """Records a task as unacknowledged whenever it is queued.

    kombu does so only after a worker has popped it, and loses the task if that reply is lost.
    """

    connection_class = redis.Connection
    connection_class_ssl = redis.SSLConnection
    # If the reply to taking this lock is lost, no task is delivered again until it expires.
    unacked_mutex_expire = 30

    @property
    def async_pool(self) -> Any:
        """The connections that the worker's event loop polls; Celery replaces them by itself.

        If redis-py did so unnoticed, the loop would block forever in a read from the new socket.
        """
        pool = super().async_pool
        pool.connection_kwargs["retry"] = Retry(NoBackoff(), 0)
        return pool

    def _record(self, pipe: Any, message: dict[str, Any], exchange: str, routing_key: str) -> None:
        if "task" in (message.get("headers") or ()):
            tag = message["properties"]["delivery_tag"]
            pipe.zadd(self.unacked_index_key, {tag: time.time()})  # noqa: TID251 - as kombu does
            pipe.hset(self.unacked_key, tag, dumps([message, exchange, routing_key]))

    def _put(self, queue: str, message: dict[str, Any], **options: Any) -> None:
        with self.conn_or_acquire() as client, client.pipeline() as pipe:
            self._record(pipe, message, "", queue)
            pipe.execute()
        super()._put(queue, message, **options)

    def _do_restore_message(
        self, message: dict[str, Any], exchange: str, routing_key: str, pipe: Any,
        leftmost: bool = False,
    ) -> None:  # fmt: skip
        super()._do_restore_message(message, exchange, routing_key, pipe, leftmost)
        self._record(pipe, message, exchange, routing_key)


class Transport(kombu_redis.Transport):  # type: ignore[misc]
    """The value of Celery's `broker_transport`.

    It reads the broker's URL itself: for a transport of another name, kombu would drop the scheme,
    and connect to a `rediss://` URL in plain text. kombu also ignores `broker_use_ssl = True`.
    """

    Channel = _Channel
    can_parse_url = True

    def __init__(self, client: Any, **options: Any) -> None:
        if "://" in (url := client.hostname or ""):
            parts = parse_url(url)
            wants_tls = parts.pop("transport") == "rediss"
            given = {name: value for name, value in parts.items() if value is not None}
            client._init_params(**client._initial_params | given | {"hostname": parts["hostname"]})
            client.ssl = client.ssl or wants_tls
        if client.ssl is True:
            client.ssl = {"ssl_cert_reqs": ssl.CERT_REQUIRED}
        super().__init__(client, **options)

    def as_uri(self, _uri: str, include_password: bool = False, mask: str = "**") -> str:
        """Return the broker's URL, as kombu prints it in logs."""
        client = self.client
        url: str = as_url(
            "rediss" if client.ssl else "redis", client.hostname or "localhost", client.port,
            client.userid, client.password, client.virtual_host, sanitize=not include_password,
            mask=mask,
        )  # fmt: skip
        return url


class _ResultConsumer(celery_redis.ResultConsumer):  # type: ignore[misc]
    """Also polls for awaited results, because a failover may lose the message about one."""

    _polled_s = 0.0

    def drain_events(self, timeout: float | None = None) -> None:
        super().drain_events(timeout)
        if time.monotonic() < self._polled_s + _POLL_S or not (keys := list(self.subscribed_to)):
            return
        self._polled_s = time.monotonic()
        for stored in filter(None, self.backend.mget(keys)):
            result = self.backend.decode_result(stored)
            if result["status"] in states.READY_STATES:
                self.on_state_change(result, None)


class Backend(celery_redis.RedisBackend):  # type: ignore[misc]
    """The result backend, named before the URL: `raftkv.contrib.celery:Backend+redis://...`."""

    ConnectionPool = redis.ConnectionPool
    ResultConsumer = _ResultConsumer
