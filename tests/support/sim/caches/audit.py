"""Checks that only keys that may be evicted ever go, and that only clients change the rules.

The audit replays the committed log on a store of its own, whose state hash the nodes must share.
It compares the keys before and after each command, and judges by the model in `rules`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container

from raftkv.kv.apply.transactions import commands_inside
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.commands.operation import Handler
from raftkv.kv.state.entries import DEADLINE, MODIFY_REVISION, VALUE
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.memory_accounting import UNLIMITED, bytes_of
from raftkv.kv.store import KvStore
from raftkv.replica.replay import replay_entry
from tests.support.sim.caches.clients import KEYS, NAMES
from tests.support.sim.caches.rules import Name, Rules, split, victims_of
from tests.support.sim.cluster import SimCluster, SimNode, Violation
from tests.support.sim.disasters.timeline import State, Timeline
from tests.support.sim.observed_store import observe

EVICTED = "evicted"


class Audit:
    """Follows a cluster from its first entry.

    Attributes:
        counts: What became of the victims, and other events.
    """

    def __init__(self, cluster: SimCluster, sent: Counter[Command], headroom_bytes: int) -> None:
        self._checks = cluster.invariants.checks
        self._timeline = Timeline(cluster, State())
        self._sent, self._logged = sent, Counter[Command]()
        self._headroom_bytes = headroom_bytes
        self._store = KvStore()
        self._keyspace = self._store._keyspace
        observe(self._store, set(Opcode), self._execute)
        self._rules, self._is_full = Rules(), False
        # The deadline of each key and that of its lease, as last seen.
        self._ends: dict[bytes, tuple[int, int]] = {}
        self._by_index = [self._expected()]
        self.counts: Counter[str] = Counter()
        cluster.turn_listeners.append(self._turned)

    def _require(self, holds: object, invariant: str, *details: object) -> None:
        self._checks[invariant] += 1
        if not holds:
            text = " ".join(map(str, details))
            raise Violation(f"after entry {self._store.applied_index}: {text}", invariant=invariant)

    # ------------------------------------------------------------------ nodes

    def _expected(self) -> tuple[Rules, int, bytes]:
        maxmemory = self._store.dataset.maxmemory
        has_headroom = any(self._rules.sizes.values()) and not self._is_full
        bound = maxmemory + self._headroom_bytes * has_headroom if maxmemory else UNLIMITED
        return self._rules, bound, self._store.state_hash

    def _turned(self, node: SimNode) -> None:
        """Check a node, which may have loaded a snapshot or rolled back a dry run."""
        store = node.replica.store
        self.counts["turns_with_waiting_writes"] += bool(node.replica.writes.headroom._waiting)
        for index in range(self._store.applied_index + 1, store.applied_index + 1):
            replay_entry(self._store, (index, 0), self._timeline.committed_record(index), ())
            self._account()
            self._by_index.append(self._expected())
        rules, bound, state_hash = self._by_index[store.applied_index]
        found, limit = Rules.of(store), store._keyspace.dataset.bound
        self._require(found == rules, "only_clients_change_rules", node.name, found, rules)
        self._require(limit == bound, "the_log_decides_the_headroom", node.name, limit, bound)
        self._require(store.state_hash == state_hash, "the_log_decides_all_results", node.name)

    # ------------------------------------------------------------------ commands

    def _execute(self, handler: Handler, keyspace: Keyspace, command: Command) -> object:
        # Expiry and runs of SETs need no handler.
        self._account()
        opcode = command[0]
        if opcode == Opcode.EVICT:
            return self._evict(handler, command)
        if opcode == Opcode.SCRIPTED:
            self._check_script(command)
        self.counts["swaps_asked"] += opcode == Opcode.SWAPDB
        result = handler(keyspace, command)
        removed: Container[bytes] = ()
        match command:
            case (Opcode.DEL | Opcode.RENAME | Opcode.MOVE, key, *_):
                removed = (key,)
            case (Opcode.FLUSH, *databases):
                removed = [key for key in KEYS if not databases or split(key)[0] in databases]
            case (Opcode.SWAPDB, *databases) if result == OK:
                one, other = map(self._rules.of_database, databases)
                self._require(one == other, "swaps_need_equal_rules", one, other)
                self.counts["swaps_of_caches"] += bool(one)
                removed = [key for key in KEYS if split(key)[0] in databases]
            case (Opcode.CACHE_ADD | Opcode.CACHE_REMOVE, *_):
                self._logged[command] += 1
                is_asked = self._logged[command] <= self._sent[command]
                self._require(is_asked, "only_clients_change_rules", command)
                self.counts["rules_changed"] += 1
            case (Opcode.CACHE_SEED, *_):
                self.counts["rules_seeded" if self._rules.takes_seed else "rules_not_seeded"] += 1
            case (Opcode.CACHE_FULL, is_full):
                self._is_full = bool(is_full)
                self.counts["headroom_withdrawn"] += is_full
        self._rules = self._rules.after(command)
        self._is_full &= any(self._rules.sizes.values())
        self._account(removed)
        return result

    def _ends_of(self, key: bytes) -> tuple[int, int]:
        keyspace = self._keyspace
        lease = keyspace.leases.held.get(keyspace.lease_of(key))
        return keyspace.held(key)[DEADLINE] or UNLIMITED, lease.deadline_ms if lease else UNLIMITED

    def _has_expired(self, ends: tuple[int, int]) -> bool:
        return ends[0] <= self._store.log_time_ms or ends[1] <= self._store.lease_time_ms

    def _account(self, removed: Container[bytes] = ()) -> None:
        """Check that each key that is gone since the last call has expired or is in `removed`."""
        before = self._ends
        self._ends = {key: self._ends_of(key) for key in filter(self._keyspace.held, KEYS)}
        for key, ends in before.items():
            if key not in self._ends:
                self._require(key in removed or self._has_expired(ends), "no_key_just_goes", key)

    def _fate(self, key: bytes, revision: int) -> str:
        """Return `EVICTED`, or the one reason why a victim must stay."""
        entry, now_ms = self._store.held(key), self._store.log_time_ms
        if entry is None:
            return "gone"
        has_rule = self._rules.rule_of(key) is not None
        covers_all = self._rules.sizes.get((0, b""))
        reasons = {
            "changed": entry[MODIFY_REVISION] != revision,
            "leased": self._keyspace.lease_of(key),
            "expired": 0 < entry[DEADLINE] <= now_ms,
            "with_expired_fields": 0 < getattr(entry[VALUE], "due_ms", 0) <= now_ms,
            "kept": has_rule and not self._rules.is_cached(key),
            "in_another_database" if covers_all else "without_rule": not has_rule,
        }
        found = [reason for reason, holds in reasons.items() if holds] or [EVICTED]
        return found[0] if len(found) == 1 else "with_several_reasons"

    def _evict(self, handler: Handler, command: Command) -> object:
        store, revision = self._store, self._store.revision
        fates = [(key, store.held(key), self._fate(key, seen)) for key, seen in victims_of(command)]
        result = handler(self._keyspace, command)
        evicted = [key for key, _, fate in fates if fate == EVICTED]
        for key, entry, fate in fates:
            self.counts[f"{'forged_' * (command in self._sent)}victims_{fate}"] += 1
            if fate != EVICTED:
                self._require(store.held(key) is entry, "stale_victims_stay", key, fate)
        is_exact = (result, store.revision) == (len(evicted), revision + bool(evicted))
        is_exact &= not any(map(store.held, evicted))
        self._require(is_exact, "victims_go_in_one_revision", command, result)
        self._account(evicted)
        return result

    def _check_script(self, command: Command) -> None:
        for _, key, seen in (one for one in commands_inside(command) if one[0] == Opcode.SET):
            ends = (self._ends.get(prefix_of(split(key)[0]) + name) for name in NAMES)
            live = sum(not self._has_expired(one) for one in ends if one)
            self._require(int(seen) == live, "scripts_see_earlier_evictions", seen, live)

    # ------------------------------------------------------------------ at rest

    def _usage(self) -> tuple[Counter[Name], Counter[Name]]:
        """Return the bytes and the number of the evictable keys of each cache."""
        used, keys = Counter[Name](), Counter[Name]()
        for key, entry, lease in self._store.entries():
            if self._rules.is_cached(key) and not lease:
                used[self._rules.rule_of(key)] += bytes_of(key, entry[VALUE], entry[DEADLINE])
                keys[self._rules.rule_of(key)] += 1
        return used, keys

    def check_sizes(self, leader: SimNode) -> None:
        """Check a cluster that has had neither faults nor writes for a while."""
        (used, keys), sizes = self._usage(), self._rules.sizes
        for name in used:
            self._require(used[name] <= sizes[name], "caches_end_within_their_size", used, sizes)
        excess = self._store.dataset.used - (self._store.dataset.maxmemory or UNLIMITED)
        self._require(excess <= 0 or not used, "caches_yield_to_other_data", used, excess)
        if any(sizes.values()):
            self._require(self._is_full == (excess > 0), "headroom_is_for_caches", excess)
        for one in leader.replica.status().caches:
            counted = used[one.db, one.prefix], keys[one.db, one.prefix]
            is_true = not one.bytes_max or (one.used_bytes, one.keys) == counted
            self._require(is_true, "the_leader_counts_its_caches", one, counted)
