"""Runs `clients/documents.py`, and compares its replies with the final document."""

from __future__ import annotations

import json

from tests.support.chaos.application import DefaultClients
from tests.support.chaos.retries import ask_leader
from tests.support.cluster.production import ProductionCluster

_WRITERS = ("redis-py-add", "redis-py-append", "redis-py-url-add", "redis-py-url-append")


class SharedDocument:
    """Starts clients that increment a number and append to an array in one JSON document."""

    def __init__(self, cluster: ProductionCluster, clients: DefaultClients) -> None:
        self._cluster, self._clients = cluster, clients
        cluster.wait_until_upgraded()
        ask_leader(cluster, [("JSON.SET", "document", "$", '{"count":0,"items":[]}')], at_once=1)
        # Most faults should hit a write in flight.
        clients.environment["PAUSE_MS"] = "2"
        clients.launch("documents.py")

    def wait_for_progress(self) -> None:
        self._clients.wait_for_progress(_WRITERS)

    def finish(self) -> tuple[bool, str]:
        """Stop the clients; return whether they counted exactly, and a summary.

        Each total must have been returned once, and each length must be its element's position.
        """
        clients = self._clients
        clients.finish(_WRITERS)
        document = json.loads(ask_leader(self._cluster, [("JSON.GET", "document")], at_once=1)[0])
        count, items, errors = document["count"], document["items"], clients.lines("errors")
        totals = sorted(map(int, clients.lines("totals")))
        lengths = sorted((int(at), item) for at, item in map(str.split, clients.lines("lengths")))
        is_exact = totals == list(range(1, count + 1)) and lengths == list(enumerate(items, 1))
        return is_exact and not errors, (
            f"JSON: {len(totals)} increments gave {count}, {len(lengths)} appends gave "
            f"{len(items)}, replies {'exact' if is_exact else 'wrong'}, errors: {errors[:3]}"
        )
