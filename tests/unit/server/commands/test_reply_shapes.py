"""Replies to introspection commands have the same field names and types as Redis' replies."""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.cluster.wire import encode
from tests.support.differential.oracles import Oracle
from tests.support.differential.redis_process import Failed, RedisConnection, running_redis
from tests.support.differential.replies import read_reply
from tests.support.server.harness import Client, Node


@pytest.fixture(scope="module")
def redis(redis_server: str) -> Iterator[RedisConnection]:
    with running_redis(redis_server) as connection:
        connection.call(b"SET", b"key", b"value")
        yield connection


def ask(client: Client, *words: bytes) -> Any:
    """Send one request and return its reply, preserving the RESP types."""
    client.send(encode(*words))
    client.node.replica.turn()
    data = io.BytesIO(bytes(client.transport.written))
    client.transport.written.clear()
    reply = read_reply(data)
    assert not data.read()
    return reply


def shape(reply: Any) -> Any:
    """Replace values by their types, keeping the field names of maps (flat lists)."""
    if isinstance(reply, Failed):
        return reply.text
    if isinstance(reply, list):
        is_map = len(reply) > 1 and all(isinstance(one, bytes) for one in reply[::2])
        shapes = [
            one if is_map and not place % 2 else shape(one) for place, one in enumerate(reply)
        ]
        return [type(reply).__name__, *shapes]
    is_text = isinstance(reply, bytes) and reply.startswith(b"txt:")
    return "text" if is_text else type(reply).__name__


SAME = [
    "MEMORY STATS",
    "MEMORY DOCTOR",
    "MEMORY PURGE",
    "LASTSAVE",
    "WAIT 0 0",
    "WAIT -1 5",
    "WAIT x -1",
    "WAIT 1 x",
    "WAIT 1 -1",
    "BGSAVE",
    "BGSAVE x",
    "SLOWLOG GET",
    "SLOWLOG GET 5",
    "SLOWLOG GET -1",
    "SLOWLOG GET -2",
    "SLOWLOG GET x",
    "SLOWLOG LEN",
    "SLOWLOG LEN x",
    "SLOWLOG RESET",
    "SLOWLOG NOPE",
    "SLOWLOG",
    "LATENCY LATEST",
    "LATENCY HISTORY command",
    "LATENCY HISTORY",
    "LATENCY RESET",
    "LATENCY RESET command nope",
    "LATENCY DOCTOR",
    "LATENCY HISTOGRAM nope",
    "MODULE LIST x",
    "LOLWUT",
    "CONFIG SET slowlog-log-slower-than x",
    "CONFIG SET slowlog-log-slower-than -2",
    "CONFIG SET slowlog-max-len x hz 5",
    "CONFIG SET latency-monitor-threshold 1 latency-monitor-threshold 1",
    "CONFIG SET hz x",
    "CONFIG SET activerehashing perhaps",
    "CONFIG SET zset-max-ziplist-entries 64",
    "CONFIG SET slowlog-log-slower-than 10000 slowlog-max-len 128 lua-time-limit 5000",
    "CONFIG GET slowlog*",
    "CLIENT PAUSE x",
    "CLIENT PAUSE -1",
    "CLIENT PAUSE 1 x",
    "CLIENT UNPAUSE",
    "CLIENT REPLY x",
    "CLIENT REPLY ON",
    "MONITOR x",
    "CLIENT GETREDIR",
    "CLIENT TRACKINGINFO",
    "CLIENT CACHING yes",
    "CLIENT TRACKING x",
    "CLIENT TRACKING OFF x",
    "CLIENT TRACKING ON REDIRECT 999",
    "CLIENT TRACKING ON REDIRECT x",
    "CLIENT TRACKING ON PREFIX a",
    "CLIENT TRACKING ON BCAST OPTIN",
    "CLIENT TRACKING ON BCAST PREFIX a PREFIX ab",
    "CLIENT TRACKING ON OPTIN OPTOUT",
]

# Requests sent in this order on one connection.
TRACKED = [
    "CLIENT TRACKING ON OPTIN NOLOOP",
    "CLIENT TRACKINGINFO",
    "CLIENT GETREDIR",
    "CLIENT CACHING x",
    "CLIENT CACHING NO",
    "CLIENT CACHING YES",
    "CLIENT TRACKINGINFO",
    "CLIENT TRACKING ON OPTOUT",
    "CLIENT TRACKING ON BCAST",
    "CLIENT TRACKING OFF",
    "CLIENT TRACKING ON BCAST PREFIX a PREFIX b",
    "CLIENT TRACKING ON BCAST PREFIX ab",
    "CLIENT TRACKING ON BCAST PREFIX c",
    "CLIENT TRACKINGINFO",
    "CLIENT CACHING YES",
    "CLIENT TRACKING OFF",
    "CLIENT TRACKINGINFO",
]


@pytest.mark.parametrize("protocol", [2, 3])
def test_tracking_is_described_and_refused_as_by_redis(
    redis: RedisConnection, protocol: int
) -> None:
    client = Node().client()
    redis.call(b"HELLO", b"%d" % protocol)
    ask(client, b"HELLO", b"%d" % protocol)
    for line in TRACKED:
        words = [word.encode() for word in line.split()]
        assert ask(client, *words) == redis.call(*words), line


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("line", SAME)
def test_reply_shape_matches_redis(redis: RedisConnection, line: str, protocol: int) -> None:
    client = Node().client()
    hello = (b"HELLO", b"%d" % protocol)
    redis.call(*hello)
    ask(client, *hello)
    words = [word.encode() for word in line.split()]
    if words[0] == b"SLOWLOG":
        # On a busy machine, any command may be slow.
        redis.call(b"CONFIG", b"SET", b"slowlog-log-slower-than", b"-1")
        redis.call(b"SLOWLOG", b"RESET")
    theirs, ours = redis.call(*words), ask(client, *words)
    if words[0] == b"BGSAVE" and isinstance(theirs, Failed) and "progress" in theirs.text:
        return  # The BGSAVE from the case for the other RESP version is still running.
    if words[:2] == [b"CONFIG", b"GET"]:
        theirs, ours = sorted(theirs[::2]), sorted(ours[::2])
        assert theirs == ours
    assert shape(ours) == shape(theirs)


def test_a_module_is_described_with_the_fields_of_redis_8(oracles) -> None:
    client, redis = Node().client(), oracles(Oracle.REDIS_8)
    assert shape(ask(client, b"MODULE", b"LIST")[0]) == shape(redis.call(b"MODULE", b"LIST")[0])
    ours, theirs = (
        [field.partition(b"=")[0] for field in text.splitlines()[1].split(b",")]
        for text in (ask(client, b"INFO", b"modules"), redis.call(b"INFO", b"modules"))
    )
    assert ours == theirs


def test_clients_are_described_with_the_fields_of_redis(redis: RedisConnection) -> None:
    client = Node().client()
    for name in (b"INFO", b"LIST"):
        theirs, ours = redis.call(b"CLIENT", name), ask(client, b"CLIENT", name)
        names = [field.split(b"=")[0] for field in theirs.removeprefix(b"txt:").split()]
        # Fields added after Redis 7.0.
        names.insert(names.index(b"multi") + 1, b"watch")
        names += [b"lib-name", b"lib-ver", b"tot-net-in", b"tot-net-out", b"tot-cmds"]
        assert [field.split(b"=")[0] for field in ours.split()] == names
        assert b" cmd=client|%b " % name.lower() in ours


@pytest.mark.parametrize("name", ["SLOWLOG", "LATENCY", "MEMORY", "MODULE", "CLIENT", "CONFIG"])
def test_help_lists_the_subcommands(name: str) -> None:
    client = Node().client()
    lines = [line.decode() for line in client.ask(f"{name} HELP")]
    named = {line.split()[0].lower() for line in lines[1:] if not line.startswith(" ")}
    (container,) = (
        spec for spec in client.node.service.context.table.top if spec.name == name.lower()
    )
    assert named == {word.decode() for word in container.subcommands}
