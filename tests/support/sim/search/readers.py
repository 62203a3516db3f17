"""Sends FT.SEARCH, FT.INFO and FT._LIST, and compares each reply with a scan of the record.

A reply must show the state in which `Indexer._admit` took its request, or in which its
transaction began. Leaders are asked linearizably. Other nodes are asked without a read barrier, to
check the indexes that they keep.
"""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any

import hiredis

from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.replica.reads.expiry import CANNOT_EXPIRE
from raftkv.seams import Failure
from raftkv.search.requests import Postponed, Reader, Request
from raftkv.types import Term
from tests.support.kv.commands import command, multi
from tests.support.sim.clients.expiry import GRACE_MS, LeaderClocks
from tests.support.sim.clients.read_levels import read_at_some_level
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode
from tests.support.sim.faults.guard import STOPPED
from tests.support.sim.search.record import Record
from tests.support.sim.search.scan import Document, Index, Query, as_dict

NAMES = (b"first", b"second", b"third")
EQUALS_SCAN = "searches_equal_a_scan"
_LATE = ("NOTAPPLIED the index", "ERR Timeout limit", CANNOT_EXPIRE.message, STOPPED.message)
_MISSING = ("no such index", "Unknown index name")


@dataclass
class _Read:
    """FT.SEARCH, or without a query FT.INFO.

    Attributes:
        floor: The entry that it must see; None unless it is linearizable.
        admitted_at: The entry that it does see.
    """

    node: SimNode
    name: bytes
    query: Query | None
    floor: int | None
    term: Term
    sent_ms: float
    admitted_at: int = 0
    is_in_transaction: bool = False


class SearchReaders:
    """Also counts the situations in which searches were checked, as `search_...`.

    Attributes:
        events: What has happened to each node since its last checked search.
    """

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._dice = random.Random(f"searches of seed {cluster.world.seed}")
        self.record = Record(cluster)
        self._require = self.record.require
        self._clocks = LeaderClocks(cluster)
        # Each read or transaction has a user name of its own.
        self._reads: dict[bytes, list[_Read]] = {}
        self._checked_at: dict[bytes, int] = {}
        self._turned_at: dict[str, int] = {}
        self.events: defaultdict[str, set[str]] = defaultdict(set)
        cluster.turn_listeners.append(self._turned)
        cluster.crash_listeners.append(lambda node: self.events[node.name].add("restart"))
        cluster.invariants.step_listeners.append(
            lambda node, ready: ready.install and self.events[node.name].add("snapshot")
        )

    def admitted(self, requests: Iterable[Request]) -> None:
        for request in requests:
            for read in self._reads[request.reader.user_name]:
                read.admitted_at = read.node.replica.store.applied_index

    def _turned(self, node: SimNode) -> None:
        """Search in the short time for which a store holds what has expired."""
        index = node.replica.store.applied_index
        if self._turned_at.get(node.name) != index:
            self._turned_at[node.name] = index
            if self.record.at(index).expired and self._dice.random() < 0.4:
                self.read(node, self._dice.choice(NAMES), Query.drawn(self._dice))

    def read_any(self, node: SimNode) -> None:
        dice = self._dice
        if dice.random() < 0.05:
            completion = SimCompletion(
                partial(self._listed, node, self._cluster.floors.now), asked=node
            )
            read_at_some_level(node, [command("FT._LIST")], completion)
        elif dice.random() < 0.15:
            self._read_together(node, [dice.choice(NAMES) for _ in range(3)])
        else:
            query = Query.drawn(dice) if dice.random() < 0.9 else None
            self.read(node, dice.choice(NAMES), query, linearizable=node.replica.is_leader)

    def read(
        self, node: SimNode, name: bytes, query: Query | None, *, linearizable: bool = False
    ) -> None:
        cluster, user = self._cluster, b"reader%d" % len(self._reads)
        floor = cluster.floors.now if linearizable else None
        read = _Read(node, name, query, floor, node.replica.term, cluster.world.now_ms)
        self._reads[user] = [read]
        words = ("FT.INFO", name) if query is None else query.request(name)
        request = (*command(*words), Reader(2, None, user, None))
        completion = SimCompletion(partial(self._answered, read), asked=node)
        node.replica.reads.read_sliced(request, completion, linearizable=linearizable)

    def _read_together(self, node: SimNode, names: list[bytes]) -> None:
        cluster, user, replica = self._cluster, b"reader%d" % len(self._reads), node.replica
        sent = cluster.floors.now if replica.is_leader else None, replica.term, cluster.world.now_ms
        reads = self._reads[user] = [
            _Read(node, name, Query.drawn(self._dice), *sent, is_in_transaction=True)
            for name in names
        ]

        def answered(results: Any, failure: Failure | None) -> None:
            for position, read in enumerate(reads):
                is_list = failure is None and isinstance(results[0], list)
                self._answered(read, [results[0][position]] if is_list else results, failure)

        searches = multi(*(command(*read.query.request(read.name)) for read in reads))
        request = (*searches, Reader(2, None, user, None))
        completion = SimCompletion(answered, asked=node)
        replica.reads.read_sliced(request, completion, linearizable=replica.is_leader)

    # ------------------------------------------------------------------ replies

    def _check_floor(self, node: SimNode, at: int, floor: int | None) -> None:
        if floor is not None:
            self._require(at >= floor, "searches_are_linearizable", node.name, at, "misses", floor)
            self._cluster.floors.note(at)

    def _listed(self, node: SimNode, floor: int, results: Any, failure: Failure | None) -> None:
        if failure is None and results != [STOPPED]:
            self._check_floor(node, at := node.replica.store.applied_index, floor)
            names = sorted(self.record.at(at).indexes)
            self._require(results == [names], "indexes_follow_the_log", node.name, results, names)

    def _answered(self, read: _Read, results: Any, failure: Failure | None) -> None:
        node, reply = read.node, results and results[0]
        reply = reply.error if isinstance(reply, Postponed) else reply
        error = reply.message if isinstance(reply, ErrorReply) else ""
        is_unready = reply and not error and not read.query and as_dict(reply)["indexing"]
        if failure is not None or error.startswith(_LATE) or is_unready:
            self._cluster.note("search_refused")
            return
        self._require(not error or error.endswith(_MISSING), "searches_do_not_fail", read, error)
        at = node.replica.store.applied_index
        at = at if error and not read.is_in_transaction else read.admitted_at
        self._check_floor(node, at, read.floor)
        state, subject = self.record.at(at), f"{node.name} at entry {at}: {read.name}"
        index = state.indexes.get(read.name)
        self._require((index is None) == bool(error), "indexes_follow_the_log", subject, reply)
        if index is None:
            return
        documents = index.covered(state.documents)
        self._check_deadlines(read, documents)
        valid = sum(one.is_valid for one in documents)
        if read.query is None:
            shown = [as_dict(reply)[name] for name in ("num_docs", "hash_indexing_failures")]
            counts = [valid, len(documents) - valid]
            self._require(shown == counts, "index_counts_equal_a_scan", subject, shown, counts)
            return
        parser = hiredis.Reader()
        parser.feed(data := b"".join(reply))
        self._cluster.world.note(data)
        shown, found = read.query.shown(parser.gets()), read.query.expected(documents)
        details = subject, read.query.request(read.name), "returns", shown, "instead of", found
        self._require(shown == found, EQUALS_SCAN, *details)
        self._count(read, index, has_results=bool(found[1]), has_invalid=valid < len(documents))

    def _check_deadlines(self, read: _Read, documents: list[Document]) -> None:
        """Log time stands still without entries, so judge by the leader's clocks too."""
        if read.floor is None or read.term != read.node.replica.term:
            return
        for of_leases in (False, True):
            clock_ms = self._clocks.at_least_ms(read.term, read.sent_ms, of_leases=of_leases)
            late = [one for one in documents if one.ends_ms[of_leases] + GRACE_MS < clock_ms]
            self._require(not late, "searches_do_not_see_expired_keys", read.node.name, late)

    def _count(self, read: _Read, index: Index, *, has_results: bool, has_invalid: bool) -> None:
        at, last = read.admitted_at, self._checked_at.get(read.name, 0)
        self._checked_at[read.name] = max(at, last)
        events = self.events.pop(read.node.name, set())
        for state in map(self.record.at, range(last + 1, at + 1)):
            events |= {event for event, one in state.events if index.covered({one.key: one})}
        names = {f"after_{event}" for event in events}
        for key, what in self.record.at(at).expired.items():
            if key.startswith(index.prefixes):
                names.add(f"with_expired_{what}")
        if has_results:
            names |= {f"finds_{read.query.kind}", f"finds_{index.key_type.lower()}"}
        if has_results and read.query.is_grouped:
            names.add("finds_groups")
        if has_results and read.is_in_transaction:
            names.add("in_transaction")
        if has_invalid:
            names.add("with_invalid_documents")
        now = self.record.at(read.node.replica.store.applied_index)
        if index.covered(now.documents) != index.covered(self.record.at(at).documents):
            names.add("overtaken_by_writes")
        for name in sorted(names):
            self._cluster.note(f"search_{name}")
