"""What one user or one address takes of a node, held against what it may.

A rate is a bucket that time empties: what is taken at once may be as much as in a second, and
whatever is more has to be made up for. Owner: `quotas`, which decides what follows from it.

Called only on the thread that owns the state.
"""

from __future__ import annotations

from typing import Final, Protocol

from raftkv.config.limits import Caps
from raftkv.server.clients.session import Session

# What may come at once after a rest.
BURST_MS: Final = 1000
RATES: Final = Caps._fields[2:]


class Meter:
    """One rate: what was taken and time has not made up for yet.

    Attributes:
        kind: Position among the rates.
        rate: What may be taken in a second.
        burst: What may be taken at once.
        used: What was taken, and time had not made up for when somebody last looked.
    """

    __slots__ = ("_settled_ms", "burst", "kind", "rate", "used")

    def __init__(self, kind: int, rate: int, now_ms: int) -> None:
        """Begin with nothing taken."""
        self.kind = kind
        self.set_rate(rate)
        self.used = 0.0
        self._settled_ms = now_ms

    def set_rate(self, rate: int) -> None:
        """Let more or less be taken from now on."""
        self.rate = rate
        self.burst = rate * BURST_MS / 1000

    def time_of(self, amount: float) -> float:
        """Return how many milliseconds make up for something."""
        return amount * 1000 / self.rate

    def give_back(self, amount: int) -> None:
        """Count something as not taken."""
        self.used = max(0.0, self.used - amount)

    def behind_ms(self, now_ms: int) -> float:
        """Return how long it takes until the rate is kept; below 0 if it is."""
        used = self.used - self.rate * (now_ms - self._settled_ms) / 1000
        self._settled_ms = now_ms
        self.used = used if used > 0 else 0.0
        return self.time_of(self.used) - BURST_MS


class Quota:
    """What one user or one address takes.

    Attributes:
        owner: `user` or `address`.
        name: Of the user, or the address.
        caps: What it may take.
        clients: Its connections.
        meters: Its rates, as far as they have limits.
        told_ms: By limit, clock time at which the log was last told that it was reached.
    """

    __slots__ = ("caps", "clients", "meters", "name", "owner", "told_ms")

    def __init__(self, owner: str, name: str) -> None:
        """Begin without limits."""
        self.owner = owner
        self.name = name
        self.caps = Caps()
        self.clients: set[Limited] = set()
        self.meters: list[Meter] = []
        self.told_ms: dict[str, int] = {}

    def limit(self, caps: Caps, now_ms: int) -> None:
        """Let other limits count; what was taken under the old ones stays taken."""
        if caps == self.caps:
            return
        self.caps = caps
        before = {meter.kind: meter for meter in self.meters}
        self.meters = []
        for kind, rate in enumerate(caps[-len(RATES) :]):
            if rate:
                meter = before.get(kind) or Meter(kind, rate, now_ms)
                meter.behind_ms(now_ms)
                meter.set_rate(rate)
                self.meters.append(meter)

    def is_settled(self, now_ms: int) -> bool:
        """Whether it can be forgotten."""
        return not self.clients and all(
            meter.behind_ms(now_ms) <= -BURST_MS for meter in self.meters
        )

    def shown(self, name: str) -> str:
        """Name one of its limits as the config does, with the value for this one."""
        return f"limits.{self.owner}_{name} ({getattr(self.caps, name)})"


class Limited(Protocol):
    """A connection, as far as it is limited.

    Attributes:
        session: Who it is.
        client_address: Its `host:port`.
        quotas: What it counts for.
    """

    session: Session
    client_address: str
    quotas: tuple[Quota, ...]

    def set_delayed(self, delayed: bool) -> None:
        """Read no more of its requests, or go on."""
        ...

    def held_bytes(self) -> int:
        """Say what it takes in memory."""
        ...

    def evict_for(self, limit: str) -> None:
        """Disconnect because more than a limit is held."""
        ...
