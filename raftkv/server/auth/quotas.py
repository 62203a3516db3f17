"""Per-user and per-address limits on connections, requests, bytes and buffers.

A client slightly above a rate is throttled by delaying reads from its socket. If the delay (its
*debt*) would exceed a second, its requests are rejected instead, so a request is never executed
long after its client has given up. Everything that arrives in one read is counted together.

Clients without limits have no quota and cost nothing here. Clients with the same user or address
share a quota, which outlives them until its usage has drained. Forwarded requests count on the
client's own node.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator
from operator import attrgetter
from typing import Any, Final, NamedTuple

from raftkv.config.limits import Limits, QuotaLimits, parse_user_overrides
from raftkv.resp.parser import Request
from raftkv.seams import Clock, Observer
from raftkv.server.auth.accounts import UNAUTHENTICATED
from raftkv.server.auth.places import Places
from raftkv.server.auth.rate_limiter import RATES, LeakyBucket, Limited, Quota
from raftkv.server.command_table import CommandTable, Kind, RefusedRequest
from raftkv.server.statistics import ServerStatistics

# Maximum throttling delay; beyond it, a client's requests are rejected.
PATIENCE_MS: Final = 1000
SHARE_REACHED: Final = "ERR max number of clients reached: this user has its share of them"
_LOG_INTERVAL_MS: Final = 60_000
_MS: Final = attrgetter("ms")
# Average number of clients whose buffers are measured per tick.
_TICK_CLIENTS: Final = 256
# The local commands that can be rejected, because they create work for others. The rest only query
# or change connection state, and a client must not lose a SELECT, MULTI or WATCH.
_REFUSED: Final = frozenset(("publish", "spublish"))
_NEVER_REFUSED: Final = (int(Kind.LOCAL), int(Kind.WATCH))
# Index into `RATES`.
_OUTPUT: Final = 2


def caps_of(limits: Limits) -> dict[str, QuotaLimits]:
    """Return the configured limits per user and per address."""
    return {
        "address": QuotaLimits(
            limits.address_clients_max,
            limits.address_buffer_bytes_max,
            limits.address_commands_per_second_max,
            limits.address_input_bytes_per_second_max,
            limits.address_output_bytes_per_second_max,
        ),
        "user": QuotaLimits(
            limits.user_clients_max,
            limits.user_buffer_bytes_max,
            limits.user_commands_per_second_max,
            limits.user_input_bytes_per_second_max,
            limits.user_output_bytes_per_second_max,
        ),
    }


class _Debt(NamedTuple):
    """The time that an exceeded rate limiter needs to fall back within its limit."""

    ms: float
    quota: Quota
    meter: LeakyBucket


class Quotas:
    """The quotas of all clients of a node."""

    def __init__(
        self,
        limits: Limits,
        *,
        places: Places,
        table: CommandTable,
        clock: Clock,
        statistics: ServerStatistics,
        observer: Observer,
    ) -> None:
        self.of_all = caps_of(limits)
        self.exceptions = limits.user_exceptions
        self._of_users = parse_user_overrides(self.exceptions)
        self.places = places
        self._table = table
        self._clock = clock
        self._statistics = statistics
        self._observer = observer
        self._quotas: dict[Hashable, Quota] = {}
        # Quotas without clients, kept until their usage has drained.
        self._left: dict[Hashable, Quota] = {}
        self._delayed: dict[Limited, float] = {}
        self._exempt: set[Limited] = set()
        self._pause = 0

    def __bool__(self) -> bool:
        """Whether any limit is configured."""
        return bool(self._of_users) or any(map(any, self.of_all.values()))

    # -------------------------------------------------------------- assigning clients

    def change(self, owner: str, name: str, value: int, clients: Iterable[Limited]) -> None:
        """Change one limit, for connected clients too."""
        self.of_all[owner] = self.of_all[owner]._replace(**{name: value})
        for client in clients:
            self.recheck(client)

    def change_exceptions(self, text: str, clients: Iterable[Limited]) -> None:
        """Replace the per-user overrides; `text` must already be validated."""
        self._of_users = parse_user_overrides(text)
        self.exceptions = text
        for client in clients:
            self.recheck(client)

    def recheck(self, client: Limited) -> None:
        """Apply changed limits or users to a connected client, unless it is exempt."""
        if client not in self._exempt:
            self.place(client, always=True)

    def place(self, client: Limited, *, always: bool = False) -> str:
        """Assign a client to the quotas of its address and its user, which ends an exemption.

        Args:
            client: A new client, or one whose user has changed.
            always: Ignore the connection limits.

        Returns:
            An error message if a connection limit is reached; otherwise an empty string.
        """
        self._exempt.discard(client)
        if not self.places.take(client, is_resumed=always):
            self._statistics.connections_limited += 1
            return SHARE_REACHED
        if not self and not client.quotas:
            return ""
        quotas = tuple(self._quotas_of(client))
        now_ms = self._clock.now_ms()
        for quota in quotas:
            limit = quota.caps.clients_max
            if not always and limit and client not in quota.clients and len(quota.clients) >= limit:
                self._statistics.connections_limited += 1
                self._log_limit(quota, "clients_max", now_ms)
                return f"ERR max number of clients reached: {quota.shown('clients_max')}"
        for quota in client.quotas:
            if quota not in quotas:
                self._leave(client, quota)
        for quota in quotas:
            quota.clients.add(client)
            self._left.pop((quota.owner, quota.name), None)
        client.quotas = quotas
        return ""

    def _quotas_of(self, client: Limited) -> Iterator[Quota]:
        """Yield a client's quotas; an unauthenticated client has only the per-address quota."""
        settings = client.settings
        owners = {"address": client.client_address.rpartition(":")[0]}
        if settings.acl_checker is not UNAUTHENTICATED:
            owners["user"] = settings.user.decode("utf-8", "backslashreplace")
        now_ms = self._clock.now_ms()
        for owner, name in owners.items():
            caps = self.of_all[owner]
            if owner == "user" and name in self._of_users:
                caps = caps._replace(**self._of_users[name])
            key = (owner, name)
            quota = self._quotas.get(key)
            if quota is None and any(caps):
                quota = self._quotas[key] = self._left[key] = Quota(owner, name)
            if quota is not None:
                quota.limit(caps, now_ms)
                if any(caps):
                    yield quota

    def _leave(self, client: Limited, quota: Quota) -> None:
        quota.clients.discard(client)
        if not quota.clients:
            self._left[quota.owner, quota.name] = quota

    def forget(self, client: Limited) -> None:
        """Remove a disconnected client from its quotas, and free its place."""
        self.places.free(client)
        for quota in client.quotas:
            self._leave(client, quota)
        client.quotas = ()
        self._delayed.pop(client, None)
        self._exempt.discard(client)

    def exempt(self, client: Limited, request_count: int = 0, size: int = 0) -> None:
        """Take a gateway's connection out of its quotas, and refund this much of its input."""
        for quota in client.quotas:
            for meter in quota.meters:
                meter.give_back((request_count, size, 0)[meter.kind])
        self.forget(client)
        self._exempt.add(client)
        client.set_delayed(False)

    # ------------------------------------------------------------- rate limiting

    def admit(self, client: Limited, requests: list[Request], size: int) -> list[Request]:
        """Count a client's input against its rate limits.

        Args:
            client: A client with quotas.
            requests: The requests that this read completed.
            size: Number of bytes read.

        Returns:
            The requests, with each rejected one replaced by a `RefusedRequest`.
        """
        taken = (len(requests), size, 0)
        is_over = False
        for quota in client.quotas:
            for meter in quota.meters:
                meter.used = used = meter.used + taken[meter.kind]
                is_over |= used > meter.burst
        # Draining only lowers usage, so a client within its burst needs no clock read.
        return self._hold_back(client, requests, taken) if is_over else requests

    def _hold_back(
        self, client: Limited, requests: list[Request], taken: tuple[int, ...]
    ) -> list[Request]:
        """Throttle a client, or reject its requests if it is too far over a rate limit."""
        now_ms = self._clock.now_ms()
        debts = [
            _Debt(meter.behind_ms(now_ms), quota, meter)
            for quota in client.quotas
            for meter in quota.meters
        ]
        after = max(debts, key=_MS)
        if after.ms <= 0:
            return requests
        before = max(
            (one._replace(ms=one.ms - one.meter.time_of(taken[one.meter.kind])) for one in debts),
            key=_MS,
        )
        if before.ms <= PATIENCE_MS or not requests:
            self._log_limit(after.quota, RATES[after.meter.kind], now_ms)
            # Cap the delay if a reply is awaited; a partial request can wait for longer.
            self._delay(client, now_ms + (min(after.ms, PATIENCE_MS) if requests else after.ms))
            return requests
        for one in debts:
            one.meter.give_back(taken[one.meter.kind])
        limit = RATES[before.meter.kind]
        self._log_limit(before.quota, limit, now_ms)
        self._delay(client, now_ms + PATIENCE_MS)
        reached = f"{before.quota.shown(limit)} is reached"
        return self._refuse(requests, f"{reached}, try again in {before.ms:.0f} ms")

    def sent(self, client: Limited, size: int) -> None:
        """Count output sent to a client; exceeding the rate limit delays its next requests."""
        for quota in client.quotas:
            for meter in quota.meters:
                if meter.kind == _OUTPUT:
                    meter.used += size

    def _refuse(self, requests: list[Request], reason: str) -> list[Request]:
        refusal = RefusedRequest(f"NOTAPPLIED {reason}")
        answered: list[Request] = []
        for args in requests:
            spec = self._table.find(args)
            if spec is None or (spec.kind in _NEVER_REFUSED and spec.name not in _REFUSED):
                answered.append(args)
            else:
                spec.rejected += 1
                self._statistics.requests_limited += 1
                answered.append(refusal)
        return answered

    def _delay(self, client: Limited, until_ms: float) -> None:
        if client not in self._delayed:
            self._statistics.reads_delayed += 1
            client.set_delayed(True)
        self._delayed[client] = until_ms

    def _log_limit(self, quota: Quota, limit: str, now_ms: int) -> None:
        """Log that a quota has reached a limit, at most once per minute and limit."""
        if now_ms - quota.logged_ms.get(limit, -_LOG_INTERVAL_MS) >= _LOG_INTERVAL_MS:
            quota.logged_ms[limit] = now_ms
            reached = {quota.owner: quota.name, "limit": f"limits.{quota.owner}_{limit}"}
            self._observer.event("limit_reached", **reached, value=getattr(quota.caps, limit))

    # ---------------------------------------------------------- timers

    def tick(self, now_ms: int, holders: Iterable[Any]) -> None:
        """Resume throttled clients and enforce buffer limits; called every 50 ms.

        Args:
            now_ms: Clock time.
            holders: Clients (`Limited`) that may have large buffers.
        """
        self.places.tick()
        for client, until_ms in [*self._delayed.items()] if self._delayed else ():
            if now_ms >= until_ms:
                del self._delayed[client]
                client.set_delayed(False)
        if self._quotas:
            self._pause -= 1
            if self._pause < 0:
                self._check_buffers([*holders], now_ms)

    def second_passed(self, now_ms: int) -> None:
        """Drop the quotas that have no clients and whose rate limit buckets are empty."""
        for key, quota in [*self._left.items()]:
            if quota.is_settled(now_ms):
                del self._left[key], self._quotas[key]

    def _check_buffers(self, holders: list[Limited], now_ms: int) -> None:
        """Disconnect a quota's largest clients until the rest fit its buffer limit."""
        self._pause = len(holders) // _TICK_CLIENTS
        held: defaultdict[Quota, list[tuple[int, Limited]]] = defaultdict(list)
        for client in holders:
            bounded = [quota for quota in client.quotas if quota.caps.buffer_bytes_max]
            size = client.held_bytes() if bounded else 0
            for quota in bounded:
                held[quota].append((size, client))
        for quota, sizes in held.items():
            quota.held_bytes = total = sum(size for size, _ in sizes)
            for size, client in sorted(sizes, key=lambda one: one[0], reverse=True):
                if total <= quota.caps.buffer_bytes_max:
                    break
                total -= size
                self._statistics.connections_evicted += 1
                self._log_limit(quota, "buffer_bytes_max", now_ms)
                client.evict_for(f"limits.{quota.owner}_buffer_bytes_max")
