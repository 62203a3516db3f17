"""Nodes that exchange reports over links and on a clock that the test controls."""

from __future__ import annotations

from typing import Any

from raftkv.admin.peer_reports import ReportExchange
from raftkv.admin.reports import NodeReport, ReportExtras, node_report
from raftkv.admin.sample_exchange import SampleExchange
from raftkv.admin.samples import Reading
from raftkv.observe.event_log import EventLog
from raftkv.replica.log.tail import LogTail, TailEntry
from raftkv.types import NodeId
from tests.support.observe.statuses import status

TAIL = LogTail(119, 119, (TailEntry(4, 0, 30), TailEntry(4, 0, 40)))


class Network:
    """Frames in flight; `deliver` delivers them and their replies."""

    def __init__(self, *names: str) -> None:
        self.now_s = 100.0
        self.sample_frames: list[tuple[str, str, bytes]] = []
        self.frames: list[tuple[str, str, bytes]] = []
        self.cut: set[str] = set()
        self.mute: set[str] = set()
        self.events: list[tuple[str, dict[str, object]]] = []
        self.nodes = {name: FakeNode(self, name) for name in names}

    def deliver(self, *, after_s: float = 0.0) -> None:
        self.now_s += after_s
        while self.frames:
            source, target, body = self.frames.pop(0)
            if target not in self.mute:
                self.nodes[target].exchange.received(NodeId(source), body)
        while self.sample_frames:
            source, target, body = self.sample_frames.pop(0)
            if target not in self.mute:
                self.nodes[target].samples.received(NodeId(source), body)

    def sample(self, seconds: int = 1) -> None:
        """Let time pass while every node takes its samples and sends them."""
        for _ in range(seconds):
            self.now_s += 1
            for name, node in self.nodes.items():
                node.samples.sample(NodeId(other) for other in self.nodes if other != name)
            self.deliver()

    def event(self, name: str, /, **fields: object) -> None:
        self.events.append((name, fields))


class FakeNode:
    """One node: its status, its journal, its end of the links."""

    def __init__(self, network: Network, name: str) -> None:
        self.network = network
        self.name = name
        self.queued = 0
        self.started_ms = 1000
        self.changes: dict[str, Any] = {"node_id": NodeId(name)}
        self.reports = 0
        self.journal = EventLog(lambda: round(network.now_s * 1000))
        self.exchange = ReportExchange(
            links=self,
            report=self.report,
            journal=self.journal,
            observer=network,
            monotonic_s=lambda: network.now_s,
        )
        self.reading = Reading(led_term=4)
        self.samples = self._new_samples()

    def _new_samples(self) -> SampleExchange:
        return SampleExchange(
            process=(self.name, self.started_ms),
            read=lambda: self.reading,
            links=self,
            observer=self.network,
            monotonic_s=lambda: self.network.now_s,
        )

    def restart(self) -> None:
        self.started_ms += 1
        self.reading = Reading()
        self.samples = self._new_samples()

    def report(self) -> NodeReport:
        self.reports += 1
        others = [name for name in self.network.nodes if name != self.name]
        around = ReportExtras(
            started_ms=self.started_ms,
            version="1.2.3",
            page=f"{self.name}:7201",
            election_timeout_ms=300,
            links={name: "up" if self.is_up(NodeId(name)) else "refused" for name in others},
        )
        return node_report(status(**self.changes), TAIL, around)

    def send(self, node: NodeId, kind: int, body: bytes) -> None:
        frames = {19: self.network.frames, 25: self.network.sample_frames}[kind]
        if self.is_up(node):
            frames.append((self.name, node, body))

    def flush(self) -> None:
        pass

    def is_up(self, node: NodeId) -> bool:
        return not {node, self.name} & self.network.cut

    def queued_bytes(self, node: NodeId) -> int:
        return self.queued
