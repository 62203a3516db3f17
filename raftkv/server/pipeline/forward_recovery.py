"""Recovers the outcome of forwarded requests whose replies were lost, from this node's log.

The leader logs a marker before the commands that it executes for another node
(`kv.apply.forward_markers`). If the leader then fails, the forwarding node learns the outcome from
the log. Either it applies the marked commands and replies with their results, or it first applies
an entry of a later term, in which case they will never commit and are rerouted.

The outcome stays unknown if the deadline passes first, or if a snapshot replaced that part of the
log.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from raftkv.kv.apply.forward_markers import NOT_KEPT, PART, name_of
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.seams import DISCARDED, NOT_LEADER, Completion, Failure
from raftkv.server.clients.runs import Run
from raftkv.server.ports import Replica
from raftkv.types import Term


class MarkedCompletion:
    """Receives the results of forwarded commands on the leader, and drops that of their marker."""

    __slots__ = ("_slot", "asker")

    def __init__(self, slot: Completion) -> None:
        self._slot = slot
        self.asker = getattr(slot, "asker", slot)

    def resolve(self, results: Sequence[object]) -> None:
        self._slot.resolve(results[1:])

    def fail(self, failure: Failure) -> None:
        self._slot.fail(failure)


def propose_marked(
    replica: Replica,
    term: int,
    mark: bytes,
    count: int,
    commands: Sequence[Command],
    slot: Completion,
) -> None:
    """Propose forwarded commands, preceded by a marker that identifies them in the log.

    Args:
        replica: This node's replica.
        term: The only term in which they may be proposed. The sender resends them once it has seen
            a later one.
        mark: Identifies the forward.
        count: Number of requests in the forward. Requests rejected here, for example by the ACL
            check, have no result in the log; the marker then flags the forward as partial.
        commands: The commands to propose.
        slot: Receives their results.
    """
    if replica.term != term:
        slot.fail(DISCARDED)
        return
    if len(commands) != count:
        mark += PART
    replica.propose([(int(Opcode.MARK), mark), *commands], MarkedCompletion(slot))


class Sent:
    """A group of forwarded requests (a forward) whose marker may appear in the log.

    Attributes:
        number: The forward's number.
        run: Its requests.
        term: The only term in which the leader may execute them.
        results: The results found in the log; None until the marker is applied.
    """

    __slots__ = ("_store", "number", "results", "run", "term")

    def __init__(self, replica: Replica, number: int, run: Run) -> None:
        self.number = number
        self.run = run
        self.term: Term = replica.term
        self.results: Sequence[object] | None = None
        # Installing a snapshot replaces the store, and skips the entries that it covers.
        self._store = replica.store

    def is_seen_by(self, replica: Replica) -> bool:
        """Whether this node has applied every entry since forwarding, with no snapshot install."""
        return replica.store is self._store


class LostForwards:
    """Forwarded requests whose outcome may have to be recovered from the log."""

    def __init__(self, replica: Replica, give_up: Callable[[Run], None]) -> None:
        """Create the tracker; `give_up` replies to requests whose outcome stays unknown."""
        self._replica = replica
        self._give_up = give_up
        # Includes forwards whose replies may still arrive.
        self._sent: dict[bytes, Sent] = {}
        self._lost: dict[bytes, Sent] = {}

    def __bool__(self) -> bool:
        return bool(self._lost)

    def expect(self, number: int, run: Run) -> None:
        """Start watching the log for the marker of requests that are being forwarded."""
        name = name_of(self._replica.node_id, number)
        self._sent[name] = Sent(self._replica, number, run)

    def answered(self, number: int) -> None:
        """Stop watching the log for the marker of forwarded requests."""
        self._sent.pop(name_of(self._replica.node_id, number), None)

    def on_forwards_applied(self, marks: Sequence[bytes], results: Sequence[object]) -> None:
        """Extract the results of this node's forwarded requests from an applied entry."""
        for name in marks:
            sent = self._sent.get(name.removesuffix(PART))
            if sent is None:
                continue
            if name.endswith(PART):
                sent.results = ()
            else:
                # Compare by identity: a client may have stored the same bytes.
                first = next(position for position, one in enumerate(results, 1) if one is name)
                sent.results = results[first : first + sent.run.end - sent.run.first]

    def lose(self, number: int) -> bool:
        """Start recovering lost replies from the log; return False if the requests are unmarked."""
        name = name_of(self._replica.node_id, number)
        sent = self._sent.get(name)
        if sent is None:
            return False
        self._lost[name] = sent
        return True

    def settle(self, now_ms: int, timeout_ms: int) -> None:
        """Complete the requests with lost replies whose outcome is now known or that timed out."""
        for name, sent in list(self._lost.items()):
            run = sent.run
            is_late = now_ms >= run.arrived_ms + timeout_ms
            is_over = self._replica.applied_term > sent.term
            if sent.results is None and sent.is_seen_by(self._replica) and not (is_over or is_late):
                continue
            del self._lost[name], self._sent[name]
            if sent.results is not None:
                if self._are_whole(sent):
                    run.resolve(sent.results)
                else:
                    self._give_up(run)
            elif is_over and sent.is_seen_by(self._replica):
                # The new leader is known, so reroute at once instead of holding the run.
                run.forwarded = False
                run.fail(NOT_LEADER)
            else:
                self._give_up(run)

    def _are_whole(self, sent: Sent) -> bool:
        """Whether the results in the log are complete enough to send to the client."""
        run, results = sent.run, sent.results
        assert results is not None
        if len(results) < run.end - run.first:
            return False  # They span several entries, or some are not in the log.
        return not any(
            type(one) is ErrorReply and one.message == NOT_KEPT.message for one in results
        )
