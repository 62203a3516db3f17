"""Connections with proxy routing: any node accepts their commands and forwards as needed."""

from __future__ import annotations

from typing import Any

import redis

from tests.support.cluster.processes import ClusterNode
from tests.support.cluster.wire import Wire, split_address


def proxied(node: ClusterNode) -> Wire:
    """Connect a raw client with proxy routing."""
    wire = Wire(node.client)
    assert wire.call("RAFT", "ROUTING", "proxy") == b"OK"
    return wire


def proxied_redis(node: ClusterNode, *, protocol: int = 2, **settings: Any) -> redis.Redis:
    """Return a redis-py client with the given settings whose connections use proxy routing."""

    def set_up(connection: redis.Connection) -> None:
        connection.on_connect()
        connection.send_command("RAFT", "ROUTING", "proxy")
        connection.read_response()

    host, port = split_address(node.client)
    return redis.Redis(host, port, protocol=protocol, redis_connect_func=set_up, **settings)
