"""Recovers the outcome of forwarded requests whose replies were lost, from this node's log.

The leader logs a marker before the commands that it executes for another node
(`kv.apply.forward_markers`). If the leader then fails, the forwarding node learns the outcome from
the log. Either it applies the marked commands and replies with their results, or it first applies
an entry of a later term, in which case they will never commit and are rerouted. Replies that
are too large for the leader to send are found in the same way.

The outcome stays unknown if the deadline passes first, or if a snapshot replaced that part of the
log.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import msgspec

from raftkv.kv.apply.forward_markers import NOT_KEPT, PART, number_in
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.seams import NOT_LEADER
from raftkv.server.clients.runs import Run
from raftkv.server.ports import Replica
from raftkv.types import NodeId, Term


class Sent(msgspec.Struct, eq=False):
    """A group of forwarded requests (a forward) that awaits its outcome.

    Attributes:
        run: Its requests.
        node: Where it was sent.
        size: What it counts toward the limit on forwards in flight.
        term: The only term in which the leader may execute it.
        store: This node's store when it was sent; None if the log cannot show its outcome.
        paused_ms: Time spent in long commands since then.
        pieces: The frames of a large reply that have arrived so far.
        results: The results found in the log; None until the marker is applied.
        reason: Why its replies will not arrive.
    """

    run: Run
    node: NodeId
    size: int
    term: Term
    store: object
    paused_ms: int = 0
    pieces: tuple[bytes, ...] = ()
    results: Sequence[object] | None = None
    reason: str = ""

    def is_seen_by(self, replica: Replica) -> bool:
        """Whether this node has applied every entry since forwarding.

        Installing a snapshot replaces the store, and skips the entries that it covers.
        """
        return replica.store is self.store


class LostForwards:
    """Forwarded requests whose outcome may have to be recovered from the log."""

    def __init__(
        self, replica: Replica, in_flight: Mapping[int, Sent], give_up: Callable[[Run, str], None]
    ) -> None:
        """Create the tracker.

        Args:
            replica: This node's replica.
            in_flight: The forwards whose replies may still arrive, by number.
            give_up: Replies to requests whose outcome stays unknown.
        """
        self._replica = replica
        self._in_flight = in_flight
        self._give_up = give_up
        self._lost: dict[int, Sent] = {}

    def __bool__(self) -> bool:
        return bool(self._lost)

    def on_forwards_applied(self, marks: Sequence[bytes], results: Sequence[object]) -> None:
        """Extract the results of this node's forwarded requests from an applied entry."""
        if not (self._in_flight or self._lost):
            return
        node = self._replica.node_id
        # The markers are in the order of the results, so one pass finds them all.
        rest = enumerate(results, 1)
        for name in marks:
            number = number_in(name, node)
            sent = self._in_flight.get(number) or self._lost.get(number)
            if sent is None:
                continue
            if name.endswith(PART):
                sent.results = ()
            else:
                # Compare by identity: a client may have stored the same bytes.
                first = next(position for position, one in rest if one is name)
                sent.results = results[first : first + sent.run.end - sent.run.first]

    def lose(self, number: int, sent: Sent, reason: str) -> bool:
        """Start recovering lost replies from the log; return False if it cannot show them."""
        if sent.store is None:
            return False
        self._lost[number], sent.reason = sent, reason
        # The time in long commands counts neither here, nor if the run is rerouted.
        sent.run.arrived_ms += sent.paused_ms
        return True

    def settle(self, now_ms: int, timeout_ms: int) -> None:
        """Complete the requests with lost replies whose outcome is now known or that timed out."""
        for number, sent in list(self._lost.items()):
            run = sent.run
            is_late = now_ms >= run.arrived_ms + timeout_ms
            is_over = self._replica.applied_term > sent.term
            if sent.results is None and sent.is_seen_by(self._replica) and not (is_over or is_late):
                continue
            del self._lost[number]
            if sent.results is not None:
                if self._are_whole(sent):
                    run.resolve(sent.results)
                else:
                    self._give_up(run, sent.reason)
            elif is_over and sent.is_seen_by(self._replica):
                # The new leader is known, so reroute at once instead of holding the run.
                run.forwarded = False
                run.fail(NOT_LEADER)
            else:
                self._give_up(run, sent.reason)

    def _are_whole(self, sent: Sent) -> bool:
        """Whether the results in the log are complete enough to send to the client."""
        run, results = sent.run, sent.results
        assert results is not None
        if len(results) < run.end - run.first:
            return False  # They span several entries, or some are not in the log.
        return not any(
            type(one) is ErrorReply and one.message == NOT_KEPT.message for one in results
        )
