"""Blocking pops: clients that wait until a key has elements.

A blocking pop is logged as an ordinary non-blocking pop. If it finds nothing, or other clients
already wait for the key, the client waits on the leader. When an entry adds elements to the key,
the pop is proposed again for one client per element, longest wait first. Waits are not logged and
not known to other nodes. A leader that steps down fails its waiting clients so that they are
rerouted; their pops were certainly not executed, unless an attempt is in flight.

Delivery is at most once: an element is removed only for a client that was still waiting when its
pop was proposed. If its connection ends before the result is known, the client gets no reply, and
this node returns the element. That includes a forwarded pop, whose reply the follower cannot learn
from the log, and a pop that commits after its client was told UNKNOWN. Once the leader has sent the
reply to a forwarded pop, only the follower returns it. Only the owner of its session returns a
numbered pop.

`BlockedRun` is one client's wait, `BlockedClients` serves them all, and `wait_queues` keeps the
order. Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import hiredis

from raftkv.config.schema import Limits
from raftkv.kv.apply.exactly_once import ONCE_HEAD, attempt_of_user
from raftkv.kv.apply.returned_pops import is_returnable, return_command
from raftkv.kv.catalog.opcodes import Command, ErrorReply, InfoKind, Opcode
from raftkv.resp.encoder import encode
from raftkv.seams import NOT_LEADER, OVERLOADED, SHUTTING_DOWN, Completion, Failure
from raftkv.server.blocking.requests import BlockingPop
from raftkv.server.blocking.returns import Returns
from raftkv.server.blocking.wait_queues import WaitList
from raftkv.server.clients.runs import Run, RunOwner
from raftkv.server.cluster.leader_tracker import LeaderTracker
from raftkv.system.fair_share import Budget
from raftkv.types import NullArray

_TYPE: Final = int(Opcode.TYPE)
_TRACED: Final[Command] = (int(Opcode.POP_TRACED),)
_SIZE_OPCODES: Final = {"list": int(Opcode.LLEN), "zset": int(Opcode.ZCARD)}
# After these failures, waiting on this node is pointless.
_FINAL_REASONS: Final = frozenset((NOT_LEADER.reason, SHUTTING_DOWN.reason))


class BlockedRun(Run):
    """One pending blocking pop; implements `wait_queues.KeyWaiter`.

    Attributes:
        ends_with: If set, the result to reply with instead of waiting any longer.
        size: Total size of the request's arguments.
        wrapper: The fields that precede each attempt in the log, for a numbered pop.
        is_traced: The latest attempt also reports how to undo it.
        origin: How to undo a forwarded pop, once the leader has said that it took something.
        is_replay: An earlier attempt has taken an element, which the next one returns.
        saw_empty: False while it has queued behind others without ever finding its keys empty.
    """

    wrapper: Command = ()
    origin: object = None
    is_replay = False
    is_traced = False

    def __init__(
        self, asker: RunOwner, request: list[bytes], pop: BlockingPop, clients: BlockedClients
    ) -> None:
        """Wrap a request; its timeout starts now."""
        # Reference only this request, so that the wait does not keep its neighbors in memory.
        super().__init__(asker, [request], 0, 1)
        self.size = sum(map(len, request))
        self.user = asker.settings.user
        self.pop = pop
        self.keys = pop.keys
        self.type_name = pop.type_name
        self.number = 0
        self.tried: bytes | None = None
        self.ends_with: object = None
        self.saw_empty = True
        self._clients = clients
        self.deadline_ms = 0
        if pop.timeout_ms:
            self.deadline_ms = asker.clock.now_ms() + pop.timeout_ms

    @property
    def is_absent(self) -> bool:
        return self.asker.settings.is_absent

    @property
    def may_write(self) -> bool:
        """Whether the command takes what it returns, which all but XREAD do."""
        return self.type_name != "stream" or self.pop.group is not None

    @property
    def heir(self) -> Completion | None:
        """What gets the result of the attempt in flight, if that comes too late for the client."""
        return self._clients.returns if self.is_traced else None

    def resolve(self, results: Sequence[object]) -> None:
        """Handle the result of a pop attempt; keep waiting if it found nothing."""
        (result,) = results
        tried, self.tried = self.tried, None
        if result is None or isinstance(result, NullArray) or self._lost(tried, result):
            self._keep_waiting()
        elif self.is_traced and isinstance(result, list):
            self._deliver(result[0], result[1])
        else:
            self.finish(result)
        if tried is not None:
            self._clients.look_again((tried,))

    def fail(self, failure: Failure) -> None:
        """Handle a failed pop attempt."""
        tried, self.tried = self.tried, None
        if failure.definite and (self.ends_with is not None or self.asker.quitting):
            self._keep_waiting()
        elif failure.definite and self.number and failure.reason not in _FINAL_REASONS:
            # A temporary rejection: keep waiting, and retry at the next tick.
            self._clients.look_later(tried)
        else:
            self._clients.forget(self)
            if failure.reason == NOT_LEADER.reason:
                self.requests, self.first, self.end = [self._rest_of_request()], 0, 1
                # Time spent blocking does not count against the request timeout.
                self.arrived_ms = self.asker.clock.now_ms()
            super().fail(failure)

    def resolve_encoded(self, replies: list[bytes]) -> None:
        """Handle the leader's reply, which is empty if the wait was cancelled."""
        is_element = self.origin is not None and replies[0].startswith(b"*")
        if is_element and not self.asker.takes_pop(self.origin):
            reader = hiredis.Reader()
            reader.feed(b"".join(replies))
            self._undo(reader.gets(), self.origin)
            return
        if self.ends_with is not None and not any(replies):
            replies = [encode(self.ends_with, self.protocol)]
        super().resolve_encoded(replies)

    def look_later(self) -> None:
        """Have its keys checked for elements at the next tick."""
        for key in self.keys:
            self._clients.look_later(key)

    def leave(self) -> None:
        """Cancel the wait because the connection is closing."""
        self._clients.leave(self)

    def finish(self, result: object) -> None:
        """End the wait and reply with `result`."""
        self._clients.forget(self)
        super().resolve([result])

    def drop(self) -> None:
        """End the wait without a reply, because the client is gone."""
        self._clients.forget(self)
        super().resolve_encoded([])

    def _deliver(self, result: object, origin: object) -> None:
        """Reply with the elements, or return them if the client may be gone; never both."""
        if self.asker.takes_pop(origin):
            self.finish(result)
        else:
            self._undo(result, origin)

    def _undo(self, result: object, origin: object) -> None:
        self._clients.give_back(return_command(origin, result))
        self.drop()
        self.asker.quit()

    def _keep_waiting(self) -> None:
        """Keep the client blocked, unless its wait ended while the pop attempt was in flight."""
        if self.asker.quitting:
            self.drop()
        elif self.ends_with is not None:
            self.finish(self.ends_with)
        else:
            self._clients.wait(self)

    def _lost(self, tried: bytes | None, result: object) -> bool:
        """Whether a pop failed only because the key changed type, so the client keeps waiting.

        WRONGTYPE is still returned to a stream consumer, whose group no longer exists, and when it
        concerns the destination key of a move.
        """
        return (
            tried is not None
            and self.pop.group is None
            and isinstance(result, ErrorReply)
            and result.message.startswith("WRONGTYPE")
            and self._clients.type_at(tried) != self.type_name
        )

    def _rest_of_request(self) -> list[bytes]:
        """Return the request with its remaining timeout, for another leader."""
        args = list(self.requests[self.first])
        if self.deadline_ms:
            left_ms = max(self.deadline_ms - self.asker.clock.now_ms(), 1)
            args[self.pop.timeout_at] = self.pop.timeout_argument(left_ms)
        return args


class BlockedClients:
    """The clients that are blocked on this node while it is the leader."""

    def __init__(
        self,
        leader_tracker: LeaderTracker,
        limits: Limits,
        cancel: Callable[[BlockedRun], None],
        returns: Returns,
    ) -> None:
        """Create an empty wait list.

        Args:
            leader_tracker: Leadership and drain state of this node.
            limits: Bound the number of awaited keys and the size of waiting requests.
            cancel: Cancels a forwarded blocking command on the leader.
            returns: Has the pops undone that have reached nobody.
        """
        self.returns = returns
        self._due_returns = returns.due
        self._leader_tracker = leader_tracker
        self._replica = leader_tracker.replica
        self._cancel = cancel
        self._waits: WaitList[BlockedRun] = WaitList(
            limits.blocked_keys_max, limits.uncommitted_bytes_max
        )
        # Keys to check before this replica turn ends, and at the next tick.
        self._again: dict[bytes, None] = {}
        self._later: dict[bytes, None] = {}
        # Streams to check when a pending entry will be idle enough for a waiter, by clock time.
        self._claims_due: dict[bytes, int] = {}
        self._replica.reads.await_keys(self._waits.keys)

    def __len__(self) -> int:
        return len(self._waits)

    @property
    def budgets(self) -> list[Budget[bytes]]:
        return [self._waits.key_budget, self._waits.memory_budget]

    def type_at(self, key: bytes) -> object:
        """Return a key's type in the local store."""
        return self._replica.reads.read_stale((_TYPE, key))

    # ------------------------------------------------------------ one wait

    def number_attempts(self, run: BlockedRun, once: Command) -> None:
        """Give all attempts of a blocking command the number of the KV ONCE around it."""
        opcode, session_id, number, lowest = once[:ONCE_HEAD]
        field = attempt_of_user(session_id, run.asker.settings.user_number)
        run.wrapper = (opcode, field, number, lowest)
        run.is_replay = self._replica.store.has_used(session_id, number)

    def begin(self, run: BlockedRun) -> None:
        """Attempt a pop, or queue the client after those that already wait."""
        takes_element = run.type_name != "stream" and not run.is_replay
        must_queue = run.is_absent or self._waits.await_any(run.keys, run.type_name)
        if takes_element and must_queue and self._fits(run):
            # An immediate attempt could take an element meant for an earlier waiter.
            run.saw_empty = self._filled_key(run) is None
            self.wait(run)
            self.serve()
        else:
            self._attempt(run, run.pop.command)

    def _attempt(self, run: BlockedRun, command: Command) -> None:
        replica = self._replica
        run.is_traced = not run.wrapper and is_returnable(command, replica.store.cluster_version)
        replica.writes.propose([(_TRACED if run.is_traced else run.wrapper) + command], run)

    def give_back(self, command: Command) -> None:
        """Have a pop undone, before any pop that is proposed later."""
        self._due_returns.append(command)

    def _fits(self, run: BlockedRun) -> bool:
        """Whether every key is missing or has the expected type."""
        return all(self.type_at(key) in ("none", run.type_name) for key in run.keys)

    def _filled_key(self, run: BlockedRun) -> bytes | None:
        """Return the first of a client's keys that has elements in the local store."""
        for key in run.keys:
            if self.type_at(key) == run.type_name:
                return key
        return None

    def wait(self, run: BlockedRun) -> None:
        """Block a client whose pop attempt found nothing."""
        if self._leader_tracker.draining:
            run.fail(SHUTTING_DOWN)
        elif not self._replica.is_leader:
            run.fail(NOT_LEADER)
        elif not self._waits.add(run):
            run.fail(OVERLOADED)
        else:
            # A later command in the same entry may have added elements.
            self.look_again(run.keys)

    def forget(self, run: BlockedRun) -> None:
        """Remove a client from the wait list."""
        self._waits.remove(run)

    def end(self, run: BlockedRun, result: object) -> None:
        """Unblock a client with `result`, unless a pop attempt in flight finds an element."""
        if run.forwarded:
            run.ends_with = result
            self._cancel(run)
        elif run.number and run.tried is None:
            run.finish(result)
        else:
            run.ends_with = result

    def leave(self, run: BlockedRun) -> None:
        """Cancel the wait of a client whose connection is closing."""
        if run.forwarded:
            self._cancel(run)
        elif run.number and run.tried is None:
            run.drop()

    # -------------------------------------------------------------- all waits

    def look_again(self, keys: Sequence[bytes]) -> None:
        """Check these keys for elements before the current replica turn ends."""
        for key in keys:
            self._again[key] = None

    def look_later(self, key: bytes | None) -> None:
        """Check this key for elements at the next tick."""
        if key is not None:
            self._later[key] = None

    def serve(self) -> None:
        """Propose pops for blocked clients whose keys have elements, once per replica turn."""
        if self._due_returns:
            self.returns.begin()
        again, self._again = self._again, {}
        if not self._waits:
            return
        for key in self._replica.reads.take_ready():
            again[key] = None
        for key in again:
            type_name = str(self.type_at(key))
            for run in self._readers(key, is_stream=type_name == "stream"):
                run.tried = key
                self._attempt(run, run.pop.command)
            opcode = _SIZE_OPCODES.get(type_name)
            if opcode is None:
                continue
            size = self._replica.reads.read_stale((opcode, key))
            assert isinstance(size, int)
            for run in self._waits.first(key, type_name, size):
                run.tried = key
                self._attempt(run, run.pop.command_for(key))

    def _readers(self, key: bytes, *, is_stream: bool) -> list[BlockedRun]:
        """Return the clients blocked on a stream that now has entries or has lost their group.

        From a consumer group, choose at most one waiter per new or claimable entry.
        """
        if not self._waits.await_any((key,), "stream"):
            return []
        waiting = self._waits.first(key, "stream", len(self._waits))
        if not is_stream:
            return [run for run in waiting if run.pop.group is not None]
        new: dict[bytes, int] = {}
        claimers: dict[bytes, list[BlockedRun]] = {}
        chosen = []
        for run in waiting:
            group = run.pop.group
            if group is None:
                if not isinstance(self._replica.reads.read_stale(run.pop.command), NullArray):
                    chosen.append(run)
                continue
            if group not in new:
                new[group] = self._count_new(key, group, len(waiting))
            if new[group] > 0:
                new[group] -= 1
                chosen.append(run)
            elif run.pop.min_idle_ms is not None:
                claimers.setdefault(group, []).append(run)
        for group, runs in claimers.items():
            chosen += self._claimers(key, group, runs)
        return chosen

    def _claimers(self, key: bytes, group: bytes, runs: list[BlockedRun]) -> list[BlockedRun]:
        """Return the waiters that can claim an entry now, and note when the next one can."""
        idle_times = self._replica.reads.read_stale(
            (int(Opcode.STREAM_IDLE), key, group, len(runs))
        )
        if not isinstance(idle_times, list):
            return runs
        chosen: list[BlockedRun] = []
        for run in runs:
            if len(chosen) == len(idle_times):
                break
            left_ms = run.pop.min_idle_ms - idle_times[len(chosen)]
            if left_ms <= 0:
                chosen.append(run)
            else:
                due_ms = run.asker.clock.now_ms() + left_ms
                self._claims_due[key] = min(due_ms, self._claims_due.get(key, due_ms))
        return chosen

    def _count_new(self, key: bytes, group: bytes, limit: int) -> int:
        """Return the number of entries not yet delivered to a group, up to `limit`.

        For a deleted group, return `limit`, so that all its consumers get the error.
        """
        found = self._replica.reads.read_stale(
            (int(Opcode.XINFO), int(InfoKind.NEWS), key, group, limit)
        )
        return found if isinstance(found, int) else limit

    def tick(self, now_ms: int) -> None:
        """Time out waits, serve due claims and retry rejected attempts; called every 50 ms."""
        for run in self._waits.due(now_ms):
            if not run.saw_empty and run.tried is None:
                if run.is_absent and self._filled_key(run) is not None:
                    continue
                self._try_at_last(run)
            if run.number:
                self.end(run, NullArray())
        for key, due_ms in list(self._claims_due.items()):
            if due_ms <= now_ms or key not in self._waits.keys:
                del self._claims_due[key]
                self.look_later(key)
        self.returns.tick(now_ms)
        if self._later or self._due_returns:
            self._again.update(self._later)
            self._later = {}
            self.serve()

    def _try_at_last(self, run: BlockedRun) -> None:
        """Attempt a pop, since null would be wrong for keys that had elements all the time.

        Those are meant for earlier waiters, whose pops may take longer than this wait to commit.
        """
        run.saw_empty = True
        run.tried = self._filled_key(run)
        if run.tried is not None:
            self._attempt(run, run.pop.command)

    def end_all(self, failure: Failure) -> None:
        """Fail all waits, because this node has lost leadership or is shutting down."""
        for run in self._waits:
            if run.tried is None:
                run.fail(failure)
