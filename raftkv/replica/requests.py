"""The replica's interface for client requests: writes, reads and cluster administration.

Requests are rejected immediately where possible; all others wait for the next replica iteration
(`replica.replica`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any

from raftkv.config.limits import Limits
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.lua.host import ScriptHost
from raftkv.replica.cluster.leader_transfer import LeaderTransfer
from raftkv.replica.cluster.membership import Membership, new_role_refusal
from raftkv.replica.cluster.version_upgrade import VersionUpgrade
from raftkv.replica.log.group_commit import GroupCommit
from raftkv.replica.ports import Stopped
from raftkv.replica.read_turns import ReadTurns
from raftkv.replica.reads.linearizable import Read, Reads
from raftkv.replica.snapshots import shutdown
from raftkv.replica.tracing import Tracer
from raftkv.replica.views import ReplicaViews
from raftkv.replica.writes.proposals import Batches
from raftkv.replica.writes.script_barrier import ScriptBarrier
from raftkv.seams import NOT_LEADER, OVERLOADED, SHUTTING_DOWN, Completion, Failure
from raftkv.types import MembershipChange, NodeId

Command = tuple[Any, ...]
_ONCE = int(Opcode.ONCE)


class ReplicaRequests(ReplicaViews):
    """Base class of `Replica` that accepts client requests."""

    _batches: Batches
    _reads: Reads
    _batch_group_commit: GroupCommit
    _read_group_commit: GroupCommit
    _leader_transfer: LeaderTransfer
    _membership: Membership
    _version_upgrade: VersionUpgrade
    _scripts: ScriptBarrier
    _tracer: Tracer
    _read_turns: ReadTurns
    _wake: Callable[[], None]
    _draining: bool
    _awaited: Collection[bytes] = ()
    stopped: Stopped | None

    def propose(self, commands: Sequence[Command], completion: Completion) -> None:
        """Propose consecutive commands from one connection, to be executed in order via the log.

        Reads among them are evaluated at their position. The completion is called exactly once.
        `NOT_LEADER`, `OVERLOADED` and `SHUTTING_DOWN` are reported immediately, and mean that
        nothing was proposed.
        """
        if not self._core.serves:
            completion.fail(NOT_LEADER)
        elif self._draining or self.stopped is not None:
            completion.fail(SHUTTING_DOWN)
        elif self._batches.uncommitted_bytes > self._config.limits.uncommitted_bytes_max:
            completion.fail(OVERLOADED)
        elif self.store.cluster_version < self._version_upgrade.newest and (
            refusals := self._version_upgrade.refusals(commands, self.store.cluster_version)
        ):
            self._refuse(commands, refusals, completion)
        else:
            self._batches.add(list(commands), completion)
            if not self._batch_group_commit.active:
                # While a dry run waits for its barrier, waking the replica would not propose
                # anything.
                if not self._batches.needs_dry_run or self._scripts.may_run(self.store):
                    self._wake()

    def follow(self, asker: object, on_stage: Callable[[str, str], None] | None) -> None:
        """Trace a client's requests through `on_stage(stage, detail)`; pass None to stop."""
        self._tracer.follow(asker, on_stage)

    def host_scripts(self, host: ScriptHost) -> None:
        """Give the scripts that run on this node access to `host`."""
        self._scripts.set_host(host)

    def expect_large(self) -> None:
        """Check the size of each write for a while, because a large request is arriving."""
        self._batches.expect_large(self._clock.now_ms())

    def _refuse(
        self, commands: Sequence[Command], refusals: list[ErrorReply], completion: Completion
    ) -> None:
        """Reject commands that some members do not support.

        A numbered (exactly-once) write is fenced before its client gets the error, because a copy
        may still be in flight and arrive after all members have been upgraded.
        """
        fences = [
            (int(Opcode.OUTCOME), *command[1:3]) for command in commands if command[0] == _ONCE
        ]
        if not fences or self._version_upgrade.refusals(fences, self.store.cluster_version):
            completion.resolve(refusals)
            return
        self.propose(fences, _Refusal(commands, refusals, completion))

    def read(self, commands: Sequence[Command], completion: Completion) -> None:
        """Evaluate reads linearizably on the leader. The caller must not modify `commands`."""
        self._add_read(Read(commands, completion, sliced=False))

    def read_sliced(self, command: Command, completion: Completion, *, linearizable: bool) -> None:
        """Read the whole store incrementally; `completion` receives the single result."""
        read = Read([command], completion, sliced=True)
        if linearizable:
            self._add_read(read)
        else:
            self._read_turns.serve(self.store, read)

    def read_stale(self, command: Command) -> object:
        """Evaluate one read on this node's store immediately."""
        return self.store.execute(command)

    def read_in_turn(self, commands: Sequence[Command], completion: Completion) -> None:
        """Evaluate reads on this node's store, after the clients that already wait."""
        self._read_turns.serve(self.store, Read(commands, completion, sliced=False))

    def await_keys(self, keys: Collection[bytes]) -> None:
        """Watch `keys` for blocked clients, recording when a collection is created or removed."""
        self._awaited = keys
        self.store.await_keys(keys)

    def take_ready(self) -> Iterable[bytes]:
        """Return the watched keys whose collection was created or removed since the last call."""
        return self.store.take_ready()

    def evict_log(self) -> None:
        """Drop the applied and durable entries from memory; the WAL still has them."""
        self._core.log.evict(self.store.applied_index, 0)

    def take_snapshot(self, completion: Completion) -> None:
        """Write a snapshot of this node's store; `completion` receives its log index."""
        if self.stopped is not None:
            completion.fail(SHUTTING_DOWN)
            return
        self._snapshots.snapshotter.request(completion)
        self._wake()

    def shutdown_snapshot(self) -> shutdown.Jobs | None:
        """Return the jobs that write a snapshot after the last turn; None if none is wanted."""
        return None if self.stopped is not None else self._snapshots.at_shutdown(self.store)

    @property
    def snapshot_limits(self) -> Limits:
        """The limits that decide when a snapshot is due; they may be replaced at any time."""
        return self._snapshots.snapshotter.limits

    @snapshot_limits.setter
    def snapshot_limits(self, limits: Limits) -> None:
        self._snapshots.snapshotter.limits = limits

    def transfer_leadership(self, target: NodeId | None, completion: Completion) -> None:
        """Transfer leadership to another voter; `completion` receives the new leader's id.

        Proposals wait during the transfer, so it never loses one or leaves its outcome unknown.
        """
        self._leader_transfer.begin(target, completion)
        self._wake()

    def change_membership(self, change: MembershipChange, completion: Completion) -> None:
        """Change one member; `completion` receives `["OK"]` once the change is committed.

        An invalid change completes with an `ErrorReply`. One that cannot be made yet fails with a
        definite error.
        """
        if self._draining or self.stopped is not None:
            completion.fail(SHUTTING_DOWN)
            return
        refusal = new_role_refusal(change, self.configuration, self.store.cluster_version)
        if refusal and self.is_leader:
            completion.resolve([ErrorReply(f"ERR {refusal}")])
            return
        self._membership.add(change, completion)
        self._wake()

    def _add_read(self, read: Read) -> None:
        if not self._core.is_leader:
            read.completion.fail(NOT_LEADER)
        elif self.stopped is not None:
            read.completion.fail(SHUTTING_DOWN)
        else:
            self._reads.add(read)
            if not self._read_group_commit.active:
                self._wake()

    def _execute(self, reads: Sequence[Read]) -> None:
        """Evaluate reads that a quorum has confirmed."""
        if len(reads) == 1:
            self._read_turns.serve(self.store, reads[0])
        else:
            self._read_turns.serve_all(self.store, reads)


class _Refusal:
    """Delays the errors for unsupported commands until no retry of them can execute."""

    def __init__(
        self, commands: Sequence[Command], refusals: list[ErrorReply], completion: Completion
    ) -> None:
        self._commands = commands
        self._refusals = refusals
        self._completion = completion

    def resolve(self, results: Sequence[object]) -> None:
        """Deliver the errors; a write that was already executed gets its original result."""
        outcomes = iter(results)
        answers: list[object] = []
        for command, refusal in zip(self._commands, self._refusals, strict=True):
            outcome = next(outcomes) if command[0] == _ONCE else None
            is_kept = isinstance(outcome, list) and len(outcome) == len(("applied", None))
            if isinstance(outcome, ErrorReply):
                answers.append(outcome)
            else:
                answers.append(outcome[1] if is_kept else refusal)  # type: ignore[index]
        self._completion.resolve(answers)

    def fail(self, failure: Failure) -> None:
        self._completion.fail(failure)
