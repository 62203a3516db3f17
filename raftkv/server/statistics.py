"""The server's counters for INFO and /metrics, as plain integers.

They change only on the event loop thread. `observe.prometheus_metrics` and `commands.info`
choose the names under which they are reported.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Final

# Help texts for /metrics, one per key of `ClientListener.counters`.
MEANINGS: Final = {
    "connections": "Open client connections.",
    "connections_blocked": "Clients blocked on a key on this node (leader only).",
    "held_bytes": "Bytes of incomplete requests and unread replies buffered for clients.",
    "connections_held": "Client connections with requests waiting for a leader.",
    "connections_throttled": "Clients whose input waits because the node is overloaded.",
    "watches": "Active watches across all connections.",
    "commands": "Commands executed or proposed since startup.",
    "connections_accepted": "Client connections accepted.",
    "connections_refused": "Connections rejected by limits.clients_max or the file descriptor "
    "limit.",
    "connections_limited": "Connections rejected by limits.address_clients_max or "
    "limits.user_clients_max.",
    "connections_closed_slow": "Clients disconnected for exceeding limits.output_buffer_bytes_max, "
    "limits.push_buffer_bytes_max or limits.read_ahead_bytes_max.",
    "connections_evicted": "Clients evicted by limits.maxmemory_clients, "
    "limits.address_buffer_bytes_max or limits.user_buffer_bytes_max.",
    "connections_closed_idle": "Clients disconnected by limits.idle_seconds_max.",
    "protocol_errors": "Clients disconnected for a protocol error.",
    "error_replies": "Requests rejected before they reached the store.",
    "requests_limited": "Requests rejected because their user or address exceeded a rate limit by "
    "one second's allowance.",
    "reads_delayed": "Times that reading from a client was delayed by a rate limit.",
    "reads_throttled": "Times that input from a client waited because too much was in flight.",
    "denied_logins": "Logins rejected for a wrong password.",
    "denied_commands": "Requests denied because the user may not run the command.",
    "denied_keys": "Requests denied because the user may not access a key or database.",
    "denied_channels": "Requests denied because the user may not access a channel.",
    "forwards_sent": "Request batches forwarded to the leader.",
    "forwards_received": "Forwarded request batches executed for other nodes.",
    "messages_published": "Messages published by clients of this node.",
    "messages_received": "Messages published by clients of other nodes.",
    "messages_dropped": "Messages not relayed to a peer because its link was down or full.",
    "messages_pushed": "Messages sent to subscribers and watchers.",
    "bytes_received": "Bytes received from clients.",
    "bytes_sent": "Bytes sent to clients.",
}
_GAUGES: Final = frozenset(
    (
        "connections",
        "connections_blocked",
        "connections_throttled",
        "connections_held",
        "held_bytes",
        "watches",
    )
)


def by_metric_name(numbers: Mapping[str, int]) -> dict[str, int]:
    """Return the values of `ClientListener.counters` under the names in `CLIENT_METRICS`."""
    return {_metric_name(name): value for name, value in numbers.items()}


def _metric_name(name: str) -> str:
    return name if name in _GAUGES else f"{name}_total"


CLIENT_METRICS: Final = {
    _metric_name(name): text.removesuffix(".") for name, text in MEANINGS.items()
}


@dataclass(slots=True)
class ServerStatistics:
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
    reads_throttled: int = 0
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

    def note(self, now_ms: int, commands: int, statistics: ServerStatistics) -> None:
        """Sample the counters; called about once per second."""
        now = (now_ms, commands, statistics.bytes_received, statistics.bytes_sent)
        before, self._before = self._before, now
        if before[0]:
            span_ms = max(1, now_ms - before[0])
            self.commands, self.bytes_received, self.bytes_sent = [
                max(0, value - old) * 1000 // span_ms
                for value, old in zip(now[1:], before[1:], strict=True)
            ]
