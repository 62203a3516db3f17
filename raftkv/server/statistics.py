"""The server's counters for INFO and /metrics, as plain integers.

They change only on the thread that owns the state. `observe.metrics` and `commands.info` choose the
names under which they are reported.
"""

from __future__ import annotations

from dataclasses import dataclass, fields

# Help texts for /metrics and its reference page, one per key of `ClientListener.counters`.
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
    """Counters since startup or the last reset. `MEANINGS` describes each field."""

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
        """Set all counters to zero (CONFIG RESETSTAT)."""
        for counter in fields(self):
            setattr(self, counter.name, 0)


class Rates:
    """Commands and client bytes per second, measured between the last two samples."""

    def __init__(self) -> None:
        self.commands = self.bytes_received = self.bytes_sent = 0
        self._before = (0, 0, 0, 0)

    def note(self, now_ms: int, commands: int, statistics: Statistics) -> None:
        """Sample the counters; called about once per second."""
        now = (now_ms, commands, statistics.bytes_received, statistics.bytes_sent)
        before, self._before = self._before, now
        if before[0]:
            span_ms = max(1, now_ms - before[0])
            self.commands, self.bytes_received, self.bytes_sent = (
                max(0, value - old) * 1000 // span_ms
                for value, old in zip(now[1:], before[1:], strict=True)
            )
