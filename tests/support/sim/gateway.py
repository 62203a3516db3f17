"""The whole resuming gateway in front of a `ServedCluster`, in simulated time and without sockets.

It has an event loop for its tasks, which runs only within the events of the simulated world.
"""

import asyncio
import contextlib
import os
import socket
from types import SimpleNamespace

from raftkv.gateway.discovery import Discovery
from raftkv.gateway.probe import Probe
from raftkv.gateway.resume.client import ResumedClient
from raftkv.gateway.resume.linker import Linker
from raftkv.gateway.resume.node_link import NodeLink
from raftkv.gateway.resume.resumer import Resumer
from raftkv.gateway.statistics import Counters
from tests.support.server.harness import FakeTransport
from tests.support.sim.sockets import OUTSIDE, SimSocket, SortedSet

_DELAY_MS = 5


class SimGatewayClock:
    """Implements `gateway.clock.Clock`, and is the gateway's process for its sockets."""

    def __init__(self, world):
        self._world, self.loop = world, asyncio.new_event_loop()
        self.is_alive, self.paused_until_ms = True, 0.0
        self._errors = []
        self.loop.set_exception_handler(lambda _, context: self._errors.append(context))

    @property
    def frozen_for_ms(self):
        return max(0.0, self.paused_until_ms - self._world.now_ms)

    def now_s(self):
        return self._world.now_ms / 1000

    def run(self, callback, *arguments):
        """Call a function on the loop, and run all tasks until they wait again."""
        if not self.loop.is_closed():
            self.loop.call_soon(callback, *arguments)
            while self.loop._ready:
                self.loop.stop()
                self.loop.run_forever()
            if self._errors:
                first, self._errors = self._errors[0], []
                raise first.get("exception") or AssertionError(first)

    def call_later(self, delay_s, callback):
        due = [callback]

        def expire():
            if due and self.frozen_for_ms:
                self._world.after(self.frozen_for_ms + 0.01, expire)
            elif due:
                self.run(*due)

        if self.is_alive:
            self._world.after(1000 * delay_s, expire)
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


class _RemoteSocket:
    """Stands in for the socket of a client on another machine, of which the kernel knows little.

    Attributes:
        pair: Gives it a descriptor while its gateway restarts.
    """

    family = socket.AF_INET
    pair = ()

    def setsockopt(self, *_):
        pass

    def fileno(self):
        return self.pair[0].fileno() if self.pair else self.getpeername()

    def getpeername(self):
        raise OSError("the socket is simulated")


class SimGateway:
    """Runs within its `with` block, or from `start` to `end`.

    Args:
        cluster: A `ServedCluster`, or `Servers`.
        deadline_s: Its `--deadline`.
        delay_ms: Returns the time that the next bytes take to or from a node.

    Attributes:
        cut_until_ms: By the name of a node, until when nothing passes between it and the gateway.
    """

    def __init__(self, cluster, deadline_s=30, delay_ms=lambda: _DELAY_MS):
        self._cluster, self.clock = cluster, SimGatewayClock(cluster.sim.world)
        self._delay_ms, self.links, self._client_ends = delay_ms, [], []
        addresses = [member.client for member in cluster.sim.members]
        self._discovery = Discovery(addresses, None, None, is_exposed=False, clock=self.clock)
        self._discovery.probe_of = self._probe_of
        linker = Linker(None, None, self.clock, deadline_s)
        linker._connect = self._link_to
        self.resumer = Resumer(
            self._discovery, linker, Counters(), listen_tls=None, hold_s=deadline_s,
            clients_max=100, read_ahead_bytes_max=1 << 20,
        )  # fmt: skip
        self.resumer.clients = SortedSet(lambda one: one.route.addresses)
        self.resumer.memory._clients = self.resumer.clients
        self.resumer.watch.pool._all = SortedSet(lambda one: one.id)
        self.is_restarting = False
        self.cut_until_ms = {}

    @property
    def confirmer(self):
        return self.resumer.linker.trunks.confirmer

    def _delay_to(self, name):
        cut_ms = self.cut_until_ms.get(name, 0) - self._cluster.sim.world.now_ms
        return self._delay_ms() + max(cut_ms, 0)

    def _dial(self, address, protocol):
        server = self._cluster.servers.get(name := address.partition(":")[0])
        if server is None:
            raise ConnectionRefusedError("Connection refused")
        link = server.accept(self.clock, lambda: self._delay_to(name))
        self.links = [*(one for one in self.links if not one.closed), link]
        link.attach(protocol)
        return link

    def _probe_of(self, address):
        probe = _Probe(address, None, None, None, self.clock)
        probe.dial = self._dial
        return probe

    async def _link_to(self, address, _endpoint):
        self._dial(address, link := NodeLink())
        return link

    def start(self):
        self.clock.run(self._discovery.start)
        self.clock.run(self.resumer.start)

    def end(self, *, resets=False):
        """End it at once. Its peers learn of that only with `resets`."""
        clock = self.clock
        if not clock.is_alive:
            return
        for one in (*self.links, *self._client_ends):
            if resets:
                one.reset()
            one.closed = True
        clock.is_alive = False
        self.resumer.watch.finish()
        for task in asyncio.all_tasks(clock.loop):
            task.cancel()
        clock.run(lambda: None)
        clock.loop.close()

    def restart(self, start_next):
        """Pass the clients to the gateway that a function starts, as SIGUSR2 does."""
        world, ends = self._cluster.sim.world, {}
        self.is_restarting = True
        for end in self._client_ends:
            if not end.closed:
                end.is_shared, end.extra["socket"].pair = True, socket.socketpair()
                ends[os.fstat(end.extra["socket"].fileno()).st_ino] = end

        async def leave():
            kept = await self.resumer.close(hands_over=True, has_successor=True)
            world.after(50, lambda: go_on(kept))

        def go_on(kept):
            for end in ends.values():
                for one in end.extra["socket"].pair:
                    one.close()
                end.extra["socket"].pair = ()
            clients = []
            for copy, saved in kept:
                with copy:
                    clients.append((ends.pop(os.fstat(copy.fileno()).st_ino), saved))
            for end in ends.values():
                end.drop()
            world.after(10, lambda: self.end() or start_next()._take_over(clients, self.resumer))

        self.clock.run(lambda: self.clock.loop.create_task(leave()))

    def _take_over(self, clients, previous):
        async def connect(make_client, end):
            end.pass_to(self.clock, make_client())

        async def take_over():
            self.resumer.take_over_returns(previous.unreturned)
            await self.resumer.take_over(clients)

        self._client_ends += [end for end, _ in clients]
        self.clock.loop.connect_accepted_socket = connect
        self.clock.run(lambda: self.clock.loop.create_task(take_over()))

    def __enter__(self):
        self.start()
        self._cluster.sim.run_until(lambda: not self.resumer.unready_reason)
        return self

    def __exit__(self, *_):
        self.end()

    def accept(self, port, delay_ms):
        """Return the end that a client on another machine has of a new connection."""
        if not self.clock.is_alive or self.is_restarting:
            raise ConnectionRefusedError("Connection refused")
        near, far = SimSocket.pair(self._cluster.sim.world, OUTSIDE, self.clock, delay_ms)
        far.extra |= {"peername": ("10.0.0.9", port), "socket": _RemoteSocket()}
        self._client_ends = [*(one for one in self._client_ends if not one.closed), far]
        self.clock.call_later(0, lambda: far.attach(ResumedClient(self.resumer)))
        return near

    def connect(self):
        """Return a client's transport, whose `send` takes requests."""
        client, transport = ResumedClient(self.resumer), _ClientEnd()
        transport.socket = _RemoteSocket()
        transport.send = lambda data: self.clock.run(client.data_received, data)
        transport.lose = lambda: self.clock.run(client.connection_lost, None)
        self.clock.run(client.connection_made, transport)
        return transport
