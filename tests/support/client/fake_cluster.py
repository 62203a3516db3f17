"""A scripted cluster on three loopback ports, for tests of the client and the CLI.

All nodes share one store. A test can switch the leader, stop and start nodes, and script a node's
response to the next data command (`act`). `executed` lists the executed commands, so a test can
check that a write ran once or not at all.
"""

from __future__ import annotations

import contextlib
import fnmatch
import socket
import threading
import time
from collections import deque
from collections.abc import Iterator, MutableMapping
from typing import Any

import hiredis

from raftkv.errors import CommandError
from raftkv.kv.store import KvStore
from raftkv.resp import encoder
from tests.support.client.store_driver import TABLE
from tests.support.free_ports import free_port
from tests.support.kv.commands import LIMITS
from tests.support.kv.driver import apply

Reply = Any


class Failing(Exception):
    """An error reply."""


class Encoded(bytes):
    """A reply that is RESP already."""


def encode(value: Reply) -> bytes:
    """Encode a reply; maps as in RESP3."""
    if isinstance(value, Encoded):
        return value
    if value is None:
        return b"_\r\n"
    if isinstance(value, Failing):
        return b"-" + str(value).encode() + b"\r\n"
    if isinstance(value, bool):
        return b"#t\r\n" if value else b"#f\r\n"
    if isinstance(value, int):
        return b":%d\r\n" % value
    if isinstance(value, float):
        return b"," + repr(value).encode() + b"\r\n"
    if isinstance(value, str):
        return b"+" + value.encode() + b"\r\n"
    if isinstance(value, bytes):
        return b"$%d\r\n%b\r\n" % (len(value), value)
    if isinstance(value, dict):
        parts = [encode(key) + encode(item) for key, item in value.items()]
        return b"%%%d\r\n" % len(parts) + b"".join(parts)
    return b"*%d\r\n" % len(value) + b"".join(encode(item) for item in value)


class FakeNode:
    """A fake node on one port.

    Attributes:
        acts: One action for each of the next data commands: `drop before`, `drop after`, `hang`, or
            the text of an error reply. If empty, commands run normally.
        connections: Number of connections accepted so far.
        status: Fields to add to its RAFT STATUS.
    """

    def __init__(self, cluster: FakeCluster, position: int) -> None:
        self.cluster = cluster
        self.position = position
        self.name = f"n{position + 1}"
        self.acts: deque[str] = deque()
        self.connections = 0
        self.status: dict[bytes, Reply] = {}
        self.port = free_port()
        self._listener: socket.socket | None = None
        self._sockets: set[socket.socket] = set()
        self._threads: list[threading.Thread] = []

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def start(self) -> None:
        listener = socket.socket()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("127.0.0.1", self.port))
        listener.listen(64)
        self._listener = listener
        self._spawn(self._accept, listener)

    def _spawn(self, target: Any, *arguments: Any) -> None:
        thread = threading.Thread(target=target, args=arguments, daemon=True)
        self._threads.append(thread)
        thread.start()

    def stop(self) -> None:
        if self._listener is not None:
            self._listener.shutdown(socket.SHUT_RDWR)
            self._listener.close()
            self._listener = None
        self.drop_connections()
        for thread in self._threads:
            thread.join(5)
        self._threads.clear()

    def drop_connections(self) -> None:
        """Close all connections, like a leader that steps down."""
        for connection in list(self._sockets):
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def _accept(self, listener: socket.socket) -> None:
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            self.connections += 1
            self._sockets.add(connection)
            self._spawn(self._serve, connection)

    def _serve(self, connection: socket.socket) -> None:
        reader = hiredis.Reader(notEnoughData=self)
        try:
            while data := connection.recv(65536):
                reader.feed(data)
                while (request := reader.gets()) is not self:
                    reply = self._answer(request)
                    if reply is None:
                        return
                    connection.sendall(reply)
        except OSError:
            pass
        finally:
            self._sockets.discard(connection)
            connection.close()

    def _answer(self, request: list[bytes]) -> bytes | None:
        """Return the bytes of the reply, or None to drop the connection."""
        cluster = self.cluster
        name = request[0].upper()
        if name == b"QUIT":
            return None
        local = cluster.local(self, name, request)
        if local is not NotImplemented:
            return encode(local)
        is_session = name == b"KV" and request[1].upper() == b"SESSION"
        act = self.acts.popleft() if self.acts and not is_session else ""
        if act == "drop before":
            return None
        refusal = cluster.sessions.once_refusal
        if not act and refusal and [name, request[1].upper()] == [b"KV", b"ONCE"]:
            return encode(Failing(refusal))
        if act == "hang":
            cluster.hanging.set()
            cluster.released.wait(30)
            return None
        if act and act != "drop after":
            return encode(Failing(act))
        if cluster.leader is None:
            return encode(Failing("CLUSTERDOWN no leader elected"))
        if cluster.leader is not self and not cluster.proxies:
            return encode(Failing(f"MOVED 0 {cluster.leader.address}"))
        with cluster.lock:
            reply = cluster.sessions.answer(self.name, request)
            if reply is NotImplemented:
                reply = cluster.execute_here(self.name, request)
        return None if act == "drop after" else encode(reply)


class FakeSessions:
    """The cluster's sessions for exactly-once writes.

    Attributes:
        open: Lowest unfinished number and results, by session.
        asked: All session requests, in order.
        is_known: False simulates a server without sessions.
        refusal: Error for every new session.
        once_refusal: Error for every numbered write that has no scripted action.
    """

    def __init__(self, cluster: FakeCluster) -> None:
        self.cluster = cluster
        self.open: dict[int, tuple[list[int], dict[int, Reply]]] = {}
        self.asked: list[tuple[bytes, ...]] = []
        self.is_known = True
        self.refusal = ""
        self.once_refusal = ""
        self._last = 0

    def answer(self, node: str, request: list[bytes]) -> Reply:
        """Reply to a session command; return NotImplemented for other commands."""
        words = [word.upper() for word in request[:3]]
        if words[0] != b"KV" or words[1] not in (b"SESSION", b"ONCE", b"OUTCOME"):
            return NotImplemented
        self.asked.append(tuple(request))
        if not self.is_known:
            return Failing("ERR unknown command 'KV'")
        if words[1] == b"SESSION":
            return self._session(words[2], request[3:])
        held = self.open.get(int(request[2]))
        if held is None:
            return Failing("UNKNOWN session expired")
        (lowest,), results = held
        number = int(request[3])
        if words[1] == b"ONCE":
            lowest = max(lowest, int(request[4]))
            held[0][0] = lowest
            for old in [one for one in results if one < lowest]:
                del results[old]
        if number < lowest:
            return Failing("UNKNOWN session expired")
        if words[1] == b"OUTCOME":
            result = results.setdefault(number, self)
            return ["fenced"] if result is self else ["applied", result]
        if number not in results:
            results[number] = self.cluster.execute_here(node, request[5:])
        result = results[number]
        return Failing("NOTAPPLIED fenced") if result is self else result

    def _session(self, action: bytes, words: list[bytes]) -> Reply:
        if action == b"OPEN":
            if self.refusal:
                return Failing(self.refusal)
            self._last += 1
            self.open[self._last] = ([1], {})
            return self._last
        if action == b"KEEPALIVE":
            return int(int(words[0]) in self.open)
        return int(self.open.pop(int(words[0]), None) is not None)


class Keys(MutableMapping[bytes, bytes]):
    """A real store on the wall clock, whose strings a test reads and writes as in a dict."""

    def __init__(self) -> None:
        self._store = KvStore()
        self._store.raise_to_served_version()
        self._lock = threading.Lock()

    def execute(self, *words: bytes) -> Any:
        try:
            if not hasattr(spec := TABLE.resolve(list(words)), "parse"):
                return CommandError(f"ERR unknown command '{words[0].decode()}'")
            command = spec.parse(list(words), LIMITS)
        except CommandError as error:
            return error
        with self._lock:
            return apply(self._store, [command], at_ms=time.time_ns() // 1_000_000)[0]

    def __getitem__(self, key: bytes) -> bytes:
        if (value := self.execute(b"GET", key)) is None:
            raise KeyError(key)
        return value

    def __setitem__(self, key: bytes, value: bytes) -> None:
        self.execute(b"SET", key, value)

    def __delitem__(self, key: bytes) -> None:
        if not self.execute(b"DEL", key):
            raise KeyError(key)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.execute(b"KEYS", b"*"))

    def __len__(self) -> int:
        return self._store.status.key_count


class FakeCluster:
    """Three nodes with one store; use as a context manager."""

    def __init__(self, count: int = 3) -> None:
        self.nodes = [FakeNode(self, position) for position in range(count)]
        self.leader: FakeNode | None = self.nodes[0]
        self.keys = Keys()
        self.executed: list[tuple[str, tuple[bytes, ...]]] = []
        self.sessions = FakeSessions(self)
        self.canned: dict[bytes, Reply] = {}
        self.lock = threading.Lock()
        self.hanging = threading.Event()
        self.released = threading.Event()
        self.announces_members = True
        self.member_fields: dict[str, dict[bytes, Reply]] = {}
        self.proxies = False

    def __enter__(self) -> FakeCluster:
        for node in self.nodes:
            node.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.released.set()
        for node in self.nodes:
            node.stop()

    @property
    def addresses(self) -> list[str]:
        return [node.address for node in self.nodes]

    def names(self) -> list[bytes]:
        """Names of the executed commands, in order."""
        return [request[0].upper() for _, request in self.executed]

    def local(self, node: FakeNode, name: bytes, request: list[bytes]) -> Reply:
        """Reply to a node-local command; return NotImplemented for other commands."""
        if name in self.canned:
            return self.canned[name]
        second = request[1].upper() if len(request) > 1 else b""
        if name == b"HELLO":
            return {b"server": b"redis", b"proto": 3}
        if name == b"PING":
            return request[1] if len(request) > 1 else "PONG"
        if name == b"CLIENT" or name in (b"SELECT", b"READONLY"):
            return "OK"
        if name == b"INFO" and second == b"SERVER":
            return b"# Server\r\nraftkv_version:0.7.0\r\n"
        if name == b"INFO":
            return b"# Raft\r\nraft_role:leader\r\nraft_term:7\r\n"
        if name == b"CLUSTER" and second == b"SLOTS":
            if not self.announces_members:
                return Failing("ERR unknown command 'CLUSTER'")
            ordered = sorted(self.nodes, key=lambda each: each is not self.leader)
            listed = [[b"127.0.0.1", each.port, each.name.encode() * 20] for each in ordered]
            return [[0, 16383, *listed]]
        if name == b"KV" and list(request[1:3]) == [b"LEASE", b"LIST"]:
            return []
        if name == b"KV" and second == b"LEASED":
            return None
        if name == b"RAFT" and second == b"STATUS":
            return self.status_of(node) | node.status
        if name == b"RAFT" and second == b"STALENESS":
            return 0
        if name == b"RAFT" and second == b"MEMBERS":
            return [
                {b"id": each.name.encode(), b"client": each.address.encode(),
                 b"peer": b"127.0.0.1:1", b"voter": 1} | self.member_fields.get(each.name, {})
                for each in self.nodes
            ]  # fmt: skip
        return NotImplemented

    def status_of(self, node: FakeNode) -> dict[bytes, Reply]:
        leads = node is self.leader
        applied = 40 if leads else 38
        return {
            b"raft_node_id": node.name.encode(),
            b"raft_role": b"leader" if leads else b"follower",
            b"raft_member_role": b"voter",
            b"raft_build": b"pure",
            b"raft_term": 7,
            b"raft_leader_id": self.leader.name.encode() if self.leader else b"",
            b"raft_leader_addr": self.leader.address.encode() if self.leader else b"",
            b"raft_commit_index": applied,
            b"raft_applied_index": applied,
            b"raft_last_index": applied,
        }

    def execute_here(self, node: str, request: list[bytes]) -> Reply:
        """Execute a data command on a node, and record it."""
        self.executed.append((node, tuple(request)))
        return self.execute(request[0].upper(), request[1:])

    def execute(self, name: bytes, arguments: list[bytes]) -> Reply:
        """Run a data command on the shared store; keys are listed in sorted order."""
        if name == b"ECHO":
            return arguments[0]
        if name == b"TIME":
            return [b"1700000000", b"250000"]
        if name == b"KEYS":
            return sorted(self.keys.execute(name, *arguments))
        if name == b"SCAN":
            options = dict(zip(map(bytes.upper, arguments[1::2]), arguments[2::2], strict=True))
            first = int(arguments[0])
            end = first + int(options.get(b"COUNT", 10))
            page = fnmatch.filter(sorted(self.keys)[first:end], options.get(b"MATCH", b"*"))
            return [b"%d" % (end if end < len(self.keys) else 0), page]
        return Encoded(encoder.encode(self.keys.execute(name, *arguments), 3))
