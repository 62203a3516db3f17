"""Lets real processes of a release store every kind of data, in every kind of file that it had.

Each sample is written twice: once before a snapshot and the archive's backup, and once in the log
behind them. The backup and the archive hold a password for `default`. In the directories, it is the
last acknowledged write: one node lacks it, and another may not know that it is committed.
"""

from __future__ import annotations

import random
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from hashlib import sha1
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.cluster.gateways import PlainAccess
from tests.support.cluster.processes import (
    SMALL_SEGMENTS,
    WAIT_S,
    ClusterNode,
    RealCluster,
    node_environment,
)
from tests.support.cluster.wire import Endpoint, ReplyError, Wire, encode
from tests.support.cluster.writers import Load

# The first cluster versions whose releases had these.
SESSIONS, USERS, ENCRYPTION, BACKUPS = 2, 3, 3, 4
SETTINGS = ("timing.election_timeout_ms=[1000, 2000]", "writes.on_follower=proxy", *SMALL_SEGMENTS)
PASSWORD = "set-by-the-release"
SET_PASSWORD = ("ACL", "SETUSER", "default", "resetpass", f">{PASSWORD}")
HALVES = ("early", "late")
FAR_MS = 4_000_000_000_000
SCRIPT = "return '@'"
LIBRARY = "#!lua name=@\nredis.register_function('@', function() return 7 end)"
# Writes that are acknowledged between two kills.
WRITES_BETWEEN_KILLS = 100


class Sample(NamedTuple):
    """Some data, and a read that shows it. In the requests, `@` stands for one of `HALVES`.

    Attributes:
        since: The first cluster version that has it.
        exported_since: The first cluster version whose release exports it, if any does.
    """

    since: int
    exported_since: int | None
    writes: tuple[str, ...]
    read: str
    reply: Any
    database: int = 0


SAMPLES = (
    Sample(1, 1, ("SET @:string old", "APPEND @:string er"), "GET @:string", b"older"),
    Sample(1, 1, ("SETRANGE @:long 60000 end",), "GETRANGE @:long 59999 -1", b"\0end"),
    Sample(1, 1, (f"SET @:ttl v PXAT {FAR_MS}",), "PEXPIRETIME @:ttl", FAR_MS),
    Sample(1, 1, ("SET @:expired v PX 1",), "EXISTS @:expired", 0),
    Sample(1, 1, ("SET @:deleted v", "DEL @:deleted"), "EXISTS @:deleted", 0),
    Sample(1, 1, ("HSET @:hash a 1 b 2",), "HMGET @:hash a b", [b"1", b"2"]),
    Sample(1, 1, ("RPUSH @:list a b c", "LPOP @:list"), "LRANGE @:list 0 -1", [b"b", b"c"]),
    Sample(1, 1, ("SADD @:set a b",), "SMISMEMBER @:set a b c", [1, 1, 0]),
    Sample(1, 1, ("ZADD @:zset 2.5 a 1 b",), "ZMSCORE @:zset a b", [b"2.5", b"1"]),
    Sample(1, 1, ("MULTI", "INCR @:exec", "INCR @:exec", "EXEC"), "GET @:exec", b"2"),
    Sample(2, None, (), "GET @:leased", b"v"),
    Sample(3, 3, ("SET @:string other",), "GET @:string", b"other", database=3),
    Sample(3, 3, ("PFADD @:visitors a b c",), "PFCOUNT @:visitors", 3),
    Sample(3, 3, ("GEOADD @:geo 1 2 a",), "GEOSEARCH @:geo FROMLONLAT 1 2 BYRADIUS 5 m", [b"a"]),
    Sample(
        3, 3, ("HSET @:fields f v", f"HPEXPIREAT @:fields {FAR_MS} FIELDS 1 f"),
        "HPEXPIRETIME @:fields FIELDS 1 f", [FAR_MS],
    ),
    Sample(3, 3, ("XADD @:stream 1 f v",), "XRANGE @:stream - +", [[b"1-0", [b"f", b"v"]]]),
    Sample(
        3, 3, ("XGROUP CREATE @:stream g 0", "XREADGROUP GROUP g c STREAMS @:stream >"),
        "XPENDING @:stream g", [1, b"1-0", b"1-0", [[b"c", b"1"]]],
    ),
    Sample(3, 3, ("""EVAL "redis.call('SET', '@:lua', 'v')" 0""",), "GET @:lua", b"v"),
    Sample(3, None, (f'SCRIPT LOAD "{SCRIPT}"',), "SCRIPT EXISTS <digest>", [1]),
    Sample(3, 5, (f'FUNCTION LOAD "{LIBRARY}"',), "FCALL @ 0", 7),
    Sample(3, None, ("ACL SETUSER @ on >secret ~@:* +get",), "ACL DRYRUN @ GET @:a", b"OK"),
    Sample(7, 7, ("""JSON.SET @:json $ '{"a":[1]}'""",), "JSON.GET @:json", b'{"a":[1]}'),
    Sample(
        7, 7, ("FT.CREATE @ PREFIX 1 @:doc SCHEMA t TAG", "HSET @:doc t red"),
        "FT.SEARCH @ * LIMIT 0 0", [1],
    ),
    Sample(8, 8, ("FT.ALIASADD @:alias @",), "FT.SEARCH @:alias * LIMIT 0 0", [1]),
)  # fmt: skip


def words(request: str, half: str) -> list[str]:
    digest = sha1(SCRIPT.replace("@", half).encode(), usedforsecurity=False).hexdigest()
    return shlex.split(request.replace("@", half).replace("<digest>", digest))


def accepted(wire: Wire, *request: str | int) -> Any:
    reply = wire.call(*request)
    assert not isinstance(reply, ReplyError), f"{request}: {reply}"
    return reply


def log_in(cluster: RealCluster) -> None:
    """Let the cluster's own calls use the password."""
    for node in cluster.nodes:
        node.client = Endpoint(node.client, PlainAccess(Path(), "default", PASSWORD))


class OldData:
    """A cluster of three of one release, and the files that its tools have written.

    Args:
        cluster: A cluster that has never run, with `SETTINGS`.
        source: The release's source.
        version: The release's cluster version.
        is_encrypted: Whether the directories, the backup and the archive are encrypted.

    Attributes:
        by_log_end: The nodes, from the shortest log to the longest.
        load: The writers that ran until the last node was killed.
    """

    def __init__(
        self, cluster: RealCluster, source: Path, version: int, *, is_encrypted: bool
    ) -> None:
        self.cluster, self.version = cluster, version
        self.backup, self.archive, self.export, keys = (
            cluster.directory / name for name in ("old.backup", "archive", "export.jsonl", "keys")
        )
        self.key_file = keys if is_encrypted else None
        self.key_options = ("--key-file", keys) if is_encrypted else ()
        self.by_log_end: list[ClusterNode] = []
        self.load = Load([], writers=0, random_source=random.Random())
        self._source = source
        self._leases: dict[str, int] = {}
        self._sessions: dict[str, int] = {}

    # ------------------------------------------------------------ with the release

    def write(self) -> None:
        """Run the release, and keep a copy of the directories that it leaves."""
        cluster = self.cluster
        if self.key_file:
            self._run("data-key", "add", self.key_file)
            cluster.overrides += (f"security.data_key_file={self.key_file}",)
        for node in cluster.nodes:
            node.environment = {"PYTHONPATH": str(self._source)}
        cluster.start()
        if self.version >= USERS:
            cluster.wait_until(lambda: self._statuses("level") == {self.version}, "its version")
        self._write_half("early")
        self._take_snapshots()
        self._follow()
        self._write_half("late")
        self._change_cluster()
        self._follow()
        self._write_backup_and_export()
        self._kill_under_load()
        shutil.copytree(cluster.directory / "data", cluster.directory / "killed")
        for node in cluster.nodes:
            node.environment = {}

    def _run(self, *arguments: object) -> None:
        environment = node_environment() | {"PYTHONPATH": str(self._source)}
        environment["RAFTKV_NODES"] = ",".join(self.cluster.addresses)
        if isinstance(self.cluster.addresses[0], Endpoint):
            environment["RAFTKV_PASSWORD"] = PASSWORD
        done = subprocess.run(
            [sys.executable, "-m", "raftkv", *map(str, arguments)],
            cwd=self.cluster.directory, env=environment, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, timeout=WAIT_S, check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout + done.stderr

    def _statuses(self, field: str) -> set[Any]:
        return {(node.status() or {}).get(field) for node in self.cluster.nodes}

    def _write_half(self, half: str) -> None:
        leader = self.cluster.wait_for_leader()
        for sample in self._samples():
            with Wire(leader.client) as wire:
                accepted(wire, "SELECT", sample.database)
                for request in sample.writes:
                    accepted(wire, *words(request, half))
        if self.version >= SESSIONS:
            with Wire(leader.client) as wire:
                lease = self._leases[half] = accepted(wire, "KV", "LEASE", "GRANT", 3_600_000)
                accepted(wire, "KV", "SET", f"{half}:leased", "v", "LEASE", lease)
                self._sessions[half] = accepted(wire, "KV", "SESSION", "OPEN", "TTL", 600_000)
                accepted(wire, *self._numbered(half))

    def _numbered(self, half: str) -> list[str]:
        return words(f"KV ONCE {self._sessions[half]} 1 1 INCR @:once", half)

    def _take_snapshots(self) -> None:
        index = self.cluster.wait_until_converged()["applied_index"]
        for node in self.cluster.nodes:
            with Wire(node.client) as wire:
                accepted(wire, "RAFT", "SNAPSHOT")
        self.cluster.wait_until(
            lambda: all((one or 0) >= index for one in self._statuses("snapshot_index")),
            "every node has a snapshot",
        )

    def _change_cluster(self) -> None:
        with Wire(self.cluster.wait_for_leader().client) as wire:
            if self.version >= BACKUPS:
                accepted(wire, "CONFIG", "SET", "notify-keyspace-events", "Ex")
            if self.version >= USERS:
                accepted(wire, *SET_PASSWORD)
                # A follower that lacks the password would refuse the login for good.
                self.cluster.wait_until(
                    lambda: all(node.status() is None for node in self.cluster.nodes), "a password"
                )
                log_in(self.cluster)

    def _follow(self) -> None:
        if self.version >= BACKUPS:
            self._run("backup", "follow", self.archive, "--once", *self.key_options)

    def _write_backup_and_export(self) -> None:
        if self.version >= BACKUPS:
            self._run("backup", "create", self.backup, *self.key_options)
        if not self.key_file:
            self._run("export", self.export)

    def _kill_under_load(self) -> None:
        """Kill the followers one after the other, and the leader with an uncommitted entry."""
        cluster, leader = self.cluster, self.cluster.wait_for_leader()
        first, second = cluster.others(leader)
        self.by_log_end = [first, second, leader]
        self.load = Load([leader.client], writers=3, random_source=random.Random(1), think_s=0.005)
        # Without a quorum, some releases accept no new login.
        with self.load as load, Wire(leader.client) as wire, Wire(leader.client) as late_writer:

            def write_more() -> None:
                goal = load.acknowledged + WRITES_BETWEEN_KILLS
                cluster.wait_until(lambda: load.acknowledged >= goal, "more writes")

            def last_index() -> int:
                status = wire.call("RAFT", "STATUS")
                return int(status[status.index(b"raft_last_index") + 1])

            if self.version >= USERS:
                accepted(wire, "ACL", "SETUSER", "default", "nopass")
            write_more()
            first.kill()
            write_more()
            if self.version >= USERS:
                accepted(wire, *SET_PASSWORD)
            second.pause()
            before = last_index()
            late_writer.send(encode("SET", "in doubt", "v"))
            cluster.wait_until(lambda: last_index() > before, "an entry beyond the quorum")
            leader.kill()
            second.kill()

    # ------------------------------------------------------------ with today's code

    def reset_directories(self) -> None:
        """End the nodes, and give them the directories that the release left."""
        for node in self.cluster.nodes:
            node.kill()
        shutil.rmtree(self.cluster.directory / "data")
        shutil.copytree(self.cluster.directory / "killed", self.cluster.directory / "data")

    def _samples(self) -> Iterator[Sample]:
        return (one for one in SAMPLES if one.since <= self.version)

    def check_samples(self, address: str, *, is_export: bool = False) -> None:
        """Check the samples, or only those that the release exports."""
        with Wire(address) as wire:
            for sample in self._samples():
                if is_export and (sample.exported_since or sys.maxsize) > self.version:
                    continue
                accepted(wire, "SELECT", sample.database)
                for half in HALVES:
                    request = words(sample.read, half)
                    assert (reply := wire.call(*request)) == sample.reply, f"{request}: {reply}"

    def check_leases_and_settings(self, address: str) -> None:
        """Check what a backup holds beyond the samples; this revokes the leases."""
        with Wire(address) as wire:
            for half, lease in self._leases.items():
                accepted(wire, "KV", "LEASE", "REVOKE", lease)
                assert wire.call("GET", f"{half}:leased") is None
            if self.version >= BACKUPS:
                assert set(wire.call("CONFIG", "GET", "notify-keyspace-events")[1]) == set(b"Ex")

    def check_sessions(self, address: str) -> None:
        """Check that a repeated write gets its saved result; only directories hold those."""
        with Wire(address) as wire:
            for half in self._sessions:
                assert wire.call(*self._numbered(half)) == 1
                assert wire.call("GET", f"{half}:once") == b"1"
