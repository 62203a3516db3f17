"""What one user and one address may take of a node: connections, requests, bytes and buffers.

Whoever is a little above a rate is read later, so that he keeps to it without noticing more than
that. Whoever is a second behind gets a definite error instead: what was read is never carried out
so late that its client has given up. All that arrives in one read is counted at once.

Clients without limits have no quota, and cost nothing here. Those with the same user or address
share theirs, which outlives them until the time has made up for what they took. Requests that a
node forwards count where their client is connected.

Owner: the service. Called only on the thread that owns the state.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator
from operator import attrgetter
from typing import Any, Final, NamedTuple

from raftkv.config.limits import Caps, Limits, exceptions_in
from raftkv.resp.parser import Request
from raftkv.seams import Clock, Observer
from raftkv.server.auth.accounts import STRANGER
from raftkv.server.auth.rate_limiter import RATES, Limited, Meter, Quota
from raftkv.server.command_table import CommandTable, Kind, RefusedRequest
from raftkv.server.statistics import Statistics

# How far behind its rate a client may be before its requests are refused.
PATIENCE_MS: Final = 1000
_TELL_MS: Final = 60_000
_MS: Final = attrgetter("ms")
# Clients whose buffers are added up in one tick, on average.
_TICK_CLIENTS: Final = 256
# Of the server's own commands, those that make work for others. The rest only asks, or changes
# the connection: a client must not go on as if it had not sent SELECT, MULTI or WATCH.
_REFUSED: Final = frozenset(("publish", "spublish"))
_NEVER_REFUSED: Final = (int(Kind.LOCAL), int(Kind.WATCH))
# Position among the rates.
_OUTPUT: Final = 2


def caps_of(limits: Limits) -> dict[str, Caps]:
    """Return what the config says of every user and every address."""
    return {
        "address": Caps(
            limits.address_clients_max,
            limits.address_buffer_bytes_max,
            limits.address_commands_per_second_max,
            limits.address_input_bytes_per_second_max,
            limits.address_output_bytes_per_second_max,
        ),
        "user": Caps(
            limits.user_clients_max,
            limits.user_buffer_bytes_max,
            limits.user_commands_per_second_max,
            limits.user_input_bytes_per_second_max,
            limits.user_output_bytes_per_second_max,
        ),
    }


class _Late(NamedTuple):
    """How long it takes until one rate is kept."""

    ms: float
    quota: Quota
    meter: Meter


class Quotas:
    """Those of all clients of a node."""

    def __init__(
        self,
        limits: Limits,
        *,
        table: CommandTable,
        clock: Clock,
        statistics: Statistics,
        observer: Observer,
    ) -> None:
        """Take the limits of the config."""
        self.of_all = caps_of(limits)
        self.exceptions = limits.user_exceptions
        self._of_users = exceptions_in(self.exceptions)
        self._table = table
        self._clock = clock
        self._statistics = statistics
        self._observer = observer
        self._quotas: dict[Hashable, Quota] = {}
        # Those without clients, until they are settled.
        self._left: dict[Hashable, Quota] = {}
        self._delayed: dict[Limited, float] = {}
        self._pause = 0

    def __bool__(self) -> bool:
        """Whether there is any limit."""
        return bool(self._of_users) or any(map(any, self.of_all.values()))

    # ------------------------------------------------------------ who counts for what

    def change(self, owner: str, name: str, value: int, clients: Iterable[Limited]) -> None:
        """Let one limit have another value, also for those who are connected."""
        self.of_all[owner] = self.of_all[owner]._replace(**{name: value})
        for client in clients:
            self.place(client, always=True)

    def change_exceptions(self, text: str, clients: Iterable[Limited]) -> None:
        """Let other users have limits of their own; the text is well-formed."""
        self._of_users = exceptions_in(text)
        self.exceptions = text
        for client in clients:
            self.place(client, always=True)

    def place(self, client: Limited, *, always: bool = False) -> str:
        """Let a client count for its address and its user.

        Args:
            client: It is new, or a user from now on.
            always: It may stay, however many there are.

        Returns:
            Why there is no place for it, or nothing.
        """
        if not self and not client.quotas:
            return ""
        quotas = tuple(self._quotas_of(client))
        now_ms = self._clock.now_ms()
        for quota in quotas:
            most = quota.caps.clients_max
            if not always and most and client not in quota.clients and len(quota.clients) >= most:
                self._statistics.connections_limited += 1
                self._tell(quota, "clients_max", now_ms)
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
        """Find what a client counts for; whoever has not logged in only for its address."""
        session = client.session
        owners = {"address": client.client_address.rpartition(":")[0]}
        if session.judge is not STRANGER:
            owners["user"] = session.user.decode("utf-8", "backslashreplace")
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
        """A client is gone."""
        for quota in client.quotas:
            self._leave(client, quota)
        client.quotas = ()
        self._delayed.pop(client, None)

    # ------------------------------------------------------------ what they take

    def admit(self, client: Limited, requests: list[Request], size: int) -> list[Request]:
        """Count what a client has sent.

        Args:
            client: It has quotas.
            requests: Those that are whole now.
            size: Bytes that came.

        Returns:
            The requests; those that are refused have others in their places, which say so.
        """
        taken = (len(requests), size, 0)
        is_over = False
        for quota in client.quotas:
            for meter in quota.meters:
                meter.used = used = meter.used + taken[meter.kind]
                is_over |= used > meter.burst
        # Time only makes it less: whoever is within the limit without it needs no clock.
        return self._hold_back(client, requests, taken) if is_over else requests

    def _hold_back(
        self, client: Limited, requests: list[Request], taken: tuple[int, ...]
    ) -> list[Request]:
        """Look how far behind its rates a client is with what it has just taken."""
        now_ms = self._clock.now_ms()
        late = [
            _Late(meter.behind_ms(now_ms), quota, meter)
            for quota in client.quotas
            for meter in quota.meters
        ]
        after = max(late, key=_MS)
        if after.ms <= 0:
            return requests
        before = max(
            (one._replace(ms=one.ms - one.meter.time_of(taken[one.meter.kind])) for one in late),
            key=_MS,
        )
        if before.ms <= PATIENCE_MS or not requests:
            self._tell(after.quota, RATES[after.meter.kind], now_ms)
            # Whoever waits for an answer hears soon; the rest of a request has time.
            self._delay(client, now_ms + (min(after.ms, PATIENCE_MS) if requests else after.ms))
            return requests
        for one in late:
            one.meter.give_back(taken[one.meter.kind])
        limit = RATES[before.meter.kind]
        self._tell(before.quota, limit, now_ms)
        self._delay(client, now_ms + PATIENCE_MS)
        reached = f"{before.quota.shown(limit)} is reached"
        return self._refuse(requests, f"{reached}, try again in {before.ms:.0f} ms")

    def sent(self, client: Limited, size: int) -> None:
        """Count what is sent to a client; its next requests pay for it."""
        for quota in client.quotas:
            for meter in quota.meters:
                if meter.kind == _OUTPUT:
                    meter.used += size

    def _refuse(self, requests: list[Request], reason: str) -> list[Request]:
        refusal = RefusedRequest(f"NOTAPPLIED {reason}")
        answered: list[Request] = []
        for words in requests:
            spec = self._table.find(words)
            if spec is None or (spec.kind in _NEVER_REFUSED and spec.name not in _REFUSED):
                answered.append(words)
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

    def _tell(self, quota: Quota, limit: str, now_ms: int) -> None:
        """Log that a user or an address has reached a limit, each once a minute."""
        if now_ms - quota.told_ms.get(limit, -_TELL_MS) >= _TELL_MS:
            quota.told_ms[limit] = now_ms
            reached = {quota.owner: quota.name, "limit": f"limits.{quota.owner}_{limit}"}
            self._observer.event("limit_reached", **reached, value=getattr(quota.caps, limit))

    # ------------------------------------------------------------ time

    def tick(self, now_ms: int, holders: Iterable[Any]) -> None:
        """Read clients again, and look at what they hold; called every 50 ms.

        Args:
            now_ms: Clock time.
            holders: Clients (`Limited`) that may hold more than a little.
        """
        for client, until_ms in [*self._delayed.items()] if self._delayed else ():
            if now_ms >= until_ms:
                del self._delayed[client]
                client.set_delayed(False)
        if self._quotas:
            self._pause -= 1
            if self._pause < 0:
                self._check_buffers([*holders], now_ms)

    def second_passed(self, now_ms: int) -> None:
        """Forget users and addresses that are gone, once nothing is left to be made up for."""
        for key, quota in [*self._left.items()]:
            if quota.is_settled(now_ms):
                del self._left[key], self._quotas[key]

    def _check_buffers(self, holders: list[Limited], now_ms: int) -> None:
        """Disconnect those that hold the most of a quota, until the rest fits."""
        self._pause = len(holders) // _TICK_CLIENTS
        held: defaultdict[Quota, list[tuple[int, Limited]]] = defaultdict(list)
        for client in holders:
            bounded = [quota for quota in client.quotas if quota.caps.buffer_bytes_max]
            size = client.held_bytes() if bounded else 0
            for quota in bounded:
                held[quota].append((size, client))
        for quota, sizes in held.items():
            total = sum(size for size, _ in sizes)
            for size, client in sorted(sizes, key=lambda one: one[0], reverse=True):
                if total <= quota.caps.buffer_bytes_max:
                    break
                total -= size
                self._statistics.connections_evicted += 1
                self._tell(quota, "buffer_bytes_max", now_ms)
                client.evict_for(f"limits.{quota.owner}_buffer_bytes_max")
