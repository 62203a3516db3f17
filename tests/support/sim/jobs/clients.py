"""Producers, and workers that leave at every stage of a blocking pop. They speak only RESP."""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Callable
from itertools import count
from typing import Any

import hiredis

from tests.support.cluster.wire import take_replies
from tests.support.server.simulated import Servers
from tests.support.sim.cluster import SimCluster, SimNode
from tests.support.sim.gateway import SimGateway
from tests.support.sim.jobs.record import Pop, Queue, Record, jobs_in
from tests.support.sim.sockets import OUTSIDE, SimSocket

WAYS_TO_LEAVE = ("close", "half_close", "reset")
Target = SimGateway | SimNode


class Site:
    """What the clients of one cluster share.

    Attributes:
        is_open: Clients begin new requests.
    """

    def __init__(self, cluster: SimCluster, dice: random.Random) -> None:
        self.cluster, self.world, self.dice = cluster, cluster.world, dice
        self.servers, self.record = Servers(cluster), Record(cluster)
        self.connections: list[Connection] = []
        self.is_open = True
        self._ports = count(10_000)

    def delay_ms(self) -> float:
        return self.dice.uniform(0.05, 2)

    def dial(self, target: Target) -> SimSocket:
        if isinstance(target, SimGateway):
            return target.accept(next(self._ports), self.delay_ms)
        if target.name not in self.servers.servers:
            raise ConnectionRefusedError("Connection refused")
        return self.servers.servers[target.name].accept(OUTSIDE, self.delay_ms)


class Connection:
    """A client's connection, which keeps its replies.

    Attributes:
        on_replies: Called when all requests have been answered.
        on_end: Called once, when the client has left or the peer has closed.
        has_left: The client sends no more, but it may still read.
    """

    def __init__(self, site: Site, target: Target) -> None:
        self._site, self._target = site, target
        self.replies: list[Any] = []
        self.on_replies = self.on_end = lambda: None
        self.has_left = False
        self._pop: Pop | None = None
        self._reader, self._owed, self._database = hiredis.Reader(replyError=str), 0, 0
        self.socket = site.dial(target)
        self.socket.attach(self)
        self.socket.peer.on_write = self._written
        site.connections.append(self)

    @property
    def is_waiting(self) -> bool:
        return bool(self._owed) and not self.has_left

    def send(self, database: int, *requests: tuple[object, ...]) -> None:
        if database != self._database:
            self._database, requests = database, (("SELECT", database), *requests)
        self.replies, self._owed = [], len(requests)
        self.socket.write(b"".join(map(hiredis.pack_command, requests)))

    def push(self, queue: Queue) -> bytes:
        """Add a job, which counts as acknowledged once its reply has arrived."""
        record = self._site.record
        job = record.new_job(queue)
        score = self._site.dice.randrange(100)
        add = ("ZADD", queue.key, score) if queue.is_sorted else ("LPUSH", queue.key)
        self.send(queue.database, (*add, job))
        then = self.on_replies

        def answered() -> None:
            self.on_replies = then
            if isinstance(self.replies[-1], int):
                record.acknowledged.append(job)
            then()

        self.on_replies = answered
        return job

    def pop(self, queue: Queue, *requests: tuple[object, ...], count: int = 1) -> None:
        """Send requests of which one pops; by default, a pop without a timeout."""
        target = self._target
        holder = target.name if isinstance(target, SimNode) else target
        self._pop = Pop(queue, count, holder, self._site.world.now_ms)
        self._site.record.pops.append(self._pop)
        plain = ("BZPOPMIN" if queue.is_sorted else "BRPOP", queue.key, 0)
        self.send(queue.database, *(requests or [plain]))

    def leave(self, how: str = "close") -> None:
        if how == "half_close":
            self.socket.write_eof()
        else:
            getattr(self.socket, how)()
        if not self.has_left:
            self.has_left = True
            if self._pop is not None:
                self._pop.ended_ms = self._site.world.now_ms
            self.on_end()

    def _written(self, data: bytes) -> None:
        if self._pop is not None:
            self._site.record.written(self._pop, data, knows_of_end=self.socket.peer.knows_of_end)

    def connection_made(self, _socket: SimSocket) -> None:
        pass

    def data_received(self, data: bytes) -> None:
        if self._pop is not None:
            self._site.record.received.update(jobs_in(data))
        replies = take_replies(self._reader, data)
        self.replies += replies
        self._owed -= len(replies)
        if replies and not self._owed and not self.has_left:
            self.on_replies()

    def eof_received(self) -> None:
        self.leave()

    def connection_lost(self, _error: Exception | None) -> None:
        self.leave()


class SteadyClient(ABC):
    """Makes one request after another, and connects anew whenever its connection has ended.

    Attributes:
        is_in_doubt: It must learn an outcome, even after the other clients have stopped.
    """

    is_in_doubt = False

    def __init__(self, site: Site, choose: Callable[[], Target | None], queues: list[Queue]):
        self._site, self._dice, self._choose, self._queues = site, site.dice, choose, queues
        self._connection: Connection | None = None
        self._turn = 0
        self._pause()

    @abstractmethod
    def _ask(self, connection: Connection) -> float:
        """Send a request, and return how many milliseconds the client waits for its reply."""

    @abstractmethod
    def _pause_ms(self) -> float:
        """Return the time until its next request."""

    def _after(self, delay_ms: float, action: Callable[[], None]) -> None:
        """Act later, in place of what was planned."""
        turn = self._turn = self._turn + 1
        self._site.world.after(delay_ms, lambda: turn == self._turn and action())

    def _pause(self) -> None:
        self._after(self._pause_ms(), self._act)

    def _act(self) -> None:
        if not (self._site.is_open or self.is_in_doubt):
            return
        if self._connection is None or self._connection.has_left:
            try:
                if (target := self._choose()) is None:
                    raise ConnectionRefusedError("no such node")
                self._connection = Connection(self._site, target)
            except ConnectionRefusedError:
                self._pause()
                return
            self._connection.on_replies, self._connection.on_end = self._answered, self._pause
        self._after(self._ask(self._connection), self._time_out)

    def _answered(self) -> None:
        errors = [one for one in self._connection.replies if isinstance(one, str)]
        if errors:
            self._failed(errors[0].split()[0])
        else:
            self._pause()

    def _failed(self, _code: str) -> None:
        self._connection.leave()

    def _time_out(self) -> None:
        self._connection.leave()


class Producer(SteadyClient):
    """Feeds the queues in bursts, so that they are sometimes empty and sometimes long."""

    def _pause_ms(self) -> float:
        return self._dice.uniform(0, 600 if self._dice.random() < 0.15 else 20)

    def _ask(self, connection: Connection) -> float:
        connection.push(self._dice.choice(self._queues))
        return 1000


class Worker(SteadyClient):
    """Pops from any queue, and leaves if the reply takes longer than its patience."""

    def _pause_ms(self) -> float:
        return self._dice.uniform(0, 400)

    def _ask(self, connection: Connection) -> float:
        dice, queue = self._dice, self._dice.choice(self._queues)
        keys = dice.choice([(queue.key,), (b"empty", queue.key)])
        timeout, count = dice.choice((0, 0, 0.3, 1)), dice.choice((1, 1, 2))
        kind, ends = ("Z", ("MIN", "MAX")) if queue.is_sorted else ("L", ("LEFT", "RIGHT"))
        end = dice.choice(ends)
        if count > 1:
            pop = (f"B{kind}MPOP", timeout, len(keys), *keys, end, "COUNT", count)
        else:
            pop = (f"BZPOP{end}" if queue.is_sorted else f"B{end[0]}POP", *keys, timeout)
        requests = dice.choice([[pop]] * 4 + [[("INCR", "done"), pop], [pop, ("PING",)]])
        connection.pop(queue, *requests, count=count)
        # A pop takes about 10 ms in a healthy cluster.
        return dice.choice((0, 15, 15, 30, 300, 1000, 4000)) * dice.random()

    def _failed(self, code: str) -> None:
        self._site.cluster.note(f"worker_told_{code.lower()}")
        super()._failed(code)

    def _time_out(self) -> None:
        how = self._dice.choice(WAYS_TO_LEAVE)
        self._site.cluster.note(f"worker_{how}")
        self._connection.leave(how)


class NumberedWorker(SteadyClient):
    """Pops in a session of its own. After a timeout, it resends the number or has it returned.

    No loss is excused. It knows what it has read, so only that counts as delivered.
    """

    _session, _number, _is_resent = 0, 1, False

    def _pause_ms(self) -> float:
        return self._dice.uniform(0, 200)

    def _ask(self, connection: Connection) -> float:
        session, number = self._session, self._number
        # A return that may be on its way would undo the pop, even if a resend had got the job.
        must_return = self.is_in_doubt and self._is_return
        self._is_resent, self._is_return = self.is_in_doubt, False
        if not session:
            connection.send(0, ("KV", "SESSION", "OPEN", "TTL", 600_000))
            return 1000
        if self.is_in_doubt and (
            must_return or not self._site.is_open or self._dice.random() < 0.5
        ):
            self._is_return = True
            connection.send(self._queue.database, ("KV", "SESSION", "RETURN", session, number))
            return self._dice.choice((15, 500)) * self._dice.random()
        if not self.is_in_doubt:
            self._queue, self.is_in_doubt = self._dice.choice(self._queues), True
        pop = ("BZPOPMAX" if self._queue.is_sorted else "BLPOP", self._queue.key, 0.3)
        connection.send(self._queue.database, ("KV", "ONCE", session, number, number, *pop))
        return self._dice.choice((15, 15, 500)) * self._dice.random()

    def _answered(self) -> None:
        site, reply = self._site, self._connection.replies[-1]
        if isinstance(reply, str):
            pass
        elif not self._session:
            self._session = reply
        elif reply is not None:
            site.record.require(reply != -1, "empty_attempts_use_no_number", self._session)
            if self._is_resent and reply:
                site.cluster.note(f"numbered_pop_{'returned' if self._is_return else 'resent'}")
            if not self._is_return:
                pop = Pop(self._queue, 1, self, site.world.now_ms)
                site.record.written(pop, reply[1], knows_of_end=False)
                site.record.received.add(reply[1])
            self._number, self.is_in_doubt = self._number + 1, False
        else:
            # An earlier copy may still be waiting.
            self.is_in_doubt = self._is_resent
        super()._answered()
