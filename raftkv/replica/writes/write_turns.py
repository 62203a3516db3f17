"""Schedules clients fairly when more writes await a dry run than fit into one log entry.

Clients take turns: one that had a part of an entry moves behind all others. Every second entry
begins with the clients that ask for little, so a single request, such as a lease renewal or one of
the leader's own, does not wait for a whole round. The other entries keep those clients from
starving the pipelines. The requests of one client always keep their order.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from raftkv.kv.apply.small_commands import UNKNOWN, cost_of
from raftkv.replica.writes.chunked_proposals import WriteRun, asker_of

# A client with at most so many queued commands asks for little.
_FEW_COMMANDS: Final = 8
# The queue is searched for overdue clients this often.
_CHECK_INTERVAL_MS: Final = 50


def client_of(run: WriteRun) -> int:
    """Return a number that identifies a request's client while the request exists."""
    return id(asker_of(run[0]))


class WriteTurns:
    """Orders the queued requests, and finds those that have had no turn for too long.

    Attributes:
        favors_light: The next entry begins with the clients that ask for little.
    """

    def __init__(self, timeout_ms: int) -> None:
        self.favors_light = False
        self._timeout_ms = timeout_ms
        self._since_ms: dict[int, int] = {}
        self._check_ms = 0

    def light_first(self, queue: list[WriteRun]) -> list[WriteRun]:
        """Return the clients with a few cheap commands, then those with a few, then the rest."""
        counts: Counter[int] = Counter()
        costly = set()
        for run in queue:
            client = client_of(run)
            counts[client] += len(run[1])
            if counts[client] > _FEW_COMMANDS or cost_of(run[1]) == UNKNOWN:
                costly.add(client)
        ranks = {one: (one in costly) + (count > _FEW_COMMANDS) for one, count in counts.items()}
        return sorted(queue, key=lambda run: ranks[client_of(run)])

    def rotate(self, queue: list[WriteRun], served: list[WriteRun], rest: list[WriteRun]) -> None:
        """Sort `rest`, which a full entry with `served` has left of `queue`, for the next turns."""
        places = {one: place for place, one in enumerate(dict.fromkeys(map(client_of, queue)))}
        for place, client in enumerate(map(client_of, served), len(places)):
            places[client] = place
            self._since_ms.pop(client, None)
        rest.sort(key=lambda run: places[client_of(run)])
        self._since_ms = {one: ms for one, ms in self._since_ms.items() if one in places}
        self.favors_light = not self.favors_light

    def reset(self) -> None:
        """Forget the clients, because none waits for a dry run any more."""
        self.favors_light = False
        self._since_ms.clear()

    def postpone(self, stalled_ms: int) -> None:
        """Extend all deadlines by the time that this node was blocked."""
        for client in self._since_ms:
            self._since_ms[client] += stalled_ms

    def overdue(
        self, queue: list[WriteRun], now_ms: int, has_begun: Callable[[WriteRun], bool]
    ) -> set[int]:
        """Return the clients that have waited for the request timeout without a turn.

        A pipeline that has begun is spared: its outcome would be unknown, and its work wasted.
        """
        if now_ms < self._check_ms:
            return set()
        self._check_ms = now_ms + _CHECK_INTERVAL_MS
        clients = {*map(client_of, queue)} - {*map(client_of, filter(has_begun, queue))}
        since_ms = self._since_ms
        overdue = {one for one in clients if since_ms.get(one, now_ms) + self._timeout_ms <= now_ms}
        self._since_ms = {one: since_ms.get(one, now_ms) for one in clients - overdue}
        return overdue
