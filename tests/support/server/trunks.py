"""A gateway's trunk to a simulated server, without the gateway."""

import hiredis

from raftkv.resp.multiplexer import Multiplexer
from tests.support.cluster.wire import encode, take_replies


class GatewayTrunk:
    """Opens streams, and carries their frames whenever `run` is called.

    Attributes:
        client: The connection that has become the trunk.
        trunk: The node's protocol of that connection.
    """

    def __init__(self, cluster, login="", via="leader"):
        self.cluster, self.client = cluster, cluster.client(via)
        self.service = self.client.node.service
        if login:
            self.client.send(f"AUTH {login}")
            cluster.sim.run_until(lambda: self.client.transport.written)
            assert self.client.replies() == [b"OK"]
        assert cluster.ask(self.client, "RAFT GATEWAY TRUNK") == [b"OK"]
        cluster.sim.run(1)
        self.transport = self.client.transport
        self.trunk = self.transport.protocol
        self.multiplexer = Multiplexer(is_gateway=True)

    def run(self, duration_ms=20):
        """Send the gateway's frames, let the cluster run, and take the node's frames."""
        while self.multiplexer.has_output:
            self.trunk.data_received(self.multiplexer.take_output([]))
        self.cluster.sim.run(duration_ms)
        written, self.transport.written = self.transport.written, bytearray()
        self.multiplexer.receive(bytes(written))

    def send(self, flow, *requests):
        self.multiplexer.write(flow, b"".join(encode(*one.split()) for one in requests))

    def ask(self, flow, *requests):
        self.send(flow, *requests)
        self.run(100)
        return take_replies(hiredis.Reader(replyError=str), self.multiplexer.read(flow))

    def connect(self, *, is_resumed=False, address=("10.0.0.9", "7")):
        """Open a link; return its stream and the replies to CONNECT."""
        flow, cluster_id = self.multiplexer.open(), self.service.replica.configuration.cluster_id
        operands = (cluster_id, 6379, *address, int(is_resumed), 8, "g", 30_000)
        self.multiplexer.write(flow, encode("RAFT", "GATEWAY", "CONNECT", *operands))
        self.run(100)
        # A gateway frame may follow a refusal.
        line = b"".join(self.multiplexer.read(flow).partition(b"\r\n")[:2])
        return flow, take_replies(hiredis.Reader(replyError=str), line)

    def events(self, name):
        return [fields for event, fields in self.client.node.observer.events if event == name]
