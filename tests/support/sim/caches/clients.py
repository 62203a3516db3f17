"""Clients that overfill caches, change their rules, and get in the way of evictions.

There are few keys, so that a victim has often changed by the time its eviction is applied. Apply
must not trust a leader's choice, so these clients also forge evictions of any key.
"""

from __future__ import annotations

import random
from collections import Counter

from raftkv.config.schema import Limits
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.catalog.request_keys import qualify
from raftkv.kv.state.entries import MODIFY_REVISION
from raftkv.kv.store import KvStore
from raftkv.server.commands.registry import standard_commands
from tests.support.sim.caches.rules import KEEP, Name
from tests.support.sim.clients.read_levels import read_at_some_level
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode

DATABASES = (0, 1, 2)
PREFIXES = (b"", b"c:", b"c:lock", b"c:lock:old")
NAMES = (
    *(b"c:%d" % number for number in range(6)),
    *(b"c", b"c:lock", b"c:lock:1", b"c:lock:old1", b"c:lock:old2", b"job"),
)
KEYS = tuple(prefix_of(db) + name for db in DATABASES for name in NAMES)
SIZES = (KEEP, KEEP, 1024, 1024, 1500, 2500, 100_000)
# The script's SET shows in the log how many of `NAMES` it saw.
SEEN = b"seen"
SCRIPT = b"""
redis.call('SET', KEYS[1], redis.call('EXISTS', unpack(ARGV)))
return redis.pcall('APPEND', KEYS[2], '.')"""
_TABLE = standard_commands()
_LIMITS = Limits()


def parsed(db: int, *words: bytes | str | int) -> Command:
    request = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    request = qualify(request, db) if db else request
    return _TABLE.resolve(request).parse(request, _LIMITS)


def some_rules(dice: random.Random) -> dict[Name, int]:
    return {(dice.choice(DATABASES), dice.choice(PREFIXES)): dice.choice(SIZES) for _ in range(5)}


class CacheClients:
    """Sends bursts of requests while `running`.

    Attributes:
        reconfigures: Whether to change rules and flush. Both make the leader count its caches anew.
        sent: The changes of rules and the forged evictions.
    """

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._dice = random.Random(f"cache clients of seed {cluster.world.seed}")
        self._lease, self._forged_at = 1, 0
        self.running, self.reconfigures = True, False
        self.sent: Counter[Command] = Counter()
        cluster.turn_listeners.append(self._forge_during_expiry)
        self._act()

    def _act(self) -> None:
        cluster, dice = self._cluster, self._dice
        cluster.world.after(dice.uniform(0, 3 if dice.random() < 0.9 else 300), self._act)
        for node in list(cluster.nodes.values()):
            if self.running and node.alive and not node.is_frozen and not node.is_witness:
                node.guarded(lambda node=node: self._ask(node))

    def _ask(self, node: SimNode) -> None:
        dice, replica = self._dice, node.replica
        if dice.random() < 0.1:
            read = (int(Opcode.MGET), *dice.sample(KEYS, 3))
            read_at_some_level(node, [read], SimCompletion(lambda *_: None, asked=node))
        if not replica.is_leader:
            return
        kinds = {self._write: 60, self._expire: 10, self._lease_keys: 10, self._move: 6}
        kinds |= {self._script: 6, self._forge: 4, self._reconfigure: 5 * self.reconfigures}
        (kind,) = dice.choices(list(kinds), kinds.values())
        if commands := kind(dice.choice(DATABASES), replica.store):
            replica.writes.propose(commands, SimCompletion(lambda *_: None, node, asked=node))

    def _write(self, db: int, _store: KvStore) -> list[Command]:
        dice, commands = self._dice, []
        for name in dice.sample(NAMES, dice.randrange(1, 5)):
            value = bytes(dice.choice([1, 1, 20, 200]))
            requests = [("SET", name, value)] * 5 + [("APPEND", name, "."), ("DEL", name)]
            commands.append(parsed(db, *dice.choice([*requests, ("HSET", name, "a", value)])))
            if dice.random() < 0.05:
                commands += [parsed(db, "GET", name), parsed(db, "OBJECT", "IDLETIME", name)]
        return commands

    def _expire(self, db: int, _store: KvStore) -> list[Command]:
        """Let many keys or fields expire together, about when the leader evicts them."""
        dice, commands = self._dice, []
        ttl_ms, of_fields = dice.choice([2, 5, 10, 30]), dice.random() < 0.6
        for name in dice.sample(NAMES, 8):
            if of_fields:
                commands += [parsed(db, "DEL", name), parsed(db, "HSET", name, "a", 1, "b", 2)]
                commands += [parsed(db, "HPEXPIRE", name, ttl_ms, "FIELDS", 1, "a")]
            else:
                commands += [parsed(db, "SET", name, 1, "PX", ttl_ms)]
        return commands

    def _lease_keys(self, db: int, _store: KvStore) -> list[Command]:
        dice = self._dice
        keys = [prefix_of(db) + name for name in dice.sample(NAMES, 6)]
        choice = dice.random()
        if choice < 0.4:
            return [(int(Opcode.LEASE_DETACH), *keys)]
        if choice < 0.5:
            return [(int(Opcode.LEASE_REVOKE), self._lease)]
        self._lease += 1
        return [
            (int(Opcode.LEASE_GRANT), dice.choice([100, 10**7]), self._lease, 10**6),
            (int(Opcode.LEASE_ATTACH), self._lease, 100, *keys),
        ]

    def _move(self, db: int, _store: KvStore) -> list[Command]:
        dice = self._dice
        other, names = dice.choice([one for one in DATABASES if one != db]), dice.sample(NAMES, 2)
        requests = [("RENAME", *names), ("MOVE", names[0], other), ("SWAPDB", db, other)]
        return [parsed(db, *dice.choice(requests))]

    def _script(self, db: int, _store: KvStore) -> list[Command]:
        return [parsed(db, "EVAL", SCRIPT, 2, SEEN, self._dice.choice(NAMES), *NAMES)]

    def _forge(self, _db: int, store: KvStore) -> list[Command]:
        return self._eviction(self._dice.sample(KEYS, 8), store)

    def _forge_during_expiry(self, node: SimNode) -> None:
        """Try to evict keys that expiry has not reached yet."""
        store = node.replica.store
        if (
            node.replica.is_leader
            and store.status.is_expiring
            and store.revision != self._forged_at
        ):
            self._forged_at = store.revision
            due = [*store._keyspace.due_keys(store.log_time_ms, with_fields=True)]
            if len(due) > 2:
                commands = self._eviction(sorted(set(due)), store)
                node.replica.writes.propose(commands, SimCompletion(lambda *_: None))

    def _eviction(self, keys: list[bytes], store: KvStore) -> list[Command]:
        held = [(key, store.held(key)) for key in keys]
        victims = [(key, entry[MODIFY_REVISION] if entry else 0) for key, entry in held]
        command = (int(Opcode.EVICT), *(word for victim in victims for word in victim))
        self.sent[command] += 1
        return [command]

    def _reconfigure(self, db: int, store: KvStore) -> list[Command]:
        dice = self._dice
        add, remove = int(Opcode.CACHE_ADD), int(Opcode.CACHE_REMOVE)
        removals = [(remove, one.db, one.prefix) for one in store.caches.rules]
        prefix, size, choice = dice.choice(PREFIXES), dice.choice(SIZES), dice.random()
        if choice < 0.06:
            return [parsed(db, dice.choice(["FLUSHDB", "FLUSHALL"]))]
        if choice < 0.14:
            # As if a leader had proposed its file's rules just after a client's.
            return [(int(Opcode.CACHE_SEED), db, prefix, size)]
        if choice < 0.21:
            commands = removals
        elif choice < 0.3 and removals:
            commands = [dice.choice(removals)]
        elif choice < 0.45:
            commands = [(add, one.db, one.prefix, dice.choice(SIZES)) for one in store.caches.rules]
        else:
            commands = [(add, one, prefix, size) for one in dice.choice([[db], DATABASES])]
        self.sent.update(commands)
        # A script makes the leader try these commands and roll them back.
        return commands + self._script(db, store) * (dice.random() < 0.4)
