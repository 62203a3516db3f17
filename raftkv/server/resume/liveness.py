"""Keeps the clients of a dead or frozen gateway from taking elements that nobody would receive.

A gateway names itself on its links and on its own connection, where it asks for INFO each second.
Input on any of them shows that it lives. But a trunk can fail while its gateway lives, so only
input on the trunk counts for the links in it. A trunk is pinged twice a second.

Invariants:
* After a short silence, blocking commands pass the gateway's clients over until it is heard again.
  They keep waiting, so a false alarm changes only who gets an element.
* After a long silence, a link is ended, but only if it can be resumed.
* Silence is counted in looks, not in time, so a stall of this node counts as one at most. A look
  does not count while the gateway waits for this node.

Runs only on the event loop thread.
"""

from __future__ import annotations

from typing import Final

from raftkv.server.client_control import ClientServices, ManagedConnection
from raftkv.transport.keepalive import reset_on_close

_LOOK_MS: Final = 250
_ABSENT_LOOKS: Final = 4
_SILENT_LOOKS: Final = 14


class _Gateway:
    """The connections that are heard together: the streams of a trunk, or a gateway's sockets.

    Attributes:
        received: How much each connection had received when it was last looked at. It is not keyed
            by CLIENT ID, because a link takes that of its client.
        looks: The looks since the last one that found input.
    """

    def __init__(self, trunk: ManagedConnection | None) -> None:
        self.trunk = trunk
        self.received: dict[ManagedConnection, int] = {}
        self.looks = 0
        self._trunk_reads = -1

    def was_heard(self) -> bool:
        """Whether input has arrived since the previous call."""
        if self.trunk is not None:
            reads, self._trunk_reads = self._trunk_reads, self.trunk.usage.trunk_reads
            return reads != self._trunk_reads
        before = self.received
        self.received = {one: one.usage.bytes_received for one in before}
        return self.received != before


class GatewayLiveness:
    """Watches the connections of the resuming gateways on one node."""

    def __init__(self, services: ClientServices) -> None:
        self._services = services
        self._gateways: dict[object, _Gateway] = {}
        self._due_ms = 0

    def watch(self, client_id: int) -> None:
        """Include a link or a gateway's own connection, for as long as it is open."""
        connection = self._services.clients.by_number[client_id]
        key = connection.carrier or connection.settings.gateway_id
        if key not in self._gateways:
            self._gateways[key] = _Gateway(connection.carrier)
        self._gateways[key].received[connection] = -1

    def tick(self, now_ms: int) -> None:
        is_due = now_ms >= self._due_ms
        if is_due:
            self._due_ms = now_ms + _LOOK_MS
            self._forget_closed()
        for gateway in self._gateways.values():
            if not (is_due or gateway.looks >= _ABSENT_LOOKS):
                continue
            # Only the leader gets heartbeats.
            if gateway.was_heard() or not self._services.context.leader_tracker.leads:
                self._serve_again(gateway)
            elif is_due and not self._keeps_waiting(gateway):
                self._count_silence(gateway)

    def _forget_closed(self) -> None:
        by_number = self._services.clients.by_number
        for key, gateway in list(self._gateways.items()):
            gateway.received = {
                one: size
                for one, size in gateway.received.items()
                if by_number.get(one.number) is one
                and (gateway.trunk is not None or one.settings.gateway_id == key)
            }
            if not gateway.received:
                del self._gateways[key]

    def _keeps_waiting(self, gateway: _Gateway) -> bool:
        """Whether this node holds up a gateway's heartbeat, or the connection that it needs."""
        if gateway.trunk is not None:
            return gateway.trunk.has_unread_input()
        if own := [one for one in gateway.received if not one.settings.gateway]:
            return any(not one.pipeline.is_idle or one.has_unread_input() for one in own)
        return bool(self._services.pauses) or not self._services.context.replica.accepting

    def _count_silence(self, gateway: _Gateway) -> None:
        gateway.looks += 1
        if gateway.looks < _ABSENT_LOOKS:
            return
        links = [one for one in gateway.received if one.settings.gateway]
        if links and gateway.looks == _SILENT_LOOKS:
            name = links[0].settings.gateway
            observer = self._services.context.observer
            observer.event("gateway_silent", gateway=name, clients=len(links))
        for link in links:
            link.pipeline.set_absent(is_absent=True)
            if gateway.looks >= _SILENT_LOOKS:
                _give_up(link)

    def _serve_again(self, gateway: _Gateway) -> None:
        if gateway.looks >= _ABSENT_LOOKS:
            for connection in gateway.received:
                connection.pipeline.set_absent(is_absent=False)
        gateway.looks = 0


def _can_be_resumed(link: ManagedConnection) -> bool:
    numbering = link.pipeline.proposer.numbering
    if numbering is None or numbering.lacks_session or link.settings.is_pinned_target:
        return False
    # An answer that fills the buffers may be too large to repeat.
    return link.writable


def _give_up(link: ManagedConnection) -> None:
    numbering = link.pipeline.proposer.numbering
    if numbering is not None and _can_be_resumed(link):
        if opened := link.opened_socket():
            # A gateway that was only cut off then learns of it from its next keepalive probe.
            reset_on_close(opened)
        numbering.source.hand_back()
