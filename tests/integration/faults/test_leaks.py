"""However a connection is used and ended, it leaves no reference cycle and no item in a table.

A new way to use a connection belongs in `USES`, a new way to end one in `ENDINGS`. A table that
grows on purpose needs a limit, and a line in `census.BOUNDED`.
"""

from __future__ import annotations

import base64
import contextlib
import importlib.util
import itertools
import json
import socket
import ssl
import struct
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import partial

import hiredis
import pytest

from raftkv.transport.listener import TLS_FIRST_BYTE
from tests.support.cluster import census, tls
from tests.support.cluster.processes import PATIENT, ClusterNode, RealCluster, node_environment
from tests.support.cluster.short_connections import client_hello, reset
from tests.support.cluster.wire import REPLY_TIMEOUT_S, ReplyError, Wire, encode, split_address
from tests.support.free_ports import free_port

pytestmark = pytest.mark.slow

# A table leaks if it grows in each of this many rounds; others only fill up or fluctuate.
ROUNDS = 10

NUMBERS = itertools.count(1)
PASSWORD = "a password"
LOGIN = ("AUTH", "app", PASSWORD)


def dial(address: str) -> socket.socket:
    """Connect from a new loopback address, where the system has more than one."""
    high, low = divmod(next(NUMBERS), 250)
    source = (f"127.1.{high}.{low + 1}", 0) if sys.platform == "linux" else None
    opened = socket.create_connection(split_address(address), REPLY_TIMEOUT_S, source)
    opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return opened


class WebSocket:
    """The client's side of a WebSocket, with the methods of a socket."""

    def __init__(self, address: str, path: str) -> None:
        self.below = dial(address)
        self.setsockopt, self.close = self.below.setsockopt, self.below.close
        upgrade = ("Upgrade: websocket", "Connection: Upgrade", "Sec-WebSocket-Version: 13")
        self.below.sendall(
            http(address, f"GET {path}", *upgrade, f"Sec-WebSocket-Key: {'A' * 22}==")
        )
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            head += self._take(1)
        assert b" 101 " in head

    def _take(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            part = self.below.recv(size - len(data))
            if not part:
                raise ConnectionError("the WebSocket was closed")
            data += part
        return data

    def sendall(self, data: bytes, opcode: int = 2) -> None:
        size = len(data)
        length = bytes([128 + size]) if size < 126 else struct.pack("!BH", 254, size)
        self.below.sendall(bytes([128 + opcode]) + length + bytes(4) + data)

    def recv(self, _size: int) -> bytes:
        kind, size = self._take(2)
        data = self._take(
            size if size < 126 else int.from_bytes(self._take(2 if size == 126 else 8))
        )
        return b"" if kind == 128 + 8 else data


def http(address: str, line: str, *headers: str) -> bytes:
    return "\r\n".join((f"{line} HTTP/1.1", f"Host: {address}", *headers, "", "")).encode()


class Client(Wire):
    """A client on a socket that is open already."""

    def __init__(self, opened) -> None:
        self.address, self.socket, self._reader = "the node", opened, hiredis.Reader()


class Site:
    """Three nodes, a plain gateway and a resuming one, each of which can take a census."""

    def __init__(self, cluster: RealCluster, context: ssl.SSLContext) -> None:
        self.cluster, self.context = cluster, context
        self.gateways: dict[str, str] = {}
        self.pids = {node.id: node.pid for node in cluster.nodes}
        self.admins = {node: Wire(node.client) for node in cluster.nodes}
        self._latest: dict[tuple[str, str], int] = {}
        self.find_leader()

    def start_gateway(self, stack: contextlib.ExitStack, name: str, *options: str) -> None:
        cluster, address = self.cluster, f"127.0.0.1:{free_port()}"
        arguments = ("gateway", "--listen", address, "--nodes", ",".join(cluster.addresses))
        gateway = subprocess.Popen(
            [sys.executable, "-m", census.MODULE, *arguments, *options],
            cwd=cluster.directory, env=node_environment(),
        )  # fmt: skip
        stack.callback(gateway.wait)
        stack.callback(gateway.kill)
        self.wait_for_gateway(address)
        self.gateways[name], self.pids[name] = address, gateway.pid

    def wait_for_gateway(self, address: str) -> None:
        def relays() -> bool:
            with contextlib.suppress(OSError), Wire(address) as wire:
                return wire.call("PING") == b"PONG"
            return False

        self.cluster.wait_until(relays, "the gateway relays")

    def find_leader(self) -> None:
        self.leader = self.cluster.wait_until_settled()
        self.follower = self.cluster.others(self.leader)[0]

    def call(self, *request: str | int, on: ClusterNode | None = None):
        reply = self.admins[on or self.leader].call(*request)
        assert not isinstance(reply, ReplyError), reply
        return reply

    def encrypted(self, node: ClusterNode) -> ssl.SSLSocket:
        return self.context.wrap_socket(dial(tls.address_of(node)), server_hostname="127.0.0.1")

    def _tables(self) -> dict[tuple[str, str], int]:
        def are_gone() -> bool:
            return not any(b"name=x" in self.call("CLIENT", "LIST", on=one) for one in self.admins)

        self.cluster.wait_until(are_gone, "the clients are gone", 20)
        taken = census.take(self.pids, self.cluster.directory)
        self.cycles.update(cycle for one in taken.values() for cycle in one.cycles)
        return {
            (name, table): size for name, one in taken.items() for table, size in one.tables.items()
        }

    def leaks(self, action: Callable[[], None]) -> list[str]:
        """Repeat an action; return the cycles that it leaves, and the tables that keep growing."""
        self.cycles: set[str] = set()
        before, growing = self._latest or self._tables(), None
        for _ in range(ROUNDS):
            action()
            after = self._tables()
            growing = {key for key in growing or after if after.get(key, 0) > before.get(key, 0)}
            before = self._latest = after
            if not growing:
                break
        return sorted(self.cycles) + sorted({table for _, table in growing})

    def check(self, action: Callable[[], None]) -> None:
        leaks = self.leaks(action)
        assert not leaks, "\n".join(leaks)


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("leaks")
    certificates = tls.make_certificates(directory / "certs")
    settings = (
        *PATIENT,
        "writes.on_follower=proxy",
        "limits.address_commands_per_second_max=1000000",
        "limits.user_commands_per_second_max=1000000",
    )
    with RealCluster(directory, overrides=settings) as cluster, contextlib.ExitStack() as stack:
        tls.encrypt(cluster, certificates, "tls.peers=required")
        for node in cluster.nodes:
            node.module = census.MODULE
        cluster.start_upgraded()
        site = Site(cluster, tls.client_context(certificates))
        site.start_gateway(stack, "gateway", "--no-resume")
        site.start_gateway(stack, "resume")
        for node, admin in site.admins.items():
            stack.enter_context(admin)
            assert node.http("/livez")[0] == 200
        site.call("ACL", "SETUSER", "app", "on", f">{PASSWORD}", "~x*", "&*", "+@all", "-@admin")
        yield site


# ------------------------------------------------------------------ clients

# In a request, `@` is a new name. `!` expects an error, and `&` does not wait for the reply.
USES = [
    "PING",
    "SET @ v; GET @; !INCR @; !HGET @ f; !SET @; !@; DEL @",
    "SELECT 3; SET @ v; KEYS @; SCAN 0; DEL @",
    "&SET @ v; &GET @; &PUBLISH @ m; &DEL @; &KEYS @",
    "HELLO 3; CLIENT SETINFO LIB-NAME @; CLIENT INFO; RESET",
    "WATCH @; MULTI; SET @ v; PUBLISH @ m",
    "WATCH @; MULTI; SET @ v; INCR @; PUBLISH @ m; DEL @; EXEC",
    "MULTI; !SET @; !EXEC; MULTI; PUBLISH @ m; DISCARD",
    "MULTI; DEL @; PUBLISH @ m; &EXEC",
    "&BLPOP @ 0",
    "&DEL @; &GET @; &BLPOP @ 0; &GET @",
    "&XREAD BLOCK 0 STREAMS @ $",
    "BLPOP @ 0.001; RPUSH @ v; BLPOP @ 0; WAIT 1 0",
    "SUBSCRIBE @; PSUBSCRIBE @*; SSUBSCRIBE @",
    "HELLO 3; CLIENT TRACKING ON; GET @",
    "HELLO 3; CLIENT TRACKING ON BCAST PREFIX @",
    "KV WATCH KEY @",
    "RAFT TRACE NEXT; DEL @; RAFT TRACE LAST; RAFT TRACE NEXT",
    "RAFT READS stale; GET @; RAFT TOKEN; &CLIENT REPLY OFF; &GET @",
]
if importlib.util.find_spec("lupa"):
    USES += [
        "!EVAL redis.call('INCRBY',KEYS[1],'a') 1 @; !EVAL error() 0; !EVAL ( 0",
        "!EVAL redis.call('SET',KEYS[1],'v');redis.call('INCR',KEYS[1]) 1 @; DEL @",
        "EVAL redis.pcall('NONE') 0; !EVAL_RO redis.call('DEL',KEYS[1]) 1 @; !EVALSHA @ 0",
        "&EVAL redis.call('DEL',KEYS[1]) 1 @",
    ]
APP_USES = ["!GET other; !CONFIG GET *; MULTI; !GET other"]
ADMIN_USES = [
    "MONITOR",
    "KV WATCH PREFIX @",
    "INFO; RAFT TOP; &RAFT ON * CLIENT LIST",
    "RAFT ON * INFO",
]

# What the client sends last, and whether the node then closes the connection.
ENDINGS = {
    "close": (b"", False),
    "reset": (b"", False),
    "mid-request": (encode("SET", "x", "value")[:-4], False),
    "quit": (encode("QUIT"), True),
    "protocol error": (b"*1\r\n$x\r\n", True),
    "kill": (b"", True),
}


def use_and_end(site: Site, node: ClusterNode, connect, use: str, *, as_app: bool) -> None:
    """Use one connection for each ending."""
    with contextlib.ExitStack() as stack:
        clients = {f"x{next(NUMBERS)}": stack.enter_context(Client(connect())) for _ in ENDINGS}

        def ask(*words: str, mark: str = "") -> list:
            for name, client in clients.items():
                client.send(encode(*(word.replace("@", name) for word in words)))
            replies = [client.read() for client in clients.values() if mark != "&"]
            assert all(isinstance(one, ReplyError) == (mark == "!") for one in replies), (
                words,
                replies,
            )
            return replies

        if as_app:
            ask(*LOGIN)
        ask("CLIENT", "SETNAME", "@")
        infos = ask("CLIENT", "INFO")
        for line in use.split("; "):
            ask(*line.lstrip("!&").split(), mark=line[0])
        for ending, client, info in zip(ENDINGS, clients.values(), infos, strict=True):
            last, node_closes = ENDINGS[ending]
            if last:
                client.send(last)
            if ending == "reset":
                reset(client.socket)
            elif ending == "kill":
                fields = dict(field.split("=") for field in info.decode().split())
                # The gateway may have chosen another node.
                host = {one.client: one for one in site.admins}.get(fields["laddr"], node)
                assert site.call("CLIENT", "KILL", "ID", fields["id"], on=host) == 1, use
            if node_closes and "&" not in use:
                with contextlib.suppress(ConnectionError, ssl.SSLError):
                    while client.socket.recv(65536):
                        pass
            client.close()


@pytest.mark.long_except("tls-*", "gateway-*", "resume-*", "websocket-*")
@pytest.mark.parametrize(
    ("route", "role", "user"),
    [
        ("plain", "leader", "default"),
        ("plain", "follower", "default"),
        ("tls", "follower", "app"),
        ("gateway", "leader", "app"),
        ("resume", "leader", "app"),
        ("websocket", "leader", "default"),
    ],
)
def test_clients_leave_nothing(site: Site, route: str, role: str, user: str) -> None:
    node, as_app = getattr(site, role), user == "app"
    connect = {
        "plain": partial(dial, node.client),
        "tls": partial(site.encrypted, node),
        "gateway": partial(dial, site.gateways["gateway"]),
        "resume": partial(dial, site.gateways["resume"]),
        "websocket": partial(WebSocket, node.admin, "/api/client"),
    }[route]

    def action() -> None:
        for use in USES + (APP_USES if as_app else ADMIN_USES):
            use_and_end(site, node, connect, use, as_app=as_app)

    site.check(action)


def test_clients_that_do_not_read_leave_nothing(site: Site) -> None:
    site.call("SET", "xlarge", "v" * 500_000)

    def action() -> None:
        for node in (site.leader, site.follower):
            client = Client(dial(node.client))
            client.call("CLIENT", "SETNAME", "x")
            client.send(encode("GET", "xlarge") * 30)
            assert client.socket.recv(1) == b"$"
            reset(client.socket)

    site.check(action)


def test_transactions_that_wait_at_a_disconnect_leave_nothing(site: Site) -> None:
    lines = ("MULTI", "DEL x", "PUBLISH x m", "EXEC")
    transaction = b"".join(encode(*line.split()) for line in lines)

    def action() -> None:
        for node, first in itertools.product((site.leader, site.follower), ("GET", "DEL")):
            client = Client(dial(node.client))
            client.call("CLIENT", "SETNAME", "x")
            number = client.call("CLIENT", "ID")
            others = site.cluster.others(node)
            for other in others:
                other.pause()
            client.send(encode("PING") + encode(first, "x") + transaction)
            assert client.read() == b"PONG"
            site.call("CLIENT", "KILL", "ID", number, on=node)
            reset(client.socket)
            for other in others:
                other.resume()
            site.call("DEL", "x", on=node)

    site.check(action)


def test_logins_and_deleted_users_leave_nothing(site: Site) -> None:
    def action() -> None:
        user = f"x{next(NUMBERS)}"
        site.call("ACL", "SETUSER", user, "on", f">{user}", "~*", "+@all")
        with Client(dial(site.follower.client)) as client:
            client.send(encode("AUTH", user, "abandoned"))
        with Client(site.encrypted(site.follower)) as client:
            assert "WRONGPASS" in str(client.call("AUTH", user, "wrong"))
            assert "WRONGPASS" in str(client.call("HELLO", 2, "AUTH", f"no-{user}", "wrong"))
            assert isinstance(client.call("HELLO", 2, "AUTH", user, user, "SETNAME", user), list)
            assert client.call("DEL", user) == 0
            site.call("ACL", "DELUSER", user)

    site.check(action)


def test_failed_handshakes_leave_nothing(site: Site) -> None:
    node, distrustful = site.leader, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    hello = client_hello(site.context)
    answered = (hello, encode("PING"), TLS_FIRST_BYTE + b"\3\1\0\4junk")

    def action() -> None:
        for address in (tls.address_of(node), node.peer, node.client):
            for data, end in itertools.product(
                (b"", hello[:9], *answered), (socket.socket.close, reset)
            ):
                opened = dial(address)
                opened.sendall(data)
                if data in answered and address != node.client:
                    with contextlib.suppress(ConnectionError):
                        opened.recv(65536)
                end(opened)
            with pytest.raises((ssl.SSLError, ConnectionError)):
                distrustful.wrap_socket(dial(address), server_hostname="a")

    site.check(action)


def test_backups_leave_nothing(site: Site) -> None:
    def action() -> None:
        site.call("DEL", "x")
        use = "RAFT BACKUP BEGIN KEEPLOG; !RAFT BACKUP READ 1 0; &RAFT BACKUP BEGIN"
        use_and_end(site, site.leader, partial(dial, site.leader.client), use, as_app=False)
        with Client(dial(site.follower.client)) as client:
            begun = client.call("RAFT", "BACKUP", "BEGIN", "KEEPLOG")
            index = begun[begun.index(b"index") + 1]
            for request in (("READ", index, 0), ("LOG", index + 1)):
                assert not isinstance(client.call("RAFT", "BACKUP", *request), ReplyError)

    site.check(action)


def test_the_admin_port_leaves_nothing(site: Site) -> None:
    address = site.leader.admin

    def basic(password: str) -> str:
        return "Authorization: Basic " + base64.b64encode(f"default:{password}".encode()).decode()

    def action() -> None:
        for end in (socket.socket.close, reset):
            for status, *request in (
                (200, "GET /livez"),
                (200, "GET /readyz"),
                (200, "GET /metrics"),
                (200, "GET /", "Accept: text/html"),
                (200, "GET /api/status", basic(PASSWORD)),
                (401, "GET /api/status", basic("wrong")),
                (401, "GET /api/status"),
                (403, "GET /api/live", "Origin: http://other.invalid"),
                (400, "GET /api/client"),
                (400, "GET /", "no header"),
                (404, f"GET /x{next(NUMBERS)}"),
                (404, "GET /page/none"),
                (405, "POST /livez", "Content-Length: 0"),
            ):
                opened = dial(address)
                opened.sendall(http(address, *request))
                assert int(opened.recv(65536).split()[1]) == status, request
                end(opened)
            for data in (b"GET /li", http(address, "GET /metrics")):
                opened = dial(address)
                opened.sendall(data)
                end(opened)
            for password, farewell in (("wrong", 0), (PASSWORD, 0), (PASSWORD, 1), (PASSWORD, 8)):
                feed = WebSocket(address, "/api/live")
                assert b"needed" in feed.recv(0)
                feed.sendall(json.dumps({"password": password}).encode(), opcode=1)
                assert feed.recv(0).startswith(b'{"login": "refused"') == (password == "wrong")
                if farewell:
                    feed.sendall(b"", opcode=farewell)
                    while feed.recv(0):
                        pass
                end(feed.below)

    site.call("ACL", "SETUSER", "default", f">{PASSWORD}")
    try:
        for node in site.admins:
            site.call("AUTH", PASSWORD, on=node)
        site.check(action)
    finally:
        site.call("ACL", "SETUSER", "default", "nopass")
        # The gateways have no password, and were refused meanwhile.
        for address in site.gateways.values():
            site.wait_for_gateway(address)


def test_the_census_finds_a_table_that_grows(site: Site, monkeypatch) -> None:
    monkeypatch.setitem(globals(), "ROUNDS", 1)
    with Client(dial(site.leader.client)) as client:
        leaks = site.leaks(lambda: client.call("SUBSCRIBE", f"x{next(NUMBERS)}"))
    assert any(table.startswith("Subscriptions.") for table in leaks), leaks


def test_elections_and_peer_reconnects_leave_nothing(site: Site) -> None:
    site.find_leader()
    (restarted,) = site.cluster.others(site.leader, site.follower)
    del site.pids[restarted.id], site.admins[restarted]
    restarted.module = "raftkv"

    def action() -> None:
        with contextlib.ExitStack() as stack:
            for address in (*site.cluster.addresses, *site.gateways.values()):
                client = stack.enter_context(Client(dial(address)))
                assert client.call("WATCH", "x") == b"OK"
                client.send(encode("BLPOP", f"x{next(NUMBERS)}", 0))
            restarted.kill()
            for successor in (site.follower, site.leader):
                site.call("RAFT", "TRANSFER", successor.id, on=site.cluster.wait_for_leader())
            restarted.start()
            site.cluster.wait_until_settled()

    site.check(action)
