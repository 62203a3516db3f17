"""Searches under faults, in a cluster whose keys no other client's model has to predict."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from raftkv.kv import store
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica import search_runner
from raftkv.search import deletion, engine, indexer
from raftkv.search.transaction import Transaction
from tests.support.sim.cluster import SimCluster
from tests.support.sim.disasters.life import Mixture, Run, converge, start
from tests.support.sim.disasters.stories import suffer
from tests.support.sim.disasters.successor import ask
from tests.support.sim.faults.guard import RandomGuard
from tests.support.sim.mix import draw
from tests.support.sim.planted.registry import patched
from tests.support.sim.search.clients import SearchClients
from tests.support.sim.search.readers import SearchReaders
from tests.support.sim.search.record import CACHED
from tests.support.sim.search.scan import Query
from tests.support.sim.time_limits import ANSWER_MS, SNAPSHOT_ANSWER_MS

_GOALS = """
    after_flush after_expiry after_field_expiry after_lease_expiry after_eviction after_dry_run
    after_stopped_write after_snapshot after_restart after_rename after_swap after_trimming after_dd
    dd_keeps_changed dd_keeps_invalid finds_hash finds_json finds_unsorted finds_sorted
    finds_groups finds_nearest finds_within overtaken_by_writes in_transaction
    with_invalid_documents
"""
# What a sweep must have met.
SEARCH_GOALS = tuple(f"search_{name}" for name in _GOALS.split())
FAULTS_MS = 5000
_CALM_MS = 600
_CACHE_BYTES = 2000
_MIXTURES = (Mixture(3), Mixture(3), Mixture(2, 1), Mixture(2, 1, 1))


@contextmanager
def _scaled_down(dice: random.Random) -> Iterator[None]:
    """Shorten the slices, so that writes come between those of builds, searches and drops."""
    slice_cost, turn_cost = dice.choice([(40, 60), (150, 120), (3000, 500)])
    expired_keys = 1 if RandomGuard.patches_compiled_code else store.EXPIRE_SLICE_KEYS
    with (
        patched(engine, SLICE_COST=slice_cost),
        patched(search_runner, SLICE_COST=slice_cost, _WORK_MS_MAX=1, _SLICES_PER_MS=1),
        patched(indexer, _TURN_COST=turn_cost),
        patched(deletion, _KEYS_MAX=dice.choice([1, deletion._KEYS_MAX])),
        patched(store, EXPIRE_SLICE_KEYS=expired_keys),
    ):
        yield


def changing_documents(run: Run, faults_ms: float = FAULTS_MS) -> SimCluster:
    """Documents change and are searched before, during and after faults."""
    dice, mix = random.Random(f"indexes of seed {run.seed}"), draw(run.seed)
    mix = replace(mix, limits=replace(mix.limits, maxmemory=0))
    cluster = run.cluster(dice.choice(_MIXTURES).roles, mix)
    readers, admit, begin = SearchReaders(cluster), indexer.Indexer._admit, Transaction.begin

    def watched_admit(self, requests):
        readers.admitted(self.waiting)
        admit(self, requests)

    def watched_begin(self, state):
        readers.admitted(self.requests)
        return begin(self, state)

    with (
        _scaled_down(dice),
        patched(indexer.Indexer, _admit=watched_admit),
        patched(Transaction, begin=watched_begin),
    ):
        start(cluster)
        ask(cluster, [(int(Opcode.CACHE_ADD), db, CACHED, _CACHE_BYTES) for db in (0, 1)])
        with RandomGuard(run.seed).installed():
            clients = SearchClients(cluster, readers)
            cluster.run(_CALM_MS)
            suffer(run, cluster, faults_ms, changes_members=dice.random() < 0.5)
            clients.running = False
            converge(cluster)
            clients.running = True
            cluster.run(_CALM_MS)
            clients.running = False
        _finish(cluster, readers, dice)
    return cluster


def _finish(cluster: SimCluster, readers: SearchReaders, dice: random.Random) -> None:
    """Check that drops complete, and that every data node then serves every index."""
    record = readers.record

    def is_settled() -> bool:
        indexes = record.at(cluster.invariants.commit_index).indexes
        return all(one.dropped_at is None for one in indexes.values())

    cluster.run_until(
        cluster.owes_nothing, SNAPSHOT_ANSWER_MS, invariant="every_request_is_answered"
    )
    converge(cluster)
    cluster.run_until(is_settled, ANSWER_MS, invariant="drops_complete")
    refused = cluster.noted["search_refused"]
    for node in cluster.data_nodes():
        for name in node.replica.store.indexes:
            readers.read(node, name, Query.drawn(dice))
    cluster.run_until(cluster.owes_nothing, ANSWER_MS, invariant="every_request_is_answered")
    record.require(cluster.noted["search_refused"] == refused, "a_healed_cluster_searches")
    record.require("search_failed" not in cluster.events, "searches_do_not_fail", "search_failed")
