"""A client of a resuming gateway, on simulated servers: the gateway's logic without its sockets."""

import hiredis

from raftkv.gateway.resume.conversation import Conversation
from raftkv.gateway.resume.session_pool import SessionPool
from raftkv.resp import gateway_frames as frames
from tests.support.cluster.wire import take_replies


class ResumedClient:
    """`start` sends a batch, `lose` drops the link with what is unread, and `replies` resumes.

    Attributes:
        ended: CLOSE or RELAY, once the node has sent that.
        is_resumed: What it claims when it opens a link.
    """

    def __init__(self, cluster, gateway_user="", pool=None, gateway_id="g", deadline_ms=30_000):
        self._announced = f" {frames.PROTOCOL} {gateway_id} {deadline_ms}"
        self.cluster, self._gateway_user = cluster, gateway_user
        if pool is None:
            pool = SessionPool(lambda: None)
            pool.add(*cluster.ask(cluster.client("leader", gateway_user), "RAFT GATEWAY OPEN 1"), 0)
        self.pool = pool
        self.conversation = Conversation(pool)
        self.conversation.queue.set_limits(1 << 26, 1 << 20)
        self.link = self.ended = None
        self.is_resumed = False
        self._awaits_node = False
        self._output = bytearray()

    def _connect(self):
        self.cluster.sim.run_until(lambda: self.cluster.sim.leader() is not None)
        server = self.cluster.server("leader")
        self.cluster.sim.run_until(lambda: server.service.leader_tracker.leads)
        self.link = self.cluster.client("leader", self._gateway_user)
        cluster_id = server.replica.configuration.cluster_id
        connect = f"RAFT GATEWAY CONNECT {cluster_id} 6379 10.0.0.9 7 {self.is_resumed:d}"
        assert self.cluster.ask(self.link, connect + self._announced) == [b"OK"]
        self._reader = frames.FrameReader()
        if state := self.conversation.saved_state():
            self._send(state)
            self.cluster.sim.run_until(self.receive)

    def _send(self, data):
        self._awaits_node = True
        self.link.send(data)

    def start(self, *requests):
        conversation = self.conversation
        for one in requests:
            words = one.split() if isinstance(one, str) else one
            conversation.queue.unparsed += hiredis.pack_command(tuple(words))
        while self.link is None:
            self._connect()
        if conversation.queue.fill() and not (self._awaits_node or self.ended):
            batch = conversation.batch or conversation.begin(self.pool.lend(0, None))
            self._send(conversation.frames_of(batch, self.cluster.sim.world.now_ms / 1000))

    def receive(self):
        """Take what the node has written; return whether it is the gateway's turn."""
        transport = self.link.transport
        data, transport.written = bytes(transport.written), bytearray()
        for kind, count, body in self._reader.read(data):
            if kind in (frames.CLOSE, frames.RELAY):
                self._output += self.conversation.last_replies(body, has_ended=count > 0)
                self.ended = kind
            elif kind == frames.RESTORED:
                self._output += self.conversation.invalidation()
            else:
                self._output += self.conversation.receive(kind, count, body)
            if self.ended or kind in (frames.ANSWER, frames.RESTORED):
                self._awaits_node = False
        if transport.closed and not self.ended:
            self.lose()
        return not self._awaits_node

    def lose(self, *, node_notices=True):
        if node_notices:
            self.link.lose()
        self.link, self._awaits_node = None, False
        assert not self.conversation.link_lost(0)
        self._output += self.conversation.invalidation()

    def lose_answer(self, *requests):
        """Let the node execute a batch, and lose its answer."""
        self.start(*requests)
        self.cluster.sim.run(100)
        assert self.link.transport.written
        self.lose()

    def take_output(self):
        """Return what the gateway has written to the client since the last call."""
        output, self._output = self._output, bytearray()
        return take_replies(hiredis.Reader(replyError=str), output)

    def replies(self):
        while self.conversation.queue.fill() and not self.ended:
            self.start()
            self.cluster.sim.run_until(self.receive)
        return self.take_output()

    def listen(self, duration_ms=100):
        """Resume if need be, and return what has arrived after a while."""
        if self.link is not None:
            self.receive()
        self.start()
        self.cluster.sim.run(duration_ms)
        self.receive()
        return self.take_output()

    def ask(self, *requests):
        self.start(*requests)
        return self.replies()
