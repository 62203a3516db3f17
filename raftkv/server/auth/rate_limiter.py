"""Usage counters and leaky-bucket rate limits for one user or address.

A bucket drains at the configured rate and holds a burst of one second's worth. Usage beyond that is
debt, which drains over time. `quotas` decides what happens to a client in debt.

Runs only on the event loop thread.
"""

from __future__ import annotations

from typing import Final, Protocol

from raftkv.config.limits import QuotaLimits
from raftkv.server.clients.settings import ConnectionSettings

# The burst allowed after an idle period, as time at the full rate.
BURST_MS: Final = 1000
RATES: Final = QuotaLimits._fields[2:]


class LeakyBucket:
    """The leaky bucket of one rate limit.

    Attributes:
        kind: Index into `RATES`.
        rate: Units allowed per second.
        burst: Units allowed at once.
        used: Fill level as of the last `behind_ms` call, plus usage since.
    """

    __slots__ = ("_settled_ms", "burst", "kind", "rate", "used")

    def __init__(self, kind: int, rate: int, now_ms: int) -> None:
        self.kind = kind
        self.set_rate(rate)
        self.used = 0.0
        self._settled_ms = now_ms

    def set_rate(self, rate: int) -> None:
        self.rate = rate
        self.burst = rate * BURST_MS / 1000

    def time_of(self, amount: float) -> float:
        """Return how many milliseconds the leaky bucket needs to drain `amount`."""
        return amount * 1000 / self.rate

    def give_back(self, amount: int) -> None:
        """Subtract usage that was counted earlier from the bucket."""
        self.used = max(0.0, self.used - amount)

    def behind_ms(self, now_ms: int) -> float:
        """Drain the bucket; return the milliseconds until it is within its limit.

        The result is negative if the bucket is already below the limit.
        """
        used = self.used - self.rate * (now_ms - self._settled_ms) / 1000
        self._settled_ms = now_ms
        self.used = used if used > 0 else 0.0
        return self.time_of(self.used) - BURST_MS


class Quota:
    """The limits and usage of one user or address.

    Attributes:
        owner: `user` or `address`.
        name: The user name or the address.
        caps: The limits.
        clients: The connections that count against this quota.
        held_bytes: Their buffers at the last check, and what was read ahead since.
        meters: One bucket per limited rate.
        logged_ms: For each limit, the clock time at which reaching it was last logged.
    """

    __slots__ = ("caps", "clients", "held_bytes", "logged_ms", "meters", "name", "owner")

    def __init__(self, owner: str, name: str) -> None:
        self.owner = owner
        self.name = name
        self.caps = QuotaLimits()
        self.clients: set[Limited] = set()
        self.held_bytes = 0
        self.meters: list[LeakyBucket] = []
        self.logged_ms: dict[str, int] = {}

    def limit(self, caps: QuotaLimits, now_ms: int) -> None:
        """Apply new limits, keeping the usage so far."""
        if caps == self.caps:
            return
        self.caps = caps
        before = {meter.kind: meter for meter in self.meters}
        self.meters = []
        for kind, rate in enumerate(caps[-len(RATES) :]):
            if rate:
                meter = before.get(kind) or LeakyBucket(kind, rate, now_ms)
                meter.behind_ms(now_ms)
                meter.set_rate(rate)
                self.meters.append(meter)

    def is_settled(self, now_ms: int) -> bool:
        """Whether the quota has no clients and no usage, so that it can be dropped."""
        return not self.clients and all(
            meter.behind_ms(now_ms) <= -BURST_MS for meter in self.meters
        )

    def shown(self, name: str) -> str:
        """Format a limit as its setting name and its value for this user or address."""
        return f"limits.{self.owner}_{name} ({getattr(self.caps, name)})"


class Limited(Protocol):
    """The connection interface that quotas need.

    Attributes:
        settings: Identifies the user.
        client_address: The client's `host:port`.
        quotas: The quotas that the connection counts against.
    """

    settings: ConnectionSettings
    client_address: str
    quotas: tuple[Quota, ...]

    def set_delayed(self, delayed: bool) -> None:
        """Stop or resume reading requests."""
        ...

    def held_bytes(self) -> int:
        """Return the connection's buffer size."""
        ...

    def evict_for(self, limit: str) -> None:
        """Disconnect because the named buffer limit is exceeded."""
        ...
