"""What the nodes of a lab say of themselves, gathered for its page.

Each node tells the page that it serves itself about everybody, as far as it hears of them.
Here every node is asked directly, past the links of the cluster, and only what it says of
itself counts: so both sides of a cut are seen at once.

Owns the newest report of each node, and the events that nobody has taken yet. Not
thread-safe: belongs to one event loop. Users: lab.picture.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence
from typing import Any

import aiohttp
import msgspec

from raftkv.lab.cluster import LabNode
from raftkv.observe.feed import FORMAT, SILENT_S

_RETRY_S = 0.1
_MESSAGE_BYTES_MAX = 1 << 22
_DECODER = msgspec.json.Decoder()


class Told:
    """What one node has said.

    Attributes:
        report: As `observe.reports.NodeReport`, as plain values; empty before the first.
        heard_s: When it last said something, on the monotonic clock.
        is_linked: Whether it is being listened to.
    """

    def __init__(self) -> None:
        self.report: dict[str, Any] = {}
        self.heard_s = 0.0
        self.is_linked = False

    @property
    def reach(self) -> str:
        """Whether it answers, as `observe.feed` names that."""
        if not self.is_linked:
            return "down"
        return "answers" if time.monotonic() - self.heard_s < SILENT_S else "silent"


class Reports:
    """Listens to every node.

    Args:
        nodes: Of the lab.

    Attributes:
        told: By node id.
        heard: Called after each message with the node and its report.
    """

    def __init__(self, nodes: Sequence[LabNode]) -> None:
        self.told = {node.id: Told() for node in nodes}
        self.heard: Callable[[str, dict[str, Any]], None] = lambda _node, _report: None
        self._nodes = nodes
        self._events: list[dict[str, Any]] = []
        # Number of the last event of each process: a new connection tells all of them again.
        self._last_events: dict[str, int] = {}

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
        told = self.told[node.id]
        while True:
            # A node that is down, or ends, is what the lab is for.
            with contextlib.suppress(aiohttp.ClientError, OSError, TimeoutError):
                async with session.ws_connect(
                    f"http://{node.admin}/api/live", max_msg_size=_MESSAGE_BYTES_MAX
                ) as socket:
                    async for message in socket:
                        if message.type is aiohttp.WSMsgType.TEXT:
                            self._take(node.id, told, _DECODER.decode(message.data))
            told.is_linked = False
            await asyncio.sleep(_RETRY_S)

    def _take(self, name: str, told: Told, message: dict[str, Any]) -> None:
        # A node whose user `default` got a password wants a login first.
        if message.get("format") != FORMAT or message["node"] != name:
            return
        told.is_linked = True
        told.heard_s = time.monotonic()
        told.report = {**told.report, **message["nodes"].get(name, {})}
        for event in message["events"]:
            process, _, number = event["id"].rpartition("/")
            if event["node"] == name and int(number) > self._last_events.get(process, 0):
                self._last_events[process] = int(number)
                self._events.append(event)
        self.heard(name, told.report)
