"""The main clients of a simulated cluster, their history, and its linearizability check.

Clients send commands to the presumed leader: singly, in bursts, or a few at once. Requests and
replies take time. If a client gives up or the node's process ends, the outcome is unknown. The
history ends with a read of every key, so the checker finds any lost write.

KEYS, SCAN and FLUSHALL touch every key. Checking them as one operation would join all per-key
histories, so they count as one read or removal per key. RANDOMKEY counts as a read of the chosen
key, and DBSIZE is compared with a SCAN at the same moment.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from statistics import median_high
from typing import Any

from raftkv.kv.algorithms.hash_slots import key_slot
from raftkv.kv.catalog.cluster_version import INTRODUCED_IN
from raftkv.kv.catalog.databases import DATABASES, database_of, prefix_in
from raftkv.kv.catalog.opcodes import (
    DATABASE_FULL,
    FENCED_DATABASE,
    OUT_OF_MEMORY,
    SESSION_OPCODES,
    Command,
    ErrorReply,
    Opcode,
    is_sliced,
)
from raftkv.kv.state.collection import Collection
from raftkv.kv.state.entries import is_string
from raftkv.kv.state.memory.memory_accounting import bytes_of
from raftkv.kv.store import KvStore
from raftkv.replica.reads.expiry import CANNOT_EXPIRE
from raftkv.seams import NOT_LEADER, Failure
from tests.support.linearizability.checker import CheckResult, check
from tests.support.linearizability.history import History, Operation, Outcome, Value
from tests.support.linearizability.retirement import KeyRetirement
from tests.support.sim.clients.read_levels import read_at_some_level
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode, Violation
from tests.support.sim.faults.guard import STOPPED
from tests.support.sim.mix import FIRST_JSON_SEED, FIRST_MISHAP_SEED
from tests.support.sim.steps.commands import VALUE_BYTES_MAX, Asker, Step
from tests.support.sim.steps.returns import RETURN_FAMILIES, held_of

LIMIT = VALUE_BYTES_MAX
# Opcodes that this workload does not send: constant texts, internal commands of leaders and
# scripts, and those used only in transactions. Leases are granted only inside KV TXN. The
# `sessions` and `past_reads` clients cover sessions and past revisions; what HISTORY reports is
# compared after each entry.
NOT_ASKED = SESSION_OPCODES | {
    *(Opcode.OBJECT_HELP, Opcode.MEMORY_HELP, Opcode.LIMIT_DATASET, Opcode.SET_LEVEL),
    *(Opcode.CHECKPOINT, Opcode.REVISIONS, Opcode.ANSWER, Opcode.COMPACT, Opcode.CONFIGURE),
    *(Opcode.KV_GET_AT, Opcode.HISTORY, Opcode.STREAM_HELP, Opcode.DUMP, Opcode.RESTORE),
    *(Opcode.LEASE_GRANT, Opcode.LEASE_SET, Opcode.LEASE_ATTACH, Opcode.LEASED),
    *(Opcode.EXEC_TIME, Opcode.EXEC_KEYS, Opcode.EXEC_SCAN, Opcode.BACKUP_DONE),
    *(Opcode.LIMIT_MEMORY, Opcode.SET_WALL_OFFSET, Opcode.JSON_HELP),
    *(Opcode.SCRIPTED, Opcode.SCRIPT_LOAD, Opcode.SCRIPT_EXISTS, Opcode.SCRIPT_FLUSH),
    *(Opcode.EVAL_RO, Opcode.MOVE, Opcode.SWAPDB, Opcode.WATCH_TOKENS),
    *(Opcode.FUNCTION_LOAD, Opcode.FUNCTION_DELETE, Opcode.FUNCTION_FLUSH),
    *(Opcode.FUNCTION_LIST, Opcode.FUNCTION_DUMP, Opcode.FUNCTION_STATS),
    *(Opcode.ACL_SETUSER, Opcode.ACL_DELUSER, Opcode.ACL_GETUSER, Opcode.ACL_LIST),
    *(Opcode.ACL_USERS, Opcode.ACL_DRYRUN),
    *(Opcode.PART, Opcode.SCRIPT_PART, Opcode.WHOLE, Opcode.MARK),
    Opcode.LIMIT_DATABASE,  # tests/sim/test_memory_ceiling.py adds it to whole runs.
    Opcode.SET_MOVE,  # Likewise.
    *(Opcode.MOVE_STATE, Opcode.MOVER),  # tests/integration/move runs them in a real move.
    # The stories in `caches` cover these.
    *(Opcode.CACHE_ADD, Opcode.CACHE_REMOVE, Opcode.CACHE_SEED, Opcode.CACHE_FULL, Opcode.EVICT),
    # `search` covers these.
    *(Opcode.FT_CREATE, Opcode.FT_DROPINDEX, Opcode.FT_DELETE),
    *(Opcode.FT_ALIASADD, Opcode.FT_ALIASUPDATE, Opcode.FT_ALIASDEL),
    *(Opcode.FT_LIST, Opcode.FT_INFO, Opcode.FT_SEARCH, Opcode.FT_AGGREGATE),
    *(Opcode.FT_CURSOR, Opcode.FT_HYBRID),  # Only unit tests cover these; they are never logged.
    Opcode.PUBLISH,  # `disasters.messages` covers it.
    # Other replies of reads that are asked. Members of earlier releases would refuse them.
    *(Opcode.HSCAN_NOVALUES, Opcode.ZRANK_WITHSCORE, Opcode.XREAD_LAST),
}
# Key family of each slot; see `KeyRetirement`.
FAMILIES = (
    "register", "register", "mortal", "counter", "text", "group", "float",
    "hash", "list", "list group", "set", "set group", "sorted set", "sorted set group",
    "names", "bits", "bit group", "watched group", "leased",
    "stream", "sketch", "document", "document group", *RETURN_FAMILIES,
)  # fmt: skip
# Few keys, so that each is used often. Strings reveal most lost writes. Exact float sums cost the
# store ten times as much as other commands.
_WEIGHTS = (8, 8, 8, 5, 8, 8, 1, 3, 3, 3, 3, 3, 3, 3, 1, 2, 2, 6, 5, 5, 1)
CLIENTS = 6
# Seeds with JSON documents have more clients, so that no other command becomes rarer.
_JSON_WEIGHTS = (20, 8)
_JSON_CLIENTS = 2
# Likewise for seeds with returned pops, which have two more clients.
_RETURN_WEIGHTS = (12, 12)
# Client timeouts to choose from; the product replies within 4 s.
PATIENCE_MS = (400, 1500, 6000)
LEADER_WAIT_MS = 2000
_FROZEN_MS_MAX = 6000
# Log time is rounded to milliseconds.
_ROUNDING_MS = 2


def command_names(seeds: Sequence[int]) -> list[str]:
    """Return the names of the commands that the clients send in at least half of these seeds."""
    has_json = median_high(seeds) >= FIRST_JSON_SEED
    later = (
        () if median_high(seeds) >= FIRST_MISHAP_SEED else (Opcode.POP_TRACED, Opcode.POP_RETURN)
    )
    names = [opcode.name for opcode in Opcode if opcode not in (*NOT_ASKED, *later)]
    return [name for name in names if has_json or "JSON" not in name]


@dataclass(slots=True, eq=False)
class Request:
    """One run of commands of one client.

    Attributes:
        ended: Called when the client learns the outcome or gives up.
    """

    client: str
    steps: list[Step]
    called_us: int
    returned_us: int | None = None
    outcome: Outcome | None = None
    results: list[Any] = field(default_factory=list)
    ended: Callable[[], None] = lambda: None


@dataclass(slots=True, eq=False)
class Attempt:
    """A request sent to one node. A definite redirection starts a new attempt."""

    request: Request
    node: SimNode
    life: int
    sent_ms: float


class Workload:
    """All clients of one run.

    Attributes:
        running: Whether the clients keep sending requests.
        requests: All requests, in call order.
    """

    def __init__(self, cluster: SimCluster, *, clients: int = CLIENTS) -> None:
        self._cluster = cluster
        self._world = cluster.world
        # Below the default, because unknown outcomes come close together under this mix.
        self._keys = KeyRetirement("k", unknowns_max=5)
        self._families: dict[str, str] = {}
        self._open: dict[str, list[Attempt]] = {}
        self._clock_us = 0
        self.asker = Asker(cluster.world)
        self.running = True
        self.requests: list[Request] = []
        cluster.crash_listeners.append(self._connections_end)
        self._weights: tuple[int, ...] = _WEIGHTS
        if cluster.world.seed >= FIRST_JSON_SEED:
            self._weights += _JSON_WEIGHTS
            clients += _JSON_CLIENTS
        if cluster.world.seed >= FIRST_MISHAP_SEED:
            self._weights += _RETURN_WEIGHTS
            clients += len(RETURN_FAMILIES)
        for number in range(clients):
            _Client(self, f"c{number}").rest()

    @property
    def cluster(self) -> SimCluster:
        return self._cluster

    def count(self, outcome: Outcome | None = None) -> int:
        """Count all commands sent, or those with the given outcome."""
        return sum(
            len(one.steps) for one in self.requests if outcome is None or one.outcome is outcome
        )

    def now_us(self) -> int:
        """Return a strictly increasing time, which preserves the order of events."""
        self._clock_us = max(self._clock_us + 1, int(self._world.now_ms * 1000))
        return self._clock_us

    # ------------------------------------------------------------------ requests

    def choose(self) -> list[Step]:
        """Generate a client's next commands."""
        dice = self._world.random
        count = 1 if dice.random() < 0.85 else dice.randrange(2, 5)
        if dice.random() < 0.02:
            return self._ask_for_everything()
        steps = []
        for _ in range(count):
            (slot,) = dice.choices(range(len(self._weights)), self._weights)
            key = self._keys.begin(slot)
            self._families[key] = FAMILIES[slot]
            steps.append(self.asker.ask(FAMILIES[slot], key))
        return steps

    def _ask_for_everything(self) -> list[Step]:
        dice = self._world.random
        keys = tuple(self._keys.key(slot) for slot in range(len(self._weights)))

        def step(command: Command, keys: tuple[str, ...] = keys) -> Step:
            return Step("everything", keys, (), command, lambda reply: reply)

        scan: Command = (Opcode.SCAN, 0, None, 1000, None)
        choice = dice.random()
        if choice < 0.3:
            return [step((Opcode.KEYS, b"*"))]
        if choice < 0.5:
            return [step(scan)]
        if choice < 0.65:
            return [step((Opcode.RANDOMKEY, dice.getrandbits(64)))]
        if choice < 0.75:
            key = dice.choice(keys)
            return [step((Opcode.COUNTKEYSINSLOT, key_slot(key.encode())), (key,))]
        if choice < 0.85:
            return [step(scan), step((Opcode.DBSIZE,))]
        return [step((Opcode.FLUSH,))]

    def begin(self, client: str, steps: list[Step], patience_ms: float) -> Request:
        """Record the start of a request and schedule its timeout."""
        request = Request(client, steps, self.now_us())
        self.requests.append(request)
        self._world.after(patience_ms, lambda: self.end(request, Outcome.UNKNOWN))
        return request

    def send(self, request: Request, node: SimNode) -> None:
        """Send a request to a live node, with a delay."""
        attempt = Attempt(request, node, node.life, self._world.now_ms)
        self._open.setdefault(node.name, []).append(attempt)
        self._after_travel(lambda: self._arrive(attempt))

    def _after_travel(self, action: Callable[[], None]) -> None:
        self._world.after(self._world.random.uniform(0.05, 1.0), action)

    def _arrive(self, attempt: Attempt) -> None:
        node = attempt.node
        if node.life != attempt.life or not node.alive:
            return
        if node.is_frozen:
            # Healing may end a stall that was to outlast the wait for the last answers.
            wait_ms = min(node.frozen_for_ms, _FROZEN_MS_MAX) + 0.1
            self._world.after(wait_ms, lambda: self._arrive(attempt))
            return
        waits = self._world.now_ms < attempt.sent_ms + LEADER_WAIT_MS
        if not node.replica.has_leader and waits:
            # The server holds the request for up to `writes.leader_wait_ms`.
            self._world.after(50, lambda: self._arrive(attempt))
            return
        slot = SimCompletion(lambda results, failure: self._answer(attempt, results, failure), node)
        steps = attempt.request.steps
        commands = [step.command for step in steps]
        has_write = any(step.is_write for step in steps)
        # Reads may go through the log too, where each takes effect at its own moment.
        several = len(commands) > 1 and steps[0].kind != "everything"
        through_log = has_write or (several and self._world.chance(0.2))

        def deliver() -> None:
            level = self._cluster.versions.level_of(node.name)
            if node.is_witness or any(INTRODUCED_IN.get(one[0], 0) > level for one in commands):
                # A witness redirects every command on keys, and an old server proposes no new one.
                slot.fail(NOT_LEADER)
            elif through_log:
                node.replica.writes.propose(commands, slot)
            elif len(commands) == 1 and is_sliced(commands[0]):
                node.replica.reads.read_sliced(commands[0], slot, linearizable=True)
            else:
                read_at_some_level(node, commands, slot)

        node.guarded(deliver)

    def _answer(self, attempt: Attempt, results: list[Any] | None, failure: Failure | None) -> None:
        self._open[attempt.node.name].remove(attempt)
        if failure is None:
            self._cluster.floors.note(attempt.node.replica.store.applied_index)
        self._after_travel(lambda: self._receive(attempt, results, failure))

    def _receive(
        self, attempt: Attempt, results: list[Any] | None, failure: Failure | None
    ) -> None:
        request = attempt.request
        if failure is None:
            assert results is not None
            self.end(request, Outcome.OK, results)
        elif not failure.definite:
            self.end(request, Outcome.UNKNOWN)
        elif failure.reason != NOT_LEADER.reason or not self._redirect(attempt):
            self.end(request, Outcome.REFUSED)

    def _redirect(self, attempt: Attempt) -> bool:
        """Follow a redirection to the leader; return whether that was possible."""
        request, node = attempt.request, attempt.node
        leader = node.replica.leader if node.alive else None
        if request.outcome is not None or leader is None or leader.id == node.name:
            return False
        target = self._cluster.nodes.get(leader.id)
        if target is None or not target.alive:
            return False
        self.send(request, target)
        return True

    def end(self, request: Request, outcome: Outcome, results: list[Any] | None = None) -> None:
        """Record a request's outcome; only the first call counts."""
        if request.outcome is not None:
            return
        request.outcome = outcome
        request.returned_us = self.now_us()
        request.results = results or []
        for step, result in zip(request.steps, request.results, strict=False):
            self.asker.learn(step.command, result)
        for step in request.steps:
            if step.is_write and outcome is Outcome.UNKNOWN:
                for slot_key in {self._slot_key(key): None for key in step.keys}:
                    # FLUSHALL may cover keys that were never used.
                    if slot_key in self._families:
                        self._keys.end(slot_key, outcome)
        request.ended()

    @staticmethod
    def _slot_key(key: str) -> str:
        """Return the slot's key, without the letter suffix of a group member."""
        return ":".join(key.split(":")[:3])

    def _connections_end(self, node: SimNode) -> None:
        for attempt in self._open.pop(node.name, []):
            request = attempt.request
            self._after_travel(lambda request=request: self.end(request, Outcome.UNKNOWN))

    # ------------------------------------------------------------------- the end

    def is_answered(self) -> bool:
        """Return whether every request to a surviving process has had a reply."""
        return not any(self._open.values())

    def read_everything(self) -> None:
        """Finish the history with a read of every key that was ever written."""
        self.running = False
        steps = [
            step
            for key, family in self._families.items()
            for step in self.asker.last_reads(family, key)
        ]
        done: list[Request] = []

        def has_read() -> bool:
            leader = self._cluster.leader()
            if done and done[-1].outcome is Outcome.OK:
                return True
            if leader is not None and (not done or done[-1].outcome is not None):
                done.append(self.begin("last", steps, 5000))
                self.send(done[-1], leader)
            return False

        self._cluster.run_until(has_read, 10_000, invariant="a_healed_cluster_serves")

    def history(self) -> History:
        """Return the history of all requests, for the checker."""
        log_time, leases = self._cluster.log_time, self._cluster.lease_clock
        operations: list[Operation] = []
        for request in self.requests:
            for number, step in enumerate(request.steps):
                result, outcome = None, request.outcome
                if outcome is Outcome.OK:
                    if _is_refused(request.results[number]):
                        # Like a refused request, it must have had no effect.
                        outcome = Outcome.REFUSED
                    else:
                        result = step.convert(request.results[number])
                if step.kind == "everything" and outcome is not request.outcome:
                    break
                if step.command[0] is Opcode.DBSIZE:
                    self._compare_size(request)
                elif step.kind == "everything":
                    operations += self._each_key(request, step, result)
                else:
                    operations.append(
                        _operation(request, step.kind, step.keys, step.arguments, result, outcome)
                    )
        return History(
            operations=tuple(operations),
            model="store",
            early_us=int((log_time.gain_ms + _ROUNDING_MS) * 1000),
            late_us=int((log_time.loss_ms + _ROUNDING_MS) * 1000),
            least_ahead_us=int(log_time.least_ms * 1000),
            most_ahead_us=int(log_time.most_ms * 1000),
            offsets_us=self._cluster.wall_time.offsets_us(),
            lease_early_us=int((leases.gain_ms + _ROUNDING_MS) * 1000),
            lease_late_us=int((leases.loss_ms + _ROUNDING_MS) * 1000),
        )

    @staticmethod
    def _compare_size(request: Request) -> None:
        """Compare DBSIZE with the preceding SCAN, which read the same state."""
        if request.outcome is not Outcome.OK:
            return
        (cursor, found), count = request.results
        if cursor == b"0" and len(found) != count:
            raise Violation(f"{count} keys are counted, {len(found)} found", invariant="key_count")

    def _each_key(self, request: Request, step: Step, result: Any) -> list[Operation]:
        """Split a command on the whole store into one operation per key."""
        kind, slot_keys = "exists", list(step.keys)
        opcode = step.command[0]
        if opcode is Opcode.FLUSH:
            kind, told = "flush", frozenset()
            slot_keys = list(self._families)
        elif request.outcome is not Outcome.OK:
            return []
        elif opcode is Opcode.COUNTKEYSINSLOT:
            # Other keys may share the hash slot, so only a count of zero is informative.
            family = self._families.get(slot_keys[0])
            if result or self.asker.keys_of(family, slot_keys[0]) != tuple(slot_keys):
                return []
            told = frozenset()
        elif opcode is Opcode.RANDOMKEY and result is not None:
            key = result.decode()
            own = self._slot_key(key) in self._families
            return [_operation(request, kind, (key,), (), 1)] if own else []
        else:
            found = result[1] if opcode is Opcode.SCAN else result or []
            told = frozenset(key.decode() for key in found)
        operations = []
        for slot_key in slot_keys:
            family = self._families.get(slot_key)
            keys = self.asker.keys_of(family, slot_key)
            if kind == "flush" and family in RETURN_FAMILIES:
                keys += (held_of(slot_key),)
            results: list[Value] = ["OK" if kind == "flush" else int(key in told) for key in keys]
            if len(keys) == 1:
                operations.append(_operation(request, kind, keys, (), results[0]))
            else:
                steps = tuple((kind, key) for key in keys)
                operations.append(_operation(request, "transaction", keys, steps, tuple(results)))
        return operations

    def judge(self) -> CheckResult:
        """Compare the nodes with each other, and the history with the models."""
        insiders = self._cluster.data_nodes()
        first = _contents(insiders[0].replica.store)
        for node in insiders:
            store = node.replica.store
            sizes = _counted_bytes(store)
            if (store.dataset.used, store._keyspace.database_sizes()) != (sum(sizes), sizes):
                raise Violation(
                    f"{node.name} has lost count of its keys", invariant="dataset_bytes_are_exact"
                )
        for node in insiders[1:]:
            if _contents(node.replica.store) != first:
                raise Violation(
                    f"{insiders[0].name} and {node.name} hold different keys or sessions",
                    invariant="stores_are_equal",
                )
        result = check(self.history())
        if not result.is_ok:
            raise Violation(str(result), invariant="linearizable")
        return result

    def refused_for_memory(self) -> int:
        """Count the commands that the memory limit rejected."""
        return sum(_is_out_of_memory(one) for request in self.requests for one in request.results)

    def json_writes(self) -> int:
        """Count the JSON writes that succeeded, without those in transactions and scripts."""
        return sum(
            step.is_write and "JSON" in Opcode(step.command[0]).name
            for request in self.requests
            for step, result in zip(request.steps, request.results, strict=False)
            if result and not isinstance(result, ErrorReply)
        )

    def kinds(self) -> Counter[str]:
        """Count the acknowledged commands by name."""
        return Counter(
            Opcode(step.command[0]).name
            for one in self.requests
            if one.outcome is Outcome.OK
            for step in one.steps
        )


def _contents(store: KvStore) -> dict[Any, Any]:
    """Return all keys with their values, revisions and deadlines, and all sessions."""
    sessions = {
        session.id: (session.ttl_ms, session.deadline_ms, session.lowest, session.answers)
        for session in store._keyspace.system.sessions.by_id.values()
    }
    return sessions | {
        key: (bytes(entry[0]) if is_string(entry[0]) else _elements(entry[0]), entry[1:])
        for bucket in store._keyspace.buckets
        for key, entry in bucket.items()
    }


def _counted_bytes(store: KvStore) -> list[int]:
    """Recompute the size of each database from scratch."""
    sizes = [0] * DATABASES
    for key, entry, _ in store.entries():
        sizes[database_of(prefix_in(key))] += bytes_of(key, entry[0], entry[1])
    return sizes


def _is_refused(result: Any) -> bool:
    """Return whether a command was rejected, without effect, for a reason outside the model."""
    # Some members are too old for this command, or for one that was sent with it.
    is_young = isinstance(result, ErrorReply) and "not available" in result.message
    return is_young or result in (STOPPED, CANNOT_EXPIRE) or _is_out_of_memory(result)


def _is_out_of_memory(result: Any) -> bool:
    return isinstance(result, ErrorReply) and any(
        one in result.message for one in (OUT_OF_MEMORY, DATABASE_FULL, FENCED_DATABASE)
    )


def _elements(collection: Collection) -> tuple[int, list[Any]]:
    return collection.type_code, [item for part in collection.elements() for item in part]


def _operation(
    request: Request,
    kind: str,
    keys: tuple[str, ...],
    arguments: tuple[Value, ...],
    result: Value,
    outcome: Outcome | None = None,
) -> Operation:
    outcome = outcome or request.outcome or Outcome.UNKNOWN
    return Operation(
        client=request.client,
        kind=kind,
        keys=keys,
        arguments=arguments,
        called_us=request.called_us,
        returned_us=request.returned_us,
        outcome=outcome,
        result=result if outcome is Outcome.OK else None,
    )


class _Client:
    """A client that sends one request at a time, with pauses."""

    def __init__(self, workload: Workload, name: str) -> None:
        self._workload = workload
        self._cluster = workload.cluster
        self._world = workload.cluster.world
        self._name = name
        self._burst = 0
        self._believed: str | None = None

    def rest(self, most_ms: float = 1800) -> None:
        """Pause, then send the next request."""
        dice = self._world.random
        if self._burst:
            self._burst -= 1
            most_ms = 3
        elif dice.random() < 0.08:
            self._burst = dice.randrange(2, 8)
        self._world.after(dice.uniform(0.5, most_ms), self._ask)

    def _node(self) -> SimNode | None:
        nodes = self._cluster.nodes
        if self._believed not in nodes or self._world.chance(0.03):
            self._believed = self._world.random.choice(sorted(nodes))
        node = nodes[self._believed]
        return node if node.alive else None

    def _ask(self) -> None:
        workload = self._workload
        if not workload.running:
            return
        if self._world.now_ms < self._cluster.quiet_until_ms:
            self.rest()
            return
        node = self._node()
        if node is None:
            # The connection is refused, so nothing was sent.
            self._believed = None
            self.rest(150)
            return
        request = workload.begin(
            self._name, workload.choose(), self._world.random.choice(PATIENCE_MS)
        )
        request.ended = lambda: self._learned(request)
        workload.send(request, node)

    def _learned(self, request: Request) -> None:
        if request.outcome is Outcome.OK:
            self.rest()
            return
        self._burst = 0
        self._believed = None
        self.rest(600)
