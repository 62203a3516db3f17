"""What became of forwards whose replies will not come, as this node's own log says it.

The leader puts a mark in front of what it carries out for another node
(`kv.apply.forward_markers`). So when it dies, its last entries tell the other node whether they
were committed: it applies them, and has the results; or it applies one of a later leader first, and
they never will be. In the first case the client gets its replies, in the second its requests find
their way anew.

Without an answer by the deadline, or where a snapshot came instead of the log, the outcome stays
unknown. Owner: `forwarding`. Tests: tests/unit/server/pipeline/test_forwarding.py.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from raftkv.kv.apply.forward_markers import NOT_KEPT, PART, name_of
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.seams import DISCARDED, NOT_LEADER, Failure, Slot
from raftkv.server.clients.runs import Run
from raftkv.server.ports import Replica
from raftkv.types import Term


class MarkedSlot:
    """The slot of commands behind a mark, on the node that leads."""

    __slots__ = ("_slot", "asker")

    def __init__(self, slot: Slot) -> None:
        """Stand for the slot of the commands."""
        self._slot = slot
        self.asker = getattr(slot, "asker", slot)

    def resolve(self, results: Sequence[object]) -> None:
        """Take one result a command, and that of the mark."""
        self._slot.resolve(results[1:])

    def fail(self, failure: Failure) -> None:
        """Take the reason why there are none."""
        self._slot.fail(failure)


def propose_marked(
    replica: Replica, term: int, mark: bytes, count: int, commands: Sequence[Command], slot: Slot
) -> None:
    """Propose commands behind a mark.

    Args:
        replica: Of this node.
        term: In which the sender expects them. Once it has seen a later one, it sends them anew.
        mark: Names the forward.
        count: How many requests it has. The log has no results of those that are refused here, by
            the rights of their user for example; the mark says so.
        commands: What to propose.
        slot: Takes their results.
    """
    if replica.term != term:
        slot.fail(DISCARDED)
        return
    if len(commands) != count:
        mark += PART
    replica.propose([(int(Opcode.MARK), mark), *commands], MarkedSlot(slot))


class Sent:
    """One forward, as the log knows it.

    Attributes:
        number: Of the forward.
        run: Its requests.
        term: That in which the leader carries them out, or nobody.
        results: What the log says; None before it does.
    """

    __slots__ = ("_store", "number", "results", "run", "term")

    def __init__(self, replica: Replica, number: int, run: Run) -> None:
        """Remember when it was sent."""
        self.number = number
        self.run = run
        self.term: Term = replica.term
        self.results: Sequence[object] | None = None
        # A snapshot makes another one; what is in it was not applied one by one.
        self._store = replica.store

    def is_seen_by(self, replica: Replica) -> bool:
        """Whether the node has applied everything since then."""
        return replica.store is self._store


class LostForwards:
    """Those that wait for the log."""

    def __init__(self, replica: Replica, give_up: Callable[[Run], None]) -> None:
        """Wait for none.

        Args:
            replica: Of this node.
            give_up: Answers a run whose outcome stays unknown.
        """
        self._replica = replica
        self._give_up = give_up
        # Also those whose replies may still come.
        self._sent: dict[bytes, Sent] = {}
        self._lost: dict[bytes, Sent] = {}

    def __bool__(self) -> bool:
        return bool(self._lost)

    def expect(self, number: int, run: Run) -> None:
        """Begin to look for the mark of a forward that leaves."""
        name = name_of(self._replica.node_id, number)
        self._sent[name] = Sent(self._replica, number, run)

    def answered(self, number: int) -> None:
        """Its replies have come."""
        self._sent.pop(name_of(self._replica.node_id, number), None)

    def carried_out(self, marks: Sequence[bytes], results: Sequence[object]) -> None:
        """Take what an entry says of the forwards of all nodes."""
        for name in marks:
            sent = self._sent.get(name.removesuffix(PART))
            if sent is None:
                continue
            if name.endswith(PART):
                sent.results = ()
            else:
                # The very object: a client may have stored the same bytes.
                first = next(place for place, one in enumerate(results, 1) if one is name)
                sent.results = results[first : first + sent.run.end - sent.run.first]

    def lose(self, number: int) -> bool:
        """Wait for the log to say what became of a forward; False where it cannot."""
        name = name_of(self._replica.node_id, number)
        sent = self._sent.get(name)
        if sent is None:
            return False
        self._lost[name] = sent
        return True

    def settle(self, now_ms: int, timeout_ms: int) -> None:
        """Answer those of which the log has said enough."""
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
                # Who leads is known, so that nobody has to wait for news.
                run.forwarded = False
                run.fail(NOT_LEADER)
            else:
                self._give_up(run)

    def _are_whole(self, sent: Sent) -> bool:
        """Whether the client can be given these results as they are."""
        run, results = sent.run, sent.results
        assert results is not None
        if len(results) < run.end - run.first:
            return False  # They were in several entries, or are not in the log.
        return not any(
            type(one) is ErrorReply and one.message == NOT_KEPT.message for one in results
        )
