"""Planted bugs in caches, each with the story of `tests.support.sim.caches` that finds it."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from itertools import chain
from typing import Any

import pytest

from raftkv.kv import store
from raftkv.kv.apply import tentative
from raftkv.kv.catalog.databases import MARK
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands import caches
from raftkv.kv.commands.operation import Handler
from raftkv.kv.state.changed_keys import ChangedKeys
from raftkv.kv.state.entries import DEADLINE, MODIFY_REVISION, VALUE, Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.savepoints import Savepoint
from raftkv.kv.state.system.caches import CacheRules, Caches
from raftkv.kv.store import KvStore
from raftkv.replica.caches.seed import SeedProposal
from tests.support.sim.caches.rules import victims_of
from tests.support.sim.caches.stories import changing_caches, restore_caches
from tests.support.sim.planted.disasters import Bug, Plant, replacing

_SET = store._HANDLERS[Opcode.SET]
_CACHE_OF = CacheRules.cache_of
_ROLL_BACK = Savepoint.roll_back
_BEGIN_AGAIN = KvStore.begin_again
_FOLLOW = ChangedKeys.__init__


def _handling(opcode: Opcode, handler: Handler) -> Plant:
    @contextlib.contextmanager
    def plant() -> Iterator[None]:
        with pytest.MonkeyPatch.context() as patch:
            patch.setitem(store._HANDLERS, opcode, handler)
            yield

    return plant


def _evicting_with(mistake: Plant) -> Plant:
    """Plant a bug only while an EVICT is executed, so that the leader chooses as usual."""

    def evict(keyspace: Keyspace, command: Command) -> object:
        with mistake():
            return caches.evict(keyspace, command)

    return _handling(Opcode.EVICT, evict)


def _evict_now(keyspace: Keyspace, keys: list[bytes]) -> object:
    victims = [(key, entry[MODIFY_REVISION]) for key in keys if (entry := keyspace.held(key))]
    return caches.evict(keyspace, (Opcode.EVICT, *chain.from_iterable(victims)))


def _evict_any_revision(keyspace: Keyspace, command: Command) -> object:
    return _evict_now(keyspace, [key for key, _ in victims_of(command)])


def _any_cache(rules: CacheRules, key: bytes) -> bytes | None:
    has_rule = any(key.startswith(prefix) for prefix, _ in rules.scopes if prefix != MARK)
    return _CACHE_OF(rules, key) if has_rule else next(iter(rules.sizes), None)


def _cache_despite_keep(rules: CacheRules, key: bytes) -> bytes | None:
    return _CACHE_OF(CacheRules(rule for rule in rules if rule.bytes_max), key)


def _cache_in_any_database(rules: CacheRules, key: bytes) -> bytes | None:
    found = (cache for prefix, cache in rules.scopes if prefix != MARK and key.startswith(prefix))
    return next(found, None)


def _has_expired_fields(entry: Entry, now_ms: int) -> bool:
    return 0 < getattr(entry[VALUE], "due_ms", 0) <= now_ms


def _set_and_evict(keyspace: Keyspace, command: Command) -> object:
    result = _SET(keyspace, command)
    if 0 < keyspace.dataset.maxmemory < keyspace.dataset.used:
        _evict_now(keyspace, sorted(chain.from_iterable(keyspace.buckets))[:4])
    return result


def _idle_time(keyspace: Keyspace, command: Command) -> object:
    reads = keyspace.local.cache_reads
    return int(reads is None or command[1] not in reads.names)


def _roll_back_but_the_bound(savepoint: Savepoint) -> None:
    keyspace = savepoint._keyspace
    headroom_bytes = keyspace.system.caches.headroom_bytes
    _ROLL_BACK(savepoint)
    keyspace.dataset.set_headroom(headroom_bytes)


def _impose_own_file(seed: SeedProposal, held: KvStore, *_: Any) -> Command | None:
    missing = [rule for rule in seed._rules if rule not in held.caches.rules]
    return (int(Opcode.CACHE_ADD), *missing[0]) if missing and held.caches.had_rules else None


def _seed_again(keyspace: Keyspace, command: Command) -> object:
    keyspace.set_caches(keyspace.system.caches._replace(had_rules=False))
    return caches.seed_rules(keyspace, command)


def _forget_past_rules(keyspace: Keyspace, command: Command) -> object:
    result, left = caches.remove_rule(keyspace, command), keyspace.system.caches
    keyspace.set_caches(left._replace(had_rules=bool(left.rules)))
    return result


def _follow_only_the_history(changes: ChangedKeys, keyspace: Keyspace, **_: bool) -> None:
    _FOLLOW(changes, keyspace, with_leases=False)


def _begin_without_rules(held: KvStore, *arguments: Any) -> None:
    _BEGIN_AGAIN(held, *arguments)
    held._keyspace.set_caches(Caches())


_NOT_TRIED = replacing(tentative, IRREVERSIBLE=(*tentative.IRREVERSIBLE, Opcode.EVICT))

CACHE_BUGS: dict[str, Bug] = {
    "evict changed": Bug(
        "a victim stays if its modify revision has changed",
        _handling(Opcode.EVICT, _evict_any_revision),
        changing_caches, 0, "stale_victims_stay",
    ),
    "evict leased": Bug(
        "a victim stays if it has a lease",
        _evicting_with(replacing(Keyspace, lease_of=lambda *_: 0)),
        changing_caches, 0, "stale_victims_stay",
    ),
    "evict without rule": Bug(
        "nothing is evicted without a rule in force",
        _evicting_with(replacing(CacheRules, cache_of=_any_cache)),
        changing_caches, 0, "stale_victims_stay",
    ),
    "evict kept": Bug(
        "a keep rule wins over a cache with a shorter prefix",
        _evicting_with(replacing(CacheRules, cache_of=_cache_despite_keep)),
        changing_caches, 0, "stale_victims_stay",
    ),
    "evict in any database": Bug(
        "a rule of database 0 covers no key of another database",
        replacing(CacheRules, cache_of=_cache_in_any_database),
        changing_caches, 2, "stale_victims_stay",
    ),
    "evict expired": Bug(
        "an expired key is left to expiry",
        replacing(caches, awaits_expiry=_has_expired_fields),
        changing_caches, 0, "stale_victims_stay",
    ),
    "evict expired fields": Bug(
        "a hash with expired fields is left to expiry",
        replacing(caches, awaits_expiry=lambda one, ms: 0 < one[DEADLINE] <= ms),
        changing_caches, 0, "stale_victims_stay",
    ),
    "evict after dry run": Bug(
        "a dry run executes the evictions of its entry",
        _NOT_TRIED,
        changing_caches, 1, "scripts_see_earlier_evictions",
    ),
    "evict inside SET": Bug(
        "no other command evicts",
        _handling(Opcode.SET, _set_and_evict),
        changing_caches, 0, "no_key_just_goes",
    ),
    "swap into a cache": Bug(
        "SWAPDB is refused between databases with different rules",
        replacing(CacheRules, of_database=lambda *_: []),
        changing_caches, 0, "swaps_need_equal_rules",
    ),
    "idle time from recency": Bug(
        "logged results never depend on recency",
        _handling(Opcode.OBJECT_IDLETIME, _idle_time),
        changing_caches, 0, "the_log_decides_all_results",
    ),
    "headroom of a dry run": Bug(
        "a rollback restores the rules before it computes the bound",
        replacing(Savepoint, roll_back=_roll_back_but_the_bound),
        changing_caches, 2, "the_log_decides_the_headroom",
    ),
    "leader logs its rules": Bug(
        "an election never changes the rules",
        replacing(SeedProposal, _wanted=_impose_own_file),
        changing_caches, 0, "only_clients_change_rules",
    ),
    "late seed": Bug(
        "a file's rules have no effect if others are applied first",
        _handling(Opcode.CACHE_SEED, _seed_again),
        changing_caches, 2, "only_clients_change_rules",
    ),
    "seed after removal": Bug(
        "files do not seed a cluster whose rules were all removed",
        _handling(Opcode.CACHE_REMOVE, _forget_past_rules),
        changing_caches, 2, "only_clients_change_rules",
    ),
    "leases unnoticed": Bug(
        "the leader learns of keys that get or lose a lease",
        replacing(ChangedKeys, __init__=_follow_only_the_history),
        changing_caches, 0, "the_leader_counts_its_caches",
    ),
    "restore past an eviction": Bug(
        "a restore to a revision stops before the next eviction",
        _NOT_TRIED,
        restore_caches, 0, "archived_moments_can_be_restored",
    ),
    "rules dropped": Bug(
        "cache rules come back as they were",
        replacing(KvStore, begin_again=_begin_without_rules),
        restore_caches, 0, "a_new_cluster_has_the_restored_state",
    ),
}  # fmt: skip
