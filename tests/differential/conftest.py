"""Shared servers, and a clean pair for each test."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.support.differential.oracles import Oracle, Servers
from tests.support.differential.pair import Pair
from tests.support.differential.redis_process import RedisConnection, running_redis
from tests.support.differential.store_under_test import STREAMS_OF_7_0, StoreUnderTest


@pytest.fixture(scope="session")
def redis_connection(redis_server: str) -> Iterator[RedisConnection]:
    """A connection to a running server; skips where there is no redis-server."""
    with running_redis(redis_server) as connection:
        yield connection


@pytest.fixture
def pair(redis_connection: RedisConnection) -> Pair:
    """Redis and a store of ours, both empty."""
    redis_connection.call(b"FLUSHALL")
    return Pair(redis_connection)


@pytest.fixture
def pair_with_old_streams(pair: Pair) -> Pair:
    """The same, with the rules by which old logs replay commands on streams."""
    pair.ours = StoreUnderTest(version=STREAMS_OF_7_0)
    return pair


@pytest.fixture
def pair_of(oracles: Servers) -> Callable[[Oracle], Pair]:
    """Returns a server and a store of the newest cluster version, both empty."""

    def pair_of(oracle: Oracle) -> Pair:
        pair = Pair(oracles(oracle))
        pair.redis.pipeline([(b"RESET",), (b"FLUSHALL",)])
        return pair

    return pair_of


@pytest.fixture
def redis_8_pair(pair_of: Callable[[Oracle], Pair]) -> Pair:
    return pair_of(Oracle.REDIS_8)


@pytest.fixture
def valkey_pair(pair_of: Callable[[Oracle], Pair]) -> Pair:
    return pair_of(Oracle.VALKEY)
