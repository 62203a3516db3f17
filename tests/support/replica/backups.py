"""Connects the backup client to the replicas of a simulated cluster, without sockets."""

from __future__ import annotations

from raftkv.backup.nodes import Nodes
from raftkv.kv.catalog.opcodes import ErrorReply
from tests.support.sim.cluster import SimCluster
from tests.support.sim.node import SimCompletion


class SimulatedNodes(Nodes):
    """Its addresses are node names; a request runs the simulation until it is answered."""

    def __init__(self, cluster: SimCluster, *names: str) -> None:
        super().__init__(names or list(cluster.nodes))
        self._cluster = cluster

    @property
    def connection(self):
        node = self._cluster.nodes[self.addresses[0]]
        return node.replica if node.alive else None

    def _call(self, *arguments):
        assert arguments == ("RAFT", "MEMBERS")
        members = self._cluster.nodes[self.addresses[0]].replica.configuration.members
        return [[b"client", member.id.encode()] for member in members]

    def _ask(self, verb, *arguments):
        name = self.addresses[0]
        node = self._cluster.nodes[name]
        if not node.alive:
            raise self._failed("down")
        outcomes = []
        completion = SimCompletion(lambda results, failure: outcomes.append(failure or results[0]))
        backups = node.replica.snapshots.backups
        if verb == "BEGIN":
            backups.begin("reader", completion, keeps_log=bool(arguments))
        else:
            {"READ": backups.read, "LOG": backups.read_log}[verb]("reader", *arguments, completion)
        self._cluster.run_until(lambda: bool(outcomes))
        (outcome,) = outcomes
        if isinstance(outcome, ErrorReply):
            raise self._failed(outcome.message)
        if isinstance(outcome, list):
            return [b"node", name.encode(), b"version", b"0.3.0", *outcome]
        if isinstance(outcome, bytes):
            return outcome
        raise self._failed(outcome.reason)
