"""Fake nodes for the gateway: they answer its probes, and record what else they receive."""

import asyncio
import contextlib
from functools import partial

import hiredis

from raftkv.client.protocol import split_address
from raftkv.gateway.discovery import Discovery
from raftkv.gateway.resume.linker import Linker
from raftkv.gateway.resume.resumer import Resumer
from raftkv.gateway.statistics import Counters
from raftkv.resp.gateway_frames import MARK, PROTOCOL
from tests.support import waiting
from tests.support.cluster.wire import AsyncWire

WAIT_S = 60.0


def _encode(value):
    if isinstance(value, dict):
        value = [item for pair in value.items() for item in pair]
    if isinstance(value, list):
        return b"*%d\r\n%b" % (len(value), b"".join(map(_encode, value)))
    text = value if isinstance(value, bytes) else str(value).encode()
    return b"$%d\r\n%b\r\n" % (len(text), text)


class FakeNode:
    """Replies to `WHO` with its id, to `ECHO` with the argument, and never to `HANG`."""

    def __init__(self, cluster, node_id):
        self.cluster = cluster
        self.id = node_id
        self.address, self.cluster_id = "", "c" * 32
        self.requests = []
        self.session_requests = []
        self.logins = []
        self.is_cut_off = self.is_new = False
        self.takes_polls = False
        self.level, self.info = 8, None  # The latter replaces its reply to RAFT GATEWAY INFO.
        self.may_resume = True
        self.conversations = []  # The requests of each connection.
        self.polls = []
        self.probe_count = 0
        self.running = asyncio.Event()
        self.running.set()
        self._writers = {}

    async def start(self):
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    async def kill(self):
        self._server.close()
        for writer in self._writers:
            writer.transport.abort()
        self.running.set()
        await asyncio.gather(*self._writers.values())

    def answer_polls(self, reply):
        while self.polls:
            self.polls.pop().write(reply)

    def lose_probes(self):
        """Close all connections but the polls, whose loss a gateway learns only by sending."""
        for writer in self._writers.keys() - set(self.polls):
            writer.transport.abort()

    async def _serve(self, reader, writer):
        self._writers[writer] = asyncio.current_task()
        parser, session = hiredis.Reader(), set()
        self.conversations.append(conversation := [])
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while self._server.is_serving() and (data := await reader.read(65536)):
                await self.running.wait()
                if not data.startswith(MARK):  # Batches get no answer.
                    parser.feed(data)
                while not writer.is_closing() and (request := parser.gets()):
                    conversation.append(request)
                    if self.takes_polls and request == [b"RAFT", b"GATEWAY", b"AWAIT"]:
                        self.polls.append(writer)
                        continue
                    writer.write(self._reply(request, session))
                    await writer.drain()

    def _reply(self, request, session):
        cluster = self.cluster
        if request[0] == b"AUTH":
            self.logins.append(request[-1])
            if self.is_cut_off:
                return b"-CLUSTERDOWN logins are disabled\r\n"
            if self.is_new:
                return b"-CLUSTERDOWN invalid username-password pair\r\n"
            if request[-1] != cluster.password:
                return b"-WRONGPASS invalid username-password pair\r\n"
            session.add("logged in")
            return b"+OK\r\n"
        if request == [b"HELLO", b"CLUSTERID"]:
            return _encode(self.cluster_id)
        if cluster.password and not session:
            return b"-NOAUTH Authentication required.\r\n"
        leader = "" if self.is_cut_off else cluster.leader
        match request:
            case [b"PING"]:
                return b"+PONG\r\n"
            case [b"RAFT", b"STATUS"]:
                self.probe_count += 1
                role = "leader" if leader == self.id else "follower"
                status = {"raft_role": role, "raft_term": cluster.term, "raft_leader_id": leader}
                status |= {"raft_revision": cluster.revision, "raft_cluster_id": self.cluster_id}
                return _encode(status | {"raft_level": self.level})
            case [b"RAFT", b"MEMBERS"]:
                return _encode([{"client": node.address} for node in cluster.members])
            case [b"RAFT", b"ROUTING"]:
                return _encode(cluster.routing)
            case [b"RAFT", b"GATEWAY", *_]:
                return self._reply_to_gateway(request)
        self.requests.append(request)
        return b"" if request == [b"HANG"] else _encode(request[1] if request[1:] else self.id)

    def _reply_to_gateway(self, request):
        if not self.may_resume:
            return b"-NOPERM this user has no permissions to run the 'raft|gateway' command\r\n"
        if request[2] == b"INFO":
            fields = _encode(self.cluster_id), PROTOCOL
            return self.info or b"*6\r\n%b:1\r\n:99\r\n:99\r\n$-1\r\n:%d\r\n" % fields
        if request[2] == b"TRUNK":
            return b"-ERR max number of trunks reached\r\n"
        if request[2] == b"CONNECT":
            return b"+OK\r\n"
        self.session_requests.append(request)
        return b"*1\r\n:1\r\n"


class FakeNodes:
    """Three fake nodes, of which n2 leads."""

    def __init__(self):
        self.nodes = [FakeNode(self, f"n{number}") for number in (1, 2, 3)]
        self.members = list(self.nodes)
        self.revision = 0
        self.leader, self.term = "n2", 1
        self.routing = "proxy"
        self.password = b""
        self._clients = []

    @property
    def addresses(self):
        return [node.address for node in self.nodes]

    async def __aenter__(self):
        for node in self.nodes:
            await node.start()
        return self

    async def __aexit__(self, *_):
        for client in self._clients:
            client.writer.transport.abort()
        for node in self.nodes:
            await node.kill()
        await asyncio.sleep(0)

    async def connect(self, address, **options):
        """Return a client that is closed with the cluster."""
        if "/" in address:
            streams = await asyncio.open_unix_connection(address)
        else:
            streams = await asyncio.open_connection(*split_address(address), **options)
        self._clients.append(AsyncWire(*streams, WAIT_S))
        return self._clients[-1]


def resumer_without_nodes():
    discovery = Discovery([], None, None, is_exposed=False)
    return Resumer(
        discovery, Linker(None, None, discovery.clock, 30), Counters(),
        listen_tls=None, hold_s=30, clients_max=10, read_ahead_bytes_max=1000,
    )  # fmt: skip


until = partial(waiting.until, limit_s=WAIT_S)
