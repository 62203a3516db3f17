"""A fake replica: implements the server's port on one in-memory store, without consensus.

Runs wait until `turn()`, as in a real node; in `automatic` mode the first run schedules a turn on
the event loop. Tests choose the leader, make runs fail, and inspect the requests. Also has a fake
clock, network and observer. tests/unit/server/test_replica_contract.py compares it with the real
replica.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Iterable, Sequence

from raftkv.config.schema import Config, Limits, ListenConfig, NodeConfig, NotificationsConfig
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.kv.lua.dry_run import has_script
from raftkv.kv.state.entries import Entry
from raftkv.kv.state.history.history import History
from raftkv.kv.store import KvStore
from raftkv.replica.node_warnings import Warnings
from raftkv.replica.ports import ReplicaListener
from raftkv.seams import NOT_LEADER, Completion, Failure
from raftkv.transport.peer_secret import sign
from raftkv.types import (
    Configuration,
    Index,
    Member,
    MembershipChange,
    NodeId,
    PeerStatus,
    Role,
    SnapshotStats,
    Status,
    Term,
)
from raftkv.types.term_report import TermReport
from tests.support.fakes import FakeClock
from tests.support.kv.driver import apply_scripts, scripting


def members(ports: Sequence[int], host: str = "127.0.0.1") -> tuple[Member, ...]:
    """Members n1, n2, ... with these client ports."""
    return tuple(
        Member(
            id=NodeId(f"n{position + 1}"),
            client=f"{host}:{port}",
            peer=f"{host}:{port + 100}",
        )
        for position, port in enumerate(ports)
    )


def config_for(member: Member, others: tuple[Member, ...], **sections: object) -> Config:
    """A config with defaults; `sections` replace whole sections.

    Durable Pub/Sub is off, because a fake leader does not log its settings.
    """
    sections.setdefault("notifications", NotificationsConfig(durable_pubsub=False))
    return Config(
        node=NodeConfig(id=member.id, data_dir="data"),
        listen=ListenConfig(client=member.client, peer=member.peer, admin="127.0.0.1:1"),
        members=others,
        **sections,  # type: ignore[arg-type]
    )


PEER_SECRET = b"s" * 32


class FakeNetwork:
    """Delivers frames to the other nodes' listeners, immediately or on demand."""

    def __init__(self, node: NodeId, nodes: dict[NodeId, Callable[..., None]]) -> None:
        self._node = node
        self._nodes = nodes
        self.is_holding = False
        self.silent: set[NodeId] = set()
        self.frames: list[tuple[NodeId, int, bytes]] = []

    def send(self, node: NodeId, kind: int, body: bytes) -> None:
        self.frames.append((node, kind, body))

    def flush(self) -> None:
        if not self.is_holding:
            self.deliver()

    def verify_signature(self, text: bytes, proof: bytes) -> bool:
        return proof == sign(PEER_SECRET, text)

    def descriptors(self) -> list[int]:
        return []

    def is_silent(self, node: NodeId) -> bool:
        return node in self.silent

    def queued_bytes(self, node: NodeId) -> int:
        return sum(len(body) for target, _, body in self.frames if target == node)

    def deliver(self) -> None:
        frames, self.frames = self.frames, []
        for node, kind, body in frames:
            if node in self._nodes:
                self._nodes[node](self._node, kind, body)


class SharedStore:
    """One store that all fake nodes share, in place of replication."""

    def __init__(self, clock: FakeClock | None = None) -> None:
        self.store = KvStore()
        # All members support the newest cluster version.
        self.store._keyspace.cluster_version = cluster_version.NEWEST
        self.clock = clock or FakeClock(now=1_000_000, wall=1_700_001_000_000)
        self.awaited: list[Container[bytes]] = []
        # What a node finds in its log when it starts.
        self.logged_users = None
        self.is_new = False
        self.store.await_keys(self)
        self.store.measure_idle_times_with(self.clock.wall_ms)
        self.scripting = scripting()
        self.store.run_scripts_with(self.scripting)
        self.published: list[list[bytes]] = []
        self.replicas: list[FakeReplica] = []

    def __contains__(self, key: object) -> bool:
        """Whether a client of any node is blocked on a key."""
        return any(key in keys for keys in self.awaited)

    def __iter__(self):
        return (key for keys in self.awaited for key in keys)

    def apply(self, commands: list[Command]) -> list[object]:
        index = self.store.applied_index + 1
        stamp = self.clock.wall_ms(), self.clock.now_ms(), index
        if any(map(has_script, commands)):
            results = apply_scripts(self.store, self.scripting, stamp, commands)
            self.published += self.scripting.messages
            return results
        return self.store.apply(index, encode_batch(*stamp, commands))


class FakeReplica:
    """Implements `server.ports.Replica`, and is each of its own parts."""

    busy_ms = 0
    owes_settings = False

    def __init__(
        self,
        shared: SharedStore,
        configuration: Configuration,
        node_id: str = "n1",
        *,
        automatic: bool = False,
    ) -> None:
        self.listener: ReplicaListener | None = None
        self.node_id = NodeId(node_id)
        self.configuration = configuration
        self.shared = shared
        self.is_leader = False
        self.has_leader = False
        self.leader: Member | None = None
        self.accepting = True
        self.automatic = automatic
        self.term = 1
        self.applied_term = Term(1)
        shared.replicas.append(self)
        self.saving = SnapshotStats()
        self.proposed: list[tuple[list[Command], Completion]] = []
        self.reading: list[tuple[list[Command], Completion]] = []
        self.sliced: list[tuple[Command, Completion, bool]] = []
        self.snapshot_requests: list[Completion] = []
        self.transfers: list[tuple[NodeId | None, Completion]] = []
        self.changes: list[tuple[MembershipChange, Completion]] = []
        self.followed = {}
        self.is_raising_cluster_version = False
        self.asked: list[tuple[str, list[Command]]] = []
        self._scheduled = False
        self._script_host = None
        self._snapshot_index = Index(0)
        self.leased = False
        self.can_read_by_index = False
        self.indexed: list[tuple[list[Command], Completion]] = []
        self.awaited: list[tuple[Term, Index, Completion]] = []
        self.stale_ms: int | None = 0
        self.executed: int = 0
        self.warnings = Warnings()
        self.search_budgets = []
        self.limits = Limits()
        self.reads = self.writes = self.snapshots = self.cluster = self

    # --------------------------------------------------------- called by the server

    @property
    def dataset_is_full(self) -> bool:
        return self.shared.store.dataset_is_full

    def _refuses(self, completion: Completion) -> bool:
        """Fail a request that only a leader serves, unless this node leads."""
        if not self.is_leader:
            completion.fail(NOT_LEADER)
        return not self.is_leader

    def propose(self, commands: Sequence[Command], completion: Completion) -> None:
        if self._refuses(completion):
            return
        asked = [command for command in commands if command[0] != Opcode.MARK]
        self.asked.append(("propose", asked))
        self.proposed.append((list(commands), completion))
        self._schedule()

    def read(self, commands: Sequence[Command], completion: Completion) -> None:
        if self._refuses(completion):
            return
        self.asked.append(("read", list(commands)))
        self.reading.append((list(commands), completion))
        self._schedule()

    @property
    def store(self) -> KvStore:
        return self.shared.store

    @property
    def history(self) -> History:
        return self.shared.store.history

    def held(self, key: bytes) -> Entry | None:
        return self.shared.store.held(key)

    def read_stale(self, command: Command) -> object:
        return self._execute(command)

    def read_covered(self, commands: Sequence[Command], completion, *, sliced=False) -> None:
        if not self._refuses(completion):
            self._serve(commands, completion, sliced=sliced)

    def term_report(self) -> TermReport:
        return TermReport("", 0, "", "")

    def unconfirmed_report(self) -> TermReport | None:
        return None

    def _serve(self, commands: Sequence[Command], completion, *, sliced) -> None:
        if sliced:
            self.read_sliced(commands[0], completion, linearizable=False)
        else:
            completion.resolve([self._execute(command) for command in commands])

    def read_in_turn(self, command: Command, completion, bound_ms, *, sliced) -> None:
        self._serve([command], completion, sliced=sliced)

    def follow(self, asker: object, tell: Callable[[str, str], None] | None) -> None:
        """Report each step of a client's completions, with a detail; None stops tracing."""
        self.followed[asker] = tell
        if tell is None:
            del self.followed[asker]

    @property
    def is_new(self):
        return self.shared.is_new

    def logged_users(self):
        return self.shared.logged_users

    def host_scripts(self, host):
        self._script_host = host

    def _execute(self, command):
        self.executed += 1
        self.shared.scripting.host = self._script_host
        return self.shared.store.execute(command)

    def expect_large(self) -> None:
        """Do nothing: here every command is a single entry."""

    def read_leased(self, commands: Sequence[Command], completion: Completion) -> None:
        if not (self.leased and self.is_leader):
            self.read(commands, completion)
            return
        self.asked.append(("leased", list(commands)))
        completion.resolve([self._execute(command) for command in commands])

    def read_by_index(self, commands: Sequence[Command], completion: Completion) -> None:
        self.asked.append(("indexed", list(commands)))
        self.indexed.append((list(commands), completion))

    def read_local(self, command: Command, bound_ms: int | None, floor_index: Index) -> object:
        refusal = self.local_refusal(bound_ms, floor_index)
        return self._execute(command) if refusal is None else refusal

    def local_refusal(self, bound_ms: int | None, floor_index: Index) -> ErrorReply | None:
        if self.shared.store.applied_index < floor_index:
            return ErrorReply("NOTAPPLIED behind the token")
        if bound_ms is not None and (self.stale_ms is None or self.stale_ms > bound_ms):
            return ErrorReply(f"NOTAPPLIED stale {self.stale_ms or 'unknown'}")
        return None

    def needs_round(self, _bound_ms: int, _floor_index: Index) -> bool:
        return False

    def staleness_ms(self) -> int | None:
        return self.stale_ms

    def await_keys(self, keys: Container[bytes]) -> None:
        self.shared.awaited.append(keys)

    def take_ready(self) -> Iterable[bytes]:
        return self.shared.store.take_ready() if self.is_leader else ()

    def take_token(self, completion: Completion, *, ask: bool) -> None:
        self.asked.append(("token, asked" if ask else "token", []))
        completion.resolve([b"%d/%d" % (self.applied_term, self.shared.store.applied_index)])

    def await_token(self, term: Term, index: Index, completion: Completion) -> None:
        if self.shared.store.applied_index >= index:
            completion.resolve(["OK"])
        else:
            self.awaited.append((term, index, completion))

    def read_sliced(self, command: Command, completion: Completion, *, linearizable: bool) -> None:
        if linearizable and self._refuses(completion):
            return
        self.asked.append(("sliced", [command]))
        self.sliced.append((command, completion, linearizable))
        self._schedule()

    def take(self, completion: Completion) -> None:
        self.snapshot_requests.append(completion)
        self._schedule()

    def transfer_leadership(self, target: NodeId | None, completion: Completion) -> None:
        self.transfers.append((target, completion))

    address_token = ""

    def change_membership(self, change: MembershipChange, completion: Completion) -> None:
        self.changes.append((change, completion))

    def status(self) -> Status:
        store = self.shared.store
        index = Index(store.applied_index)
        return Status(
            level=self.store.cluster_version,
            node_id=self.node_id,
            role=Role.LEADER if self.is_leader else Role.FOLLOWER,
            term=Term(self.term),
            leader_id=self.leader.id if self.leader and self.has_leader else None,
            commit_index=index,
            applied_index=index,
            first_index=Index(1),
            last_index=index,
            snapshot_index=self._snapshot_index,
            configuration=self.configuration,
            state_hash=store.state_hash.hex(),
            state_hash_index=index,
            keys=store.status.key_count,
            keys_expiring=store.status.expiring_count,
            history_oldest_revision=store.history.compacted,
            history_events=store.history.change_count,
            history_bytes=store.history.byte_count,
            leases=store.status.lease_count,
            log_time_ms=store.log_time_ms,
            revision=store.revision,
            dataset_bytes=store.dataset.used,
            dataset_bytes_max=store.dataset.maxmemory,
            databases=store.status.databases,
            fenced_databases=store.status.fenced_databases,
            disk_full=False,
            budget_warning=self.warnings.text("budget"),
            password_warning=self.warnings.text("password"),
            admitted=True,
            saving=self.saving,
            ttl_ms_average=store.status.average_ttl_ms,
            keyspace_hits=store.status.counts.hits,
            keyspace_misses=store.status.counts.misses,
            expired_keys=store.status.counts.expired,
            peers=tuple(
                PeerStatus(
                    id=member.id,
                    connected=True,
                    match_index=index if self.is_leader else 0,
                    voter=True,
                )
                for member in self.configuration.members
                if member.id != self.node_id
            ),
        )

    # ---------------------------------------------------------- called by tests

    def lead(self, leader: str | None) -> None:
        """Set the leader to a member of the configuration, or to None."""
        self.term += 1
        self.has_leader = leader is not None
        if leader is not None:
            self.leader = self.configuration.member(leader)
        self.is_leader = leader == self.node_id
        if self.listener is not None:
            self.listener.leader_changed()

    def accept(self, accepting: bool) -> None:
        self.accepting = accepting
        if self.listener is not None:
            self.listener.accepting_changed()

    def _schedule(self) -> None:
        if self.automatic and not self._scheduled:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self.turn)

    def turn(self) -> None:
        """Complete all pending requests, then report the end of the turn."""
        self._scheduled = False
        self.answer_proposed()
        self.answer_reading()
        sliced, self.sliced = self.sliced, []
        for command, completion, _ in sliced:
            completion.resolve([self._execute(command)])
        snapshots, self.snapshot_requests = self.snapshot_requests, []
        for completion in snapshots:
            self._snapshot_index = Index(self.shared.store.applied_index)
            completion.resolve([self._snapshot_index])
        awaited, self.awaited = self.awaited, []
        for waiting in awaited:
            self.await_token(*waiting)
        self.end_turn()

    def answer_proposed(self) -> None:
        proposed, self.proposed = self.proposed, []
        if not proposed:
            return
        self.shared.scripting.host = self._script_host
        results = self.shared.apply([command for run, _ in proposed for command in run])
        markers = self.shared.store.forward_markers
        for other in self.shared.replicas:
            if markers and other is not self and other.listener is not None:
                other.listener.on_forwards_applied(markers, results)
        position = 0
        for run, completion in proposed:
            completion.resolve(results[position : position + len(run)])
            position += len(run)
        published, self.shared.published = self.shared.published, []
        if published and self.listener is not None:
            self.listener.publish(published)

    def answer_reading(self) -> None:
        reading, self.reading = self.reading, []
        for run, completion in reading:
            completion.resolve([self._execute(command) for command in run])

    def answer_indexed(self) -> None:
        """Act as if the leader had sent its read index and this node had applied up to it."""
        indexed, self.indexed = self.indexed, []
        for run, completion in indexed:
            completion.resolve([self._execute(command) for command in run])
        if indexed:
            self.end_turn()

    def fail_all(self, failure: Failure) -> None:
        """Fail all pending requests and end the turn."""
        proposed, self.proposed = self.proposed, []
        reading, self.reading = self.reading, []
        sliced, self.sliced = self.sliced, []
        completions = [completion for _, completion in proposed + reading] + [
            completion for _, completion, _ in sliced
        ]
        for completion in completions:
            completion.fail(failure)
        self.end_turn()

    def end_turn(self) -> None:
        if self.listener is not None:
            self.listener.turn_ended()
