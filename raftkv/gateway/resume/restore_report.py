"""Tracks when all subscribers are restored on a new leader, so that its PUBSUB can stop waiting.

The leader knows gateways only by their sessions, so the report names those. Does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable


class RestoreReport:
    """What the gateway owes its current leader."""

    def __init__(self, wake: Callable[[], None]) -> None:
        """Begin without a debt; `wake` is called when the report becomes due."""
        self._wake = wake
        self._session_ids: list[int] = []
        self._awaited: set[object] = set()

    def begin(self, session_ids: list[int], subscribers: Iterable[object]) -> None:
        """Follow a new leader, before any of the sessions is closed there."""
        self._session_ids, self._awaited = session_ids, set(subscribers)

    def settle(self, client: object) -> None:
        """Note that a client was restored or closed."""
        if client in self._awaited:
            self._awaited.remove(client)
            if not self._awaited:
                self._wake()

    @property
    def due(self) -> list[int]:
        """The sessions to report now. The caller removes those that the leader has got."""
        return [] if self._awaited else self._session_ids
