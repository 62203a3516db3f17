"""Keeps the clients of a dead or frozen gateway from taking elements that nobody would receive.

A gateway names itself on its links and on its own connection, where it asks for INFO each second.
Input on any of them shows that it lives. But a trunk can fail while its gateway lives, so only
input on the trunk counts for the links in it.

Invariants:
* Only a link that can be resumed is ended. The others are passed over by blocking commands, until
  their gateway is heard again.
* Silence is counted in looks, not in time, so a stall of this node counts as one at most. A look
  does not count while the gateway waits for this node.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Final, NamedTuple

from raftkv.server.client_control import ClientServices, ManagedConnection
from raftkv.transport.keepalive import reset_on_close

_LOOK_MS: Final = 500
_SILENT_LOOKS: Final = 7


class _Silence(NamedTuple):
    """The second of a gateway's last input, and the looks since it was seen."""

    since_second: int = -1
    looks: int = 0


class GatewayLiveness:
    """Watches the connections of the resuming gateways on one node."""

    def __init__(self, services: ClientServices) -> None:
        self._services = services
        # Not by CLIENT ID: a link takes that of its client.
        self._watched: dict[ManagedConnection, None] = {}
        self._silences: dict[object, _Silence] = {}
        self._due_ms = 0

    def watch(self, client_id: int) -> None:
        """Include a link or a gateway's own connection, for as long as it is open."""
        self._watched[self._services.clients.by_number[client_id]] = None

    def tick(self, now_ms: int) -> None:
        if now_ms < self._due_ms or not self._watched:
            return
        self._due_ms = now_ms + _LOOK_MS
        by_number = self._services.clients.by_number
        self._watched = {one: None for one in self._watched if by_number.get(one.number) is one}
        gateways: defaultdict[object, list[ManagedConnection]] = defaultdict(list)
        for connection in self._watched:
            trunk = connection.carrier
            if trunk is not None and trunk not in gateways:
                gateways[trunk].append(trunk)
            gateways[connection.settings.gateway_id if trunk is None else trunk].append(connection)
        self._silences = {
            id_: self._look(connections, self._silences.get(id_, _Silence()))
            for id_, connections in gateways.items()
        }

    def _look(self, connections: list[ManagedConnection], before: _Silence) -> _Silence:
        context = self._services.context
        second = max(one.usage.active_second for one in connections)
        # Only the leader gets heartbeats.
        if second > before.since_second or not context.leader_tracker.leads:
            if before.looks >= _SILENT_LOOKS:
                self._serve_again(connections)
            return _Silence(second)
        if self._keeps_waiting(connections):
            return before
        looks = before.looks + 1
        if looks >= _SILENT_LOOKS:
            links = [one for one in connections if one.settings.gateway]
            if links and looks == _SILENT_LOOKS:
                gateway = links[0].settings.gateway
                context.observer.event("gateway_silent", gateway=gateway, clients=len(links))
            for link in links:
                _give_up(link)
        return _Silence(before.since_second, looks)

    def _keeps_waiting(self, connections: list[ManagedConnection]) -> bool:
        """Whether this node holds up a gateway's heartbeat, or the connection that it needs."""
        if own := [one for one in connections if not one.settings.gateway]:
            return any(not one.pipeline.is_idle or one.has_unread_input() for one in own)
        return bool(self._services.pauses) or not self._services.context.replica.accepting

    def _serve_again(self, connections: list[ManagedConnection]) -> None:
        for connection in connections:
            connection.settings.is_absent = False
            if (run := connection.pipeline.backlog.blocked) is not None:
                for key in run.keys:
                    self._services.blocked.look_later(key)


def _can_be_resumed(link: ManagedConnection) -> bool:
    numbering = link.pipeline.proposer.numbering
    if numbering is None or numbering.lacks_session or link.settings.is_pinned_target:
        return False
    # An answer that fills the buffers may be too large to repeat.
    return link.writable


def _give_up(link: ManagedConnection) -> None:
    link.settings.is_absent = True
    numbering = link.pipeline.proposer.numbering
    if numbering is not None and _can_be_resumed(link):
        if opened := link.opened_socket():
            # A gateway that was only cut off then learns of it from its next keepalive probe.
            reset_on_close(opened)
        numbering.source.hand_back()
