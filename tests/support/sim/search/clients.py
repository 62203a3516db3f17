"""Clients that create and drop indexes, and change a few documents in every way."""

from __future__ import annotations

import json
import random
from functools import partial
from typing import Any

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.store import KvStore
from raftkv.seams import Failure
from tests.support.kv.commands import grant, multi
from tests.support.sim.caches.clients import parsed
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode
from tests.support.sim.faults.guard import STOPPED
from tests.support.sim.search.readers import NAMES, SearchReaders
from tests.support.sim.search.record import CACHED, KEYS
from tests.support.sim.search.scan import FIELDS, Index, in_hash, some_value

_PREFIXES = ((b"",), (b"",), (b"a",), (b"a:", CACHED), (b"a", b"ab:", CACHED))
_SCRIPT = b"redis.call('DEL', KEYS[1], KEYS[2]) return redis.call('HSET', KEYS[1], 'n', 1)"
_TTLS_MS = (5, 20, 100)


class SearchClients:
    """Sends bursts of writes and reads while `running`."""

    def __init__(self, cluster: SimCluster, readers: SearchReaders) -> None:
        self._cluster, self._readers = cluster, readers
        self._dice = random.Random(f"documents of seed {cluster.world.seed}")
        self._lease = 0
        self.running = True
        self._act()

    def _act(self) -> None:
        cluster, dice = self._cluster, self._dice
        cluster.world.after(dice.uniform(0, 8 if dice.random() < 0.8 else 250), self._act)
        for node in list(cluster.nodes.values()):
            if self.running and node.alive and not node.is_frozen and not node.is_witness:
                node.guarded(partial(self._ask, node))

    def _ask(self, node: SimNode) -> None:
        dice, replica = self._dice, node.replica
        if dice.random() < (0.6 if replica.is_leader else 0.15):
            self._readers.read_any(node)
        if not replica.is_leader or dice.random() < 0.2:
            return
        kinds = {self._replace: 30, self._edit: 15, self._move: 12, self._expire: 12}
        kinds |= {self._transact: 8, self._trim: 5, self._drop: 4, self._flush: 2, self._alias: 4}
        kinds[self._create] = 60 * (len(NAMES) - len(replica.store.indexes))
        commands = dice.choices(list(kinds), kinds.values())[0](replica.store)
        if dice.random() < 0.15:
            # A script makes the leader try these commands and roll them back.
            commands.append(parsed(0, "EVAL", _SCRIPT, 2, *dice.sample(KEYS, 2)))
        completion = SimCompletion(partial(self._written, node, commands[-1]), node, asked=node)
        replica.writes.propose(commands, completion)

    def _written(self, node: SimNode, last: Command, results: Any, failure: Failure | None) -> None:
        if failure is None:
            self._cluster.floors.note(node.replica.store.applied_index)
            if last[0] == Opcode.EVAL:
                self._readers.events[node.name].add("dry_run")
            if STOPPED in results:
                self._readers.events[node.name].add("stopped_write")

    def _create(self, store: KvStore) -> list[Command]:
        dice = self._dice
        name = dice.choice([name for name in NAMES if name not in store.indexes])
        key_type = {NAMES[0]: "HASH", NAMES[1]: "JSON"}.get(name, dice.choice(["HASH", "JSON"]))
        index = Index(key_type, dice.choice(_PREFIXES))
        return [*self._replace(store), parsed(0, "FT.CREATE", name, *index.arguments())]

    def _drop(self, store: KvStore) -> list[Command]:
        options = ["DD"] * (self._dice.random() < 0.7)
        return [parsed(0, "FT.DROPINDEX", self._dice.choice(NAMES), *options), *self._edit(store)]

    def _alias(self, _store: KvStore) -> list[Command]:
        """No search uses these aliases, but all nodes must agree on them, also by snapshots."""
        alias, name = self._dice.choice(["one", "two"]), self._dice.choice(NAMES)
        choices = [
            ("FT.ALIASADD", alias, name),
            ("FT.ALIASUPDATE", alias, name),
            ("FT.ALIASDEL", alias),
        ]
        return [parsed(0, *self._dice.choice(choices))]

    def _flush(self, _store: KvStore) -> list[Command]:
        return [parsed(*self._dice.choice([(0, "FLUSHALL"), (0, "FLUSHDB"), (1, "FLUSHDB")]))]

    def _replace(self, _store: KvStore) -> list[Command]:
        dice, commands = self._dice, []
        for key in dice.sample(KEYS, 3):
            names = dice.sample([*FIELDS], dice.randint(3, 4))
            db, values = int(dice.random() < 0.1), {name: some_value(dice, name) for name in names}
            pairs = [word for name in names for word in (name, in_hash(name, values[name]))]
            write = dice.choice([("HSET", key, *pairs), ("JSON.SET", key, "$", json.dumps(values))])
            commands += [parsed(db, "DEL", key), parsed(db, *write)]
        return commands

    def _edit(self, _store: KvStore) -> list[Command]:
        """Change one field. The command for the other type of key fails."""
        dice = self._dice
        key, name = dice.choice(KEYS), dice.choice([*FIELDS])
        if dice.random() < 0.25:
            return [parsed(0, "HDEL", key, name), parsed(0, "JSON.DEL", key, f"$.{name}")]
        value = some_value(dice, name)
        return [
            parsed(0, "HSET", key, name, in_hash(name, value)),
            parsed(0, "JSON.SET", key, f"$.{name}", json.dumps(value)),
        ]

    def _move(self, _store: KvStore) -> list[Command]:
        key, other = self._dice.sample(KEYS, 2)
        choices = [
            *[[(0, "RENAME", key, other)]] * 3,
            [(0, "COPY", key, other, "REPLACE")],
            [(0, "MOVE", key, 1), (1, "MOVE", other, 0)],
            [(0, "SWAPDB", 0, 1)],
            [(0, "DEL", key)],
            # Consecutive SETs bypass their handler.
            [(0, "SET", key, 1), (0, "SET", other, 1)],
        ]
        return [parsed(*words) for words in self._dice.choice(choices)]

    def _expire(self, store: KvStore) -> list[Command]:
        """Let more expire together than one entry removes."""
        dice = self._dice
        held = [*filter(store.held, KEYS)] or KEYS
        keys, ttl_ms = dice.sample(held, min(4, len(held))), dice.choice(_TTLS_MS)
        choice = dice.randrange(3)
        if choice == 0:
            return [parsed(0, "PEXPIRE", key, ttl_ms) for key in keys]
        if choice == 1:
            names = dice.sample([*FIELDS], 2)
            return [parsed(0, "HPEXPIRE", key, ttl_ms, "FIELDS", 2, *names) for key in held]
        self._lease += 1
        return [grant(self._lease, ttl_ms), (int(Opcode.LEASE_ATTACH), self._lease, 100, *keys)]

    def _transact(self, store: KvStore) -> list[Command]:
        return [multi(*self._replace(store), *self._edit(store))]

    def _trim(self, store: KvStore) -> list[Command]:
        """Drop changes from the history before any index has read them."""
        limits = store.history.revisions_kept, store.history.bytes_kept
        return [*self._replace(store), (int(Opcode.COMPACT), store.revision + 100, *limits)]
