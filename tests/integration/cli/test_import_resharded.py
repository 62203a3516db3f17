"""The append-only files of a resharded Redis or Valkey Cluster, through `raftkv import`."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest

from raftkv.kv.algorithms.hash_slots import key_slot
from tests.support.cli.rdb import LIBRARY
from tests.support.cli.runner import run_command
from tests.support.cluster.wire import Wire
from tests.support.differential.oracles import Oracle
from tests.support.differential.redis_process import Failed, RedisConnection, running_redis
from tests.support.free_ports import free_port
from tests.support.server.serving import serving
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

LATER = 1 << 42
TAGS = ("moved", "returned", "stayed")
# An atomic migration sends a small collection as RESTORE, and a large one as commands.
LARGE = range(600)
READS = {
    "string": "GET {}; PEXPIRETIME {}",
    "gone": "GET {}",
    "list": "LRANGE {} 0 -1",
    "large": "LRANGE {} 0 -1",
    "hash": "HMGET {} f n; HPEXPIRETIME {} FIELDS 2 f n",
    "stream": "XRANGE {} - +; XPENDING {} g",
}


class Master:
    """A node of the cluster, with its files in a directory of its own."""

    def __init__(self, oracle: Oracle, directory: Path, stack: contextlib.ExitStack) -> None:
        directory.mkdir()
        self.log = directory / "appendonlydir"
        self.port = free_port(2)
        settings = (
            f"--bind 127.0.0.1 --port {self.port} --cluster-port {self.port + 1} --cluster-enabled "
            "yes --cluster-allow-replica-migration no --appendonly yes --appendfsync always"
        )
        self.wire: RedisConnection = stack.enter_context(
            running_redis(oracle.program(), *settings.split(), "--dir", str(directory))
        )
        self.id = self.call("CLUSTER", "MYID")

    def call(self, *words: Any) -> Any:
        reply = self.wire.call(*words)
        assert not isinstance(reply, Failed), (words[:3], reply)
        return reply

    def run(self, lines: str) -> None:
        for line in lines.split(";"):
            self.call(*line.split())

    def owner_of(self, slot: int) -> bytes:
        return next(one[2][2] for one in self.call("CLUSTER", "SLOTS") if one[0] <= slot <= one[1])


@pytest.fixture
def masters(oracle: Oracle, tmp_path: Path) -> Iterator[list[Master]]:
    with contextlib.ExitStack() as stack:
        first, second = nodes = [Master(oracle, tmp_path / name, stack) for name in "ab"]
        first.run("CLUSTER SET-CONFIG-EPOCH 1; CLUSTER ADDSLOTSRANGE 1 16383")
        second.run("CLUSTER SET-CONFIG-EPOCH 2; CLUSTER ADDSLOTS 0")
        first.call("CLUSTER", "MEET", "127.0.0.1", second.port, second.port + 1)
        wait_until(
            lambda: all(b"state:ok" in one.call("CLUSTER", "INFO") for one in nodes), "the cluster"
        )
        yield nodes


def move(tag: str, source: Master, target: Master, way: str) -> None:
    slot = key_slot(tag.encode())
    if way == "MIGRATE":
        target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
        source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
        keys = source.call("CLUSTER", "GETKEYSINSLOT", slot, 99)
        source.call("MIGRATE", "127.0.0.1", target.port, "", 0, 30_000, "KEYS", *keys)
        for one in (target, source):
            one.call("CLUSTER", "SETSLOT", slot, "NODE", target.id)
    elif way == "MIGRATION":
        target.call("CLUSTER", "MIGRATION", "IMPORT", slot, slot)
    else:
        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.id)
    wait_until(
        lambda: (
            source.owner_of(slot) == target.owner_of(slot) == target.id
            and not source.call("CLUSTER", "COUNTKEYSINSLOT", slot)
        ),
        "the migration",
    )


def fill(master: Master, tag: str) -> None:
    master.call("RPUSH", f"{{{tag}}}large", *LARGE)
    master.run(
        f"SET @string old PXAT {LATER}; SET @gone old; RPUSH @list old; HSET @hash f v n 1;"
        f"HPEXPIREAT @hash {LATER} FIELDS 1 f; XADD @stream 1 f v; XGROUP CREATE @stream g 0;"
        "XREADGROUP GROUP g c STREAMS @stream >".replace("@", f"{{{tag}}}")
    )


def change(master: Master, tag: str) -> None:
    master.run(
        "APPEND @string +; DEL @gone; RPUSH @list new; LPOP @large; HINCRBY @hash n 1;"
        "XADD @stream * f w".replace("@", f"{{{tag}}}")
    )


def contents(server: Master | Wire, tag: str) -> list[Any]:
    lines = (
        line.replace("{}", f"{{{tag}}}{name}") for name in READS for line in READS[name].split(";")
    )
    return [server.call(*line.split()) for line in lines]


@pytest.mark.parametrize(
    ("oracle", "way"),
    [
        (Oracle.REDIS_8, "MIGRATE"),
        (Oracle.REDIS_8, "MIGRATION"),
        (Oracle.VALKEY, "MIGRATE"),
        (Oracle.VALKEY, "MIGRATESLOTS"),
    ],
)
def test_the_logs_of_all_masters_give_the_keys_of_the_cluster_in_any_order(
    masters: list[Master], way: str
) -> None:
    first, second = masters
    first.call("FUNCTION", "LOAD", LIBRARY)
    for tag in TAGS:
        fill(first, tag)
    for tag in ("moved", "returned"):
        move(tag, first, second, way)
        change(second, tag)
    move("returned", second, first, way)
    change(first, "returned")
    expected = {tag: contents(second if tag == "moved" else first, tag) for tag in TAGS}
    keys = sorted(key for one in masters for key in one.call("KEYS", "*"))
    with serving() as address, Wire(address) as ours:
        for order in permutations(masters):
            ours.call("FLUSHALL")
            for master in order:
                result = run_command(["import", str(master.log), "-n", address])
                assert (result.exit_code, result.stderr) == (0, "")
            assert sorted(ours.call("KEYS", "*")) == keys
            assert {tag: contents(ours, tag) for tag in TAGS} == expected
