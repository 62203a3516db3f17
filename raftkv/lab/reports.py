"""Collects each node's own status report for the lab's web page.

A node's live feed covers only the peers that it can reach. The lab connects to every node directly,
bypassing the cluster's links, and keeps only what each reports about itself, so the page shows both
sides of a partition.

Owns the latest report of each node and the events not yet taken. Not thread-safe: use it from one
event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence
from typing import Any

import aiohttp
import msgspec

from raftkv.admin.feed import FORMAT, SILENT_S
from raftkv.lab.cluster import LabNode

_RETRY_S = 0.1
_MESSAGE_BYTES_MAX = 1 << 22
_DECODER = msgspec.json.Decoder()


class LatestReport:
    """The latest report of one node.

    Attributes:
        report: The fields of `admin.reports.NodeReport`; empty before the first message.
        heard_s: Monotonic time of the last message.
        is_linked: Whether the node's feed is connected.
    """

    def __init__(self) -> None:
        self.report: dict[str, Any] = {}
        self.heard_s = 0.0
        self.is_linked = False

    @property
    def reach(self) -> str:
        """Whether and how the node is reachable, as one of the labels of `admin.feed`."""
        if not self.is_linked:
            return "down"
        return "answers" if time.monotonic() - self.heard_s < SILENT_S else "silent"


class Reports:
    """Subscribes to the live feed of every node.

    Args:
        nodes: The lab's nodes.

    Attributes:
        latest: Latest report by node id.
        heard: Called with the node id and its report after each message.
    """

    def __init__(self, nodes: Sequence[LabNode]) -> None:
        self.latest = {node.id: LatestReport() for node in nodes}
        self.heard: Callable[[str, dict[str, Any]], None] = lambda _node, _report: None
        self._nodes = nodes
        self._events: list[dict[str, Any]] = []
        # Last event number by process, because a new connection resends all events.
        self._last_events: dict[str, int] = {}

    def entry(self, node: LabNode) -> dict[str, Any]:
        """Return a node's latest report, with its `reach` as in `admin.feed`."""
        latest = self.latest[node.id]
        reach = "down" if not node.is_running else "silent" if node.is_paused else latest.reach
        return {**latest.report, "id": node.id, "known": bool(latest.report), "reach": reach}

    def take_events(self) -> list[dict[str, Any]]:
        """Return the events since the last call."""
        events, self._events = self._events, []
        return events

    async def listen(self) -> None:
        """Listen to all nodes until cancelled."""
        async with aiohttp.ClientSession() as session, asyncio.TaskGroup() as group:
            for node in self._nodes:
                group.create_task(self._listen_to(node, session))

    async def _listen_to(self, node: LabNode, session: aiohttp.ClientSession) -> None:
        latest = self.latest[node.id]
        while True:
            # Nodes are expected to be down at times.
            with contextlib.suppress(aiohttp.ClientError, OSError, TimeoutError):
                async with session.ws_connect(
                    f"http://{node.admin}/api/live", max_msg_size=_MESSAGE_BYTES_MAX
                ) as socket:
                    async for message in socket:
                        if message.type is aiohttp.WSMsgType.TEXT:
                            self._take(node.id, latest, _DECODER.decode(message.data))
            latest.is_linked = False
            await asyncio.sleep(_RETRY_S)

    def _take(self, name: str, latest: LatestReport, message: dict[str, Any]) -> None:
        # If the `default` user has a password, the node sends a login request instead.
        if message.get("format") != FORMAT or message["node"] != name:
            return
        latest.is_linked = True
        latest.heard_s = time.monotonic()
        latest.report = {**latest.report, **message["nodes"].get(name, {})}
        for event in message["events"]:
            process, _, number = event["id"].rpartition("/")
            if event["node"] == name and int(number) > self._last_events.get(process, 0):
                self._last_events[process] = int(number)
                self._events.append(event)
        self.heard(name, latest.report)
