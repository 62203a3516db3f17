"""The prefixes of CLIENT TRACKING ON BCAST, and the changed keys that match them.

A prefix covers every database, as in Redis. A client is told only of keys that its user may read.

Nothing here runs under the guard. So a client's prefixes are limited before any work is done, and a
change is noted once for each prefix, however many clients track that prefix.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.catalog.databases import client_name
from raftkv.server.clients.memory_budget import check_room
from raftkv.server.push.invalidations import KEYS_MAX, Invalidation
from raftkv.server.push.prefix_tree import PrefixTree
from raftkv.server.push.tracked_client import TrackedClient
from raftkv.system.fair_share import Budget, Holding

# Limit: the prefixes of one client. Its gateway gets all of them again whenever one is added.
PREFIXES_MAX: Final = 10_000
PREFIXES_BYTES_MAX: Final = 1024 * 1024
# Limit: the names that all clients get together in one turn, if that is more than
# `KEYS_MAX` for each. A live move has to begin again whenever its names are dropped.
_NAMES_MAX: Final = 250_000
# Memory overhead of a prefix.
_PREFIX_BYTES: Final = 512


class Broadcasts:
    """The prefixes of one node's clients."""

    def __init__(self, memory_budget: Budget[bytes]) -> None:
        self._prefixes: PrefixTree[TrackedClient] = PrefixTree()
        self._memory_budget = memory_budget
        self._held: dict[TrackedClient, Holding] = {}
        # The clients of a prefix and its changed keys, by the identity of those clients' dict.
        self._changed: dict[int, tuple[dict[TrackedClient, None], list[bytes]]] = {}

    def check(self, client: TrackedClient | None, user: bytes, prefixes: Sequence[bytes]) -> None:
        """Raise `CommandError` unless a client, or a new one of this user, may add prefixes."""
        known = () if client is None else client.prefixes
        if (
            len(known) + len(prefixes) > PREFIXES_MAX
            or sum(map(len, known)) + sum(map(len, prefixes)) > PREFIXES_BYTES_MAX
        ):
            raise CommandError(
                f"ERR a connection may track at most {PREFIXES_MAX} prefixes, of "
                f"{PREFIXES_BYTES_MAX} bytes in all"
            )
        _check_overlaps(known, prefixes)
        held = None if client is None else self._held.get(client)
        check_room(held or Holding(self._memory_budget), user, _held_bytes(prefixes))

    def add(self, client: TrackedClient, prefixes: Sequence[bytes]) -> None:
        """Add prefixes that have passed `check`."""
        client.prefixes += tuple(prefixes)
        held = self._held.setdefault(client, Holding(self._memory_budget))
        held.move_to(client.connection.settings.user)
        held.add(_held_bytes(prefixes))
        for prefix in prefixes:
            self._prefixes.add(prefix, client)

    def remove(self, client: TrackedClient) -> None:
        held = self._held.pop(client)
        held.add(-held.amount)
        for prefix in client.prefixes:
            self._prefixes.remove(prefix, client)
        client.prefixes = ()

    def changed(self, key: bytes) -> None:
        """Note a changed key until `take`."""
        if not self._prefixes:
            return
        for clients in self._prefixes.matching(client_name(key)):
            self._changed.setdefault(id(clients), (clients, []))[1].append(key)

    def take(self) -> Iterator[tuple[TrackedClient, Invalidation]]:
        """Yield what each client must drop. The clients of one user share the work."""
        changed, self._changed = self._changed, {}
        for clients, keys in changed.values():
            by_checker: dict[AclChecker | None, Invalidation] = {}
            keys_max = max(KEYS_MAX, _NAMES_MAX // max(len(self._held), 1))
            for client in clients:
                acl_checker = client.connection.settings.acl_checker
                if acl_checker not in by_checker:
                    by_checker[acl_checker] = _invalidation_of(keys, acl_checker, keys_max)
                yield client, by_checker[acl_checker]


def _invalidation_of(
    keys: list[bytes], acl_checker: AclChecker | None, keys_max: int
) -> Invalidation:
    due = Invalidation(keys_max)
    for key in keys:
        if acl_checker is None or acl_checker.may_read(key):
            due.add(client_name(key))
            if due.keys is None:
                break
    return due


def _held_bytes(prefixes: Sequence[bytes]) -> int:
    return sum(map(len, prefixes)) + _PREFIX_BYTES * len(prefixes)


def _check_overlaps(known: Sequence[bytes], prefixes: Sequence[bytes]) -> None:
    """Reject a prefix that starts with another, naming the same pair as Redis."""
    # In sorted order, all that start with a prefix follow it directly.
    overlapping: set[bytes] = set()
    shortest = None
    for prefix in sorted([*known, *prefixes]):
        if shortest is not None and prefix.startswith(shortest):
            overlapping.update((shortest, prefix))
        else:
            shortest = prefix
    for position, prefix in enumerate(prefixes):
        if prefix not in overlapping:
            continue
        for what, others in ("an existing", known), ("another provided", prefixes[position + 1 :]):
            for other in others:
                if prefix.startswith(other) or other.startswith(prefix):
                    first, second = (
                        text.decode("utf-8", "surrogateescape") for text in (prefix, other)
                    )
                    raise CommandError(
                        f"ERR Prefix '{first}' overlaps with {what} prefix '{second}'. "
                        "Prefixes for a single client must not overlap."
                    )
