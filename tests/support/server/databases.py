"""Clients and clusters for tests of numbered databases."""

from __future__ import annotations

import shlex

from raftkv.kv.catalog.databases import MARK, prefix_of
from tests.support.cluster.wire import encode
from tests.support.server.harness import FrontEnds

P1, P3 = prefix_of(1), prefix_of(3)


def request(line):
    """Split a line; <1> and <3> are those databases' prefixes, and <M> is their common start."""
    words = [word.encode() for word in shlex.split(line)]
    return [w.replace(b"<1>", P1).replace(b"<3>", P3).replace(b"<M>", MARK) for w in words]


class LineClient:
    """A client of a node of a cluster."""

    def __init__(self, cluster, *lines, node="n1"):
        self.cluster = cluster
        self.client = cluster[node].client()
        if lines:
            self.all(*lines)

    def all(self, *lines):
        """Send requests as a pipeline and return all replies."""
        self.client.send(b"".join(encode(*request(line)) for line in lines))
        for _ in range(len(lines) + 1):
            self.client.node.replica.answer_indexed()
            self.cluster.turn()
        return self.told()

    def ask(self, line):
        (reply,) = self.all(line)
        return reply

    def told(self):
        for node in self.cluster.nodes.values():
            node.service.flush_queue.end_turn()
        return self.client.replies()


def proxying_cluster():
    return FrontEnds(on_follower="proxy")
