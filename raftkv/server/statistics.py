"""Counters of the front-end, as plain integers for INFO and /metrics.

Owned by the service of one listener; changed only on the thread that owns the
state. `reset` is CONFIG RESETSTAT. No names of metrics here: observe.metrics
and handlers_info choose them.
"""

from __future__ import annotations

from dataclasses import dataclass, fields

# What `ClientListener.counters` returns, for /metrics and its page.
MEANINGS = {
    "connections": "Open client connections.",
    "connections_blocked": "Clients that wait on this node for a key (leader only).",
    "held_bytes": "What clients hold of unfinished requests and unread replies.",
    "connections_held": "Client connections with requests that wait for a leader.",
    "watches": "Watches of all connections.",
    "commands": "Commands carried out or proposed since the start.",
    "connections_accepted": "Clients that connected and were let in.",
    "connections_refused": "Clients turned away because of limits.clients_max, or for want "
    "of descriptors.",
    "connections_limited": "Clients turned away because of limits.address_clients_max or "
    "limits.user_clients_max.",
    "connections_closed_slow": "Clients cut off because of limits.output_buffer_bytes_max or "
    "limits.push_buffer_bytes_max.",
    "connections_evicted": "Clients disconnected because of limits.maxmemory_clients, or of "
    "limits.address_buffer_bytes_max or limits.user_buffer_bytes_max.",
    "connections_closed_idle": "Clients closed because of limits.idle_seconds_max.",
    "protocol_errors": "Clients closed because of bytes that are not the protocol.",
    "error_replies": "Requests refused before they reached the store.",
    "requests_limited": "Requests refused because their user or address was a second behind a "
    "rate of the limits.",
    "reads_delayed": "Times that a client was not read for a while because of such a rate.",
    "denied_logins": "Wrong passwords.",
    "denied_commands": "Requests refused because their user may not use the command.",
    "denied_keys": "Requests refused because their user may not use a key.",
    "denied_channels": "Requests refused because their user may not use a channel.",
    "forwards_sent": "Batches of requests sent to the leader for a client.",
    "forwards_received": "Batches of requests carried out for another node.",
    "messages_published": "Messages that clients of this node published.",
    "messages_received": "Messages that clients of other nodes published.",
    "messages_dropped": "Messages not sent to one of the other nodes, whose link was down or full.",
    "messages_pushed": "Messages to subscribers and watchers.",
    "bytes_received": "Bytes from clients.",
    "bytes_sent": "Bytes to clients.",
}


@dataclass(slots=True)
class Statistics:
    """What happened since the start, or since the counters were reset.

    Attributes:
        connections_accepted: Clients that connected and were let in.
        connections_refused: Clients turned away because of `limits.clients_max`, or for want
            of descriptors.
        connections_limited: Turned away because of `limits.address_clients_max` or
            `limits.user_clients_max`.
        connections_closed_slow: Closed because of `limits.output_buffer_bytes_max` or
            `limits.push_buffer_bytes_max`.
        connections_evicted: Disconnected because of `limits.maxmemory_clients`, or of the
            buffers of a user or an address.
        connections_closed_idle: Closed because of `limits.idle_seconds_max`.
        protocol_errors: Closed because of bytes that are not the protocol.
        error_replies: Requests refused before they reached the store.
        requests_limited: Refused because their user or address was a second behind a rate.
        reads_delayed: Times that a client was not read for a while because of a rate.
        denied_logins: Wrong passwords.
        denied_commands: Refused because the user may not use the command.
        denied_keys: Refused because the user may not use a key.
        denied_channels: Refused because the user may not use a channel.
        forwards_sent: Batches of requests sent to the leader for a client.
        forwards_received: Batches of requests carried out for another node.
        messages_published: By clients of this node.
        messages_received: Published by clients of other nodes.
        messages_dropped: Not sent to one of the other nodes, whose link was down or full.
        messages_pushed: To subscribers and watchers.
        bytes_received: From clients.
        bytes_sent: To clients.
    """

    connections_accepted: int = 0
    connections_refused: int = 0
    connections_limited: int = 0
    connections_closed_slow: int = 0
    connections_evicted: int = 0
    connections_closed_idle: int = 0
    protocol_errors: int = 0
    error_replies: int = 0
    requests_limited: int = 0
    reads_delayed: int = 0
    denied_logins: int = 0
    denied_commands: int = 0
    denied_keys: int = 0
    denied_channels: int = 0
    forwards_sent: int = 0
    forwards_received: int = 0
    messages_published: int = 0
    messages_received: int = 0
    messages_dropped: int = 0
    messages_pushed: int = 0
    bytes_received: int = 0
    bytes_sent: int = 0

    def reset(self) -> None:
        """Set all counters to zero."""
        for counter in fields(self):
            setattr(self, counter.name, 0)


class Rates:
    """How much there was a second, lately.

    Attributes:
        commands: Commands a second.
        bytes_received: Bytes from clients a second.
        bytes_sent: Bytes to clients a second.
    """

    def __init__(self) -> None:
        """Start with nothing, and the first look to come."""
        self.commands = self.bytes_received = self.bytes_sent = 0
        self._before = (0, 0, 0, 0)

    def note(self, now_ms: int, commands: int, statistics: Statistics) -> None:
        """Look at the counters; called about once a second."""
        now = (now_ms, commands, statistics.bytes_received, statistics.bytes_sent)
        before, self._before = self._before, now
        if before[0]:
            span_ms = max(1, now_ms - before[0])
            self.commands, self.bytes_received, self.bytes_sent = (
                max(0, value - old) * 1000 // span_ms
                for value, old in zip(now[1:], before[1:], strict=True)
            )
