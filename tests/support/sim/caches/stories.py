"""The stories of caches; `tests.support.sim.disasters.run --caches` tells them."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from raftkv.config.cache_rules import CacheRule
from raftkv.kv import store
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.state.system import caches
from raftkv.replica.caches import evictor, index
from raftkv.replica.writes import headroom
from tests.support.sim.caches.audit import Audit
from tests.support.sim.caches.clients import KEYS, CacheClients, some_rules
from tests.support.sim.caches.rules import KEEP
from tests.support.sim.cluster import SimCluster
from tests.support.sim.disasters.ledger import DAY_MS, Ledger
from tests.support.sim.disasters.life import Mixture, Run, await_leader, converge
from tests.support.sim.disasters.role_checks import RoleChecks
from tests.support.sim.disasters.stories import back_up_and_restore, suffer
from tests.support.sim.disasters.successor import ask
from tests.support.sim.faults.guard import RandomGuard
from tests.support.sim.faults.versions import Versions
from tests.support.sim.mix import KIB, draw
from tests.support.sim.time_limits import SNAPSHOT_ANSWER_MS

# A victim counts under a reason only if nothing else protects it. All but the forged ones are the
# leaders' own choice.
CACHE_GOALS = (
    "victims_evicted", "victims_gone", "victims_changed", "victims_leased", "victims_expired",
    "forged_victims_with_expired_fields", "victims_kept", "victims_without_rule",
    "forged_victims_in_another_database", "rules_changed", "rules_seeded", "rules_not_seeded",
    "swaps_of_caches", "headroom_withdrawn", "turns_with_waiting_writes",
    "scripts_see_earlier_evictions", "caches_end_within_their_size", "restored_across_evictions",
)  # fmt: skip
_MIXTURES = (Mixture(3), Mixture(3), Mixture(2, 1), Mixture(2, 1, 1), Mixture(3, 0, 1))
_REST_MS = 1000
_LEASE = 10**9


def _scale_down(patch: pytest.MonkeyPatch, dice: random.Random) -> None:
    """Lower limits that a few dozen keys would never reach."""
    patch.setattr(store, "EXPIRE_SLICE_KEYS", dice.choice([1, 1, store.EXPIRE_SLICE_KEYS]))
    patch.setattr(index, "SCAN_SLICE_KEYS", dice.choice([2, index.SCAN_SLICE_KEYS]))
    patch.setattr(evictor, "VICTIMS_MAX", dice.choice([2, evictor.VICTIMS_MAX]))
    if dice.random() < 0.5:
        patch.setattr(caches, "HEADROOM_BYTES", 16 * KIB)
        patch.setattr(headroom, "_SHARED_BYTES", 8 * KIB)
        patch.setattr(headroom, "_RESERVED_BYTES", 4 * KIB)
        patch.setattr(headroom, "_SMALL_BYTES", KIB)


def _cluster(run: Run, dice: random.Random) -> SimCluster:
    """Return a cluster in which each node has other rules and another `maxmemory` in its file."""
    mixture = dice.choice(_MIXTURES)
    cluster = run.cluster(mixture.roles, draw(run.seed))
    if mixture == Mixture(3):
        cluster.versions = Versions(run.seed)
    for node in cluster.network.nodes.values():
        rules = sorted(CacheRule(*name, size) for name, size in some_rules(dice).items())
        limits = replace(node.config.limits, maxmemory=dice.choice([0, 6, 9, 12]) * KIB)
        node.config = replace(node.config, caches=tuple(rules), limits=limits)
    return cluster


def changing_caches(run: Run) -> None:
    """Caches overflow and their rules change, under all faults and then without any."""
    dice, guard = random.Random(f"caches of seed {run.seed}"), RandomGuard(run.seed)
    with pytest.MonkeyPatch.context() as patch, guard.installed():
        _scale_down(patch, dice)
        cluster = _cluster(run, dice)
        RoleChecks(cluster)
        clients = CacheClients(cluster)
        audit = Audit(cluster, clients.sent, caches.HEADROOM_BYTES)
        cluster.start()
        cluster.run(1000)
        cluster.versions.upgrade_all(cluster.nodes.values())
        # No node is downgraded from here on.
        cluster.versions = Versions(0)
        cluster.run(200)
        await_leader(cluster)
        clients.reconfigures = True
        suffer(run, cluster, 6000, changes_members=dice.random() < 0.5)
        _rest(cluster, clients, audit)
        for _ in range(2):
            for reconfigures in (True, False):
                clients.running, clients.reconfigures = True, reconfigures
                cluster.run(600)
            _rest(cluster, clients, audit)
        # These change the caches without leaving a trace in the history.
        grant = (int(Opcode.LEASE_GRANT), DAY_MS, _LEASE, 10**6)
        for words in ((Opcode.LEASE_ATTACH, _LEASE, len(KEYS)), (Opcode.LEASE_DETACH,)):
            ask(cluster, [grant, (*map(int, words), *KEYS)])
            _rest(cluster, clients, audit)
        cluster.run_until(
            cluster.owes_nothing, SNAPSHOT_ANSWER_MS, invariant="every_request_is_answered"
        )
    run.counts += audit.counts


def _rest(cluster: SimCluster, clients: CacheClients, audit: Audit) -> None:
    clients.running = False
    converge(cluster)
    cluster.run(_REST_MS)
    converge(cluster)
    audit.check_sizes(cluster.leader())


class _CacheLedger(Ledger):
    """Also fills caches and changes their rules. No rule covers a receipt."""

    def _command(self) -> Command:
        dice = self._dice
        choice, prefix = dice.random(), dice.choice([b"key", b"key1", b"key2"])
        if choice < 0.15:
            return (int(Opcode.CACHE_ADD), 0, prefix, dice.choice([KEEP, KIB, KIB, 2 * KIB]))
        if choice < 0.18:
            return (int(Opcode.CACHE_REMOVE), 0, prefix)
        if choice < 0.7:
            return (int(Opcode.SET), prefix + b"%d" % dice.randrange(5), self._unique().ljust(100))
        return super()._command()


def restore_caches(run: Run) -> None:
    """Moments before and after evictions are restored, and the new clusters go on evicting."""
    run.ledger_class = _CacheLedger
    back_up_and_restore(run)


def with_caches(run: Run) -> None:
    changing_caches(run)
    restore_caches(run)
