"""Decides how long the client may trust a lease, and when to renew it; does no I/O.

The cluster measures a lease from when it applied the last renewal. The client measures from when it
*sent* that renewal, which is earlier, and trusts only nine tenths of the TTL, assuming that clock
rates differ by less than a tenth. So the holder considers the lease expired before any other client
can see it expire. That is final even if a late renewal succeeds, because the application may
already have been notified.

`Lease` and `AsyncLease` supply the thread or task, and the clock.
"""

from __future__ import annotations

from typing import Final

from raftkv.client.conversations import Ask, Environment, Steps, poll_pause_s, still_unknown
from raftkv.client.lease_commands import build_lease_grant, build_lease_keepalive
from raftkv.client.retry_policy import Pause
from raftkv.errors import CommandError, IndefiniteError, RequestError

# Share of the TTL that the client trusts; the rest allows for clock drift.
TRUSTED_SHARE: Final = 0.9
# A lease is renewed when this share of its TTL has passed.
RENEWED_SHARE: Final = 1 / 3
NO_LEASE_CODE: Final = "NOLEASE"
LEASE_EXISTS: Final = "ERR lease exists already"
LEASE_ID_MAX: Final = 2**53 - 1


class LeaseState:
    """Client-side state of one lease.

    Attributes:
        lease_id: Id of the lease.
        ttl_s: TTL in seconds.
        renewed_s: When the grant or the last successful renewal was sent, on the caller's clock.
        ended: The lease was revoked or has expired.
    """

    def __init__(self, lease_id: int, ttl_s: float, sent_s: float) -> None:
        self.lease_id = lease_id
        self.ttl_s = ttl_s
        self.renewed_s = sent_s
        self.ended = False

    def remaining_s(self, now_s: float) -> float:
        """Return how many more seconds the lease is valid; 0 if it has ended."""
        left_s = self.renewed_s + self.ttl_s * TRUSTED_SHARE - now_s
        if left_s <= 0:
            self.ended = True
        return 0.0 if self.ended else left_s

    def renew(self, sent_s: float, now_s: float) -> None:
        """Record a successful renewal, unless the lease already counts as ended."""
        if self.remaining_s(now_s) > 0:
            self.renewed_s = max(self.renewed_s, sent_s)

    def keep(self, env: Environment) -> Steps[None]:
        """Renew the lease periodically until it is revoked or expires."""
        failures = 0
        while (left_s := self.remaining_s(env.clock())) > 0:
            if failures:
                pause_s = poll_pause_s(failures, env.rand())
            else:
                pause_s = self.renewed_s + self.ttl_s * RENEWED_SHARE - env.clock()
            if pause_s > 0:
                yield Pause(min(pause_s, left_s))
                if (left_s := self.remaining_s(env.clock())) <= 0:
                    return
            sent_s = env.clock()
            try:
                # Use a short timeout, so that a hung request leaves time to retry.
                yield Ask(build_lease_keepalive(self.lease_id), min(left_s, self.ttl_s / 4))
            except CommandError as error:
                if error.code == NO_LEASE_CODE:
                    self.ended = True
                    return
                failures += 1
            except RequestError:
                failures += 1
            else:
                failures = 0
                self.renew(sent_s, env.clock())


def grant(lease_id: int, ttl_ms: int, *, end_s: float, env: Environment) -> Steps[LeaseState]:
    """Grant a lease under a unique id, which makes the request safe to retry."""
    first_sent_s = env.clock()
    unknown: IndefiniteError | None = None
    pauses = 0
    while True:
        sent_s = env.clock()
        try:
            yield Ask(build_lease_grant(ttl_ms, lease_id=lease_id), max(0.0, end_s - sent_s))
            return LeaseState(lease_id, ttl_ms / 1000, sent_s)
        except RequestError as error:
            if unknown is not None and str(error) == LEASE_EXISTS:
                # An earlier attempt succeeded, so measure from when the first one was sent.
                return LeaseState(lease_id, ttl_ms / 1000, first_sent_s)
            if unknown is None:
                first_sent_s = sent_s
            unknown = still_unknown(unknown, error)
            if env.clock() >= end_s:
                raise unknown from None
        pauses += 1
        yield Pause(poll_pause_s(pauses, env.rand()))


def ttl_to_ms(ttl_s: float) -> int:
    """Convert a TTL to milliseconds.

    Raises:
        ValueError: The TTL is too short to be renewed in time.
    """
    ttl_ms = int(ttl_s * 1000)
    if ttl_ms < 100:
        raise ValueError(f"a lease TTL must be at least 0.1 seconds, got {ttl_s}")
    return ttl_ms
