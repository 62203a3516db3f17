"""The whole resuming gateway in front of a `ServedCluster`, in simulated time and without sockets.

It has an event loop for its tasks, which runs only within the events of the simulated world.
"""

import asyncio
import contextlib
import socket
from types import SimpleNamespace

from raftkv.gateway.discovery import Discovery
from raftkv.gateway.probe import Probe
from raftkv.gateway.resume.client import ResumedClient
from raftkv.gateway.resume.linker import Linker
from raftkv.gateway.resume.node_link import NodeLink
from raftkv.gateway.resume.resumer import Resumer
from raftkv.gateway.statistics import Counters
from tests.support.server.harness import Client, FakeTransport

_DELAY_MS = 5


class SimGatewayClock:
    """Implements `gateway.clock.Clock`."""

    def __init__(self, world):
        self._world, self.loop = world, asyncio.new_event_loop()

    def now_s(self):
        return self._world.now_ms / 1000

    def run(self, callback, *arguments):
        """Call a function on the loop, and run all tasks until they wait again."""
        if not self.loop.is_closed():
            self.loop.call_soon(callback, *arguments)
            while self.loop._ready:
                self.loop.stop()
                self.loop.run_forever()

    def call_later(self, delay_s, callback):
        due = [callback]
        self._world.after(1000 * delay_s, lambda: due and self.run(*due))
        return SimpleNamespace(cancel=due.clear)

    async def sleep(self, delay_s):
        self.call_later(delay_s, (passed := asyncio.Event()).set)
        await passed.wait()

    @contextlib.asynccontextmanager
    async def timeout(self, limit_s):
        async with asyncio.timeout(None) as scope:
            timer = self.call_later(limit_s, lambda: scope.reschedule(0))
            try:
                yield
            finally:
                timer.cancel()


class _Wire(FakeTransport):
    """The gateway's end of a connection to a node. A crash loses what is on its way."""

    def __init__(self, server, protocol, clock):
        if not server.node.alive:
            raise ConnectionRefusedError("Connection refused")
        super().__init__()
        self._server, self._clock, self._far = server, clock, Client(server)
        self.protocol, self._far.transport.protocol = protocol, self._far.connection
        protocol.connection_made(self)
        self._carry()

    def _carry(self, arriving=b""):
        node, far = self._server.node, self._far.transport
        is_up = node.alive and node.replica is self._server.replica and not far.closed
        data, self.written = bytes(self.written), bytearray()
        if data and is_up:
            self._server.service.clients.throttle.give_turns()
            node.guarded(lambda: far.protocol.data_received(data))
        if arriving and node.alive and not self.closed:
            self._clock.run(self.protocol.data_received, arriving)
        if (is_up or far.written) and not self.closed:
            sent, far.written = bytes(far.written), bytearray()
            node.world.after(_DELAY_MS, lambda: self._carry(sent))
            return
        self.closed = far.closed = True
        if node.alive:
            node.guarded(lambda: far.protocol.connection_lost(None))
        self._clock.run(self.protocol.connection_lost, None)


class _Probe(Probe):
    async def _connect(self):
        reader = asyncio.StreamReader()
        wire = self.dial(self.address, asyncio.StreamReaderProtocol(reader))
        self._streams = reader, SimpleNamespace(write=wire.write, transport=wire)


class _ClientEnd(FakeTransport):
    """The gateway's end of a client's connection."""

    socket = None

    def get_extra_info(self, name):
        return self.socket if name == "socket" else super().get_extra_info(name)

    def can_write_eof(self):
        return False


class SimGateway:
    """Runs within its `with` block."""

    def __init__(self, cluster, deadline_s=30):
        self._cluster, self.clock = cluster, SimGatewayClock(cluster.sim.world)
        members = cluster.server("leader").replica.configuration.members
        self._names = {member.client: member.id for member in members}
        self._discovery = Discovery([*self._names], None, None, is_exposed=False, clock=self.clock)
        self._discovery.probe_of = self._probe_of
        linker = Linker(None, None, self.clock, deadline_s)
        linker._connect = self._link_to
        self.resumer = Resumer(
            self._discovery, linker, Counters(), listen_tls=None, hold_s=deadline_s,
            clients_max=100, read_ahead_bytes_max=1 << 20,
        )  # fmt: skip
        self._errors = []
        self.clock.loop.set_exception_handler(lambda _, context: self._errors.append(context))
        self._socket = socket.socket()  # It only takes the options of keepalive.

    def _dial(self, address, protocol):
        return _Wire(self._cluster.servers[self._names[address]], protocol, self.clock)

    def _probe_of(self, address):
        probe = _Probe(address, None, None, None, self.clock)
        probe.dial = self._dial
        return probe

    async def _link_to(self, address, _endpoint):
        self._dial(address, link := NodeLink())
        return link

    def __enter__(self):
        self.clock.run(self._discovery.start)
        self.clock.run(self.resumer.start)
        self._cluster.sim.run_until(lambda: not self.resumer.unready_reason)
        return self

    def __exit__(self, *_):
        self.resumer.watch.finish()
        for task in asyncio.all_tasks(self.clock.loop):
            task.cancel()
        self.clock.run(self._socket.close)
        self.clock.loop.close()
        assert not self._errors

    def connect(self):
        """Return a client's transport, whose `send` takes requests."""
        client, transport = ResumedClient(self.resumer), _ClientEnd()
        transport.socket = self._socket
        transport.send = lambda data: self.clock.run(client.data_received, data)
        self.clock.run(client.connection_made, transport)
        return transport
