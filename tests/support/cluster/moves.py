"""A Redis with a config file, and the commands of a live move between it and a cluster."""

from __future__ import annotations

import contextlib
import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv import Client
from raftkv.kv.rdb.dump_restore import FOOTER_BYTES, is_of_valkey
from raftkv.migrate.compare.values import EQUAL, Timing, compare, decoded
from raftkv.migrate.live.directions import Plan
from raftkv.migrate.redis_records import LeftOut, Record
from raftkv.migrate.redis_source import RedisAddress
from tests.support.cluster.processes import RealCluster, run_raftkv, running_raftkv
from tests.support.cluster.wire import Wire, call
from tests.support.free_ports import free_port
from tests.support.programs import require_redis_8, require_tool, require_valkey
from tests.support.waiting import wait_until

PROGRAMS = {
    "redis-7.0": lambda: require_tool("redis-server"),
    "redis-8.8": require_redis_8,
    "valkey-9.1": require_valkey,
}


def servers(usual: str) -> list[Any]:
    """Return the names of all servers as parameters; only `usual` runs outside the long tests."""
    return [one if one == usual else pytest.param(one, marks=pytest.mark.long) for one in PROGRAMS]


EVERY_DATABASE = {one: one for one in range(16)}


class Redis:
    """A server that runs inside a `with` block; `lines` are added to its config file."""

    def __init__(self, directory: Path, *lines: str, server: str = "redis-7.0") -> None:
        self._program, port = PROGRAMS[server](), free_port()
        self.address = f"127.0.0.1:{port}"
        self.url = f"redis://{self.address}"
        self.directory = directory / f"redis-{port}"
        self.directory.mkdir()
        self.config = self.directory / "redis.conf"
        own = f"port {port}", "bind 127.0.0.1", 'save ""', f"dir {self.directory}"
        self.config.write_text("\n".join((*own, *lines, "")))

    def __enter__(self) -> Redis:
        self._process = subprocess.Popen([self._program, self.config], stdout=subprocess.DEVNULL)

        def answers() -> bool:
            with contextlib.suppress(OSError):
                return "LOADING" not in str(self.call("PING"))
            return False

        wait_until(answers, "redis-server")
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()

    def restart(self) -> None:
        self.__exit__()
        self.__enter__()

    def call(self, *arguments: Any) -> Any:
        return call(self.address, *arguments)


class Follower:
    """A running `import --follow` or `export --follow`, whose output goes to files."""

    def __init__(self, process: subprocess.Popen[bytes], output: Path) -> None:
        self.process, self._output = process, output

    @property
    def errors(self) -> str:
        return self._output.with_suffix(".err").read_text()

    def lines(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self._output.read_text().split("\n")[:-1]]

    def wait_for(self, state: str, *, times: int = 1) -> dict[str, Any]:
        """Wait until it has entered a state so often, and return that line."""

        def found() -> list[dict[str, Any]]:
            has_ended, lines = self.process.poll() is not None, [{}, *self.lines()]
            entered = [
                line
                for before, line in zip(lines, lines[1:], strict=False)  # noqa: RUF007
                if line.get("state") == state != before.get("state")
            ]
            has_ended |= lines[-1].get("state") == "blocked"
            assert entered[times - 1 :] or not has_ended, (lines, self.errors)
            return entered[times - 1 :]

        return wait_until(found, state, 60, details=lambda: f"{self.lines()} {self.errors}")[0]

    def failure(self) -> str:
        assert self.process.wait(60) == 1
        return self.errors + str(self.lines())


class Commands:
    """Runs `raftkv` against a cluster."""

    def __init__(self, cluster: RealCluster, directory: Path) -> None:
        self._directory = directory
        self.nodes = "--nodes", ",".join(cluster.addresses)

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return run_raftkv(*arguments, *self.nodes, directory=self._directory)

    def switch(self, *options: str) -> None:
        # The limit is not what these tests are about, and their machine may be busy.
        done = self.run("switch", "--max-pause", "20", *options)
        assert done.returncode == 0, done.stderr

    def refusal(self, *arguments: str) -> str:
        done = self.run(*arguments)
        assert done.returncode == 1, done
        return done.stderr

    @contextlib.contextmanager
    def following(self, verb: str, url: str, *options: str) -> Iterator[Follower]:
        output = self._directory / f"{verb}-{time.monotonic_ns()}.out"
        with (
            output.open("wb") as out,
            output.with_suffix(".err").open("wb") as err,
            running_raftkv(
                verb, url, "--follow", "--json", *options, *self.nodes, stdout=out, stderr=err
            ) as process,
        ):
            yield Follower(process, output)

    def move(self, verb: str, url: str, *options: str) -> None:
        with self.following(verb, url, *options) as follower:
            follower.wait_for("ready")
            self.switch()
            assert follower.process.wait(60) == 0, follower.errors


def plan_of(
    cluster: RealCluster, redis: Redis, stack: contextlib.ExitStack, *, is_inward: bool
) -> Plan:
    """Return the plan for a mover in this process."""
    clients: dict[int, Client[bytes]] = {}

    def client_of(database: int) -> Client[bytes]:
        if database not in clients:
            urls = [f"redis://{one}/{database}" for one in cluster.addresses]
            clients[database] = stack.enter_context(Client(urls, exactly_once=True))
        return clients[database]

    return Plan(
        address_of(redis.address), is_inward, EVERY_DATABASE, client_of, address_of, lambda _: None
    )


def address_of(place: str) -> RedisAddress:
    return RedisAddress(place, "", "", None)


def forget_move(leader: str) -> None:
    """Return a cluster to the state before any move, without keys, functions or indexes."""
    call(leader, "RAFT", "MOVESET", call(leader, "RAFT", "MOVESTATE")[0], 0, 0, "", "")
    assert call(leader, "FLUSHALL") == call(leader, "FUNCTION", "FLUSH") == b"OK"


def differences(first: Wire, second: Wire, databases: tuple[int, ...] = (0, 1)) -> list[Any]:
    """Compare two servers by their dumps, and return how they differ."""
    found: list[Any] = []
    for database in databases:
        ours, theirs = _contents(first, database), _contents(second, database)
        timing = Timing(time.time_ns() // 1_000_000, 0)
        for key in ours | theirs:
            if key not in ours or key not in theirs:
                found.append((database, key, "only in the first" if key in ours else "only later"))
            elif (finding := compare(ours[key], theirs[key], timing)) != EQUAL:
                found.append((database, key, finding))
    libraries = (sorted(map(str, one.call("FUNCTION", "LIST"))) for one in (first, second))
    return found + ["libraries"] * (len({len(one) for one in libraries}) > 1)


def _contents(wire: Wire, database: int) -> dict[bytes, Any]:
    keys = wire.pipeline([("SELECT", database), ("KEYS", "*")])[1]
    replies = wire.pipeline([(name, key) for key in keys for name in ("DUMP", "PEXPIRETIME")])
    contents = {}
    for key, payload, deadline in zip(keys, replies[::2], replies[1::2], strict=True):
        if payload is not None and not key.startswith(b"raftkv:import:marker"):
            record = Record(key, payload[:-FOOTER_BYTES], max(deadline, 0))
            contents[key] = decoded(LeftOut().supported(record, of_valkey=is_of_valkey(payload)))
    wire.call("SELECT", 0)
    return contents
