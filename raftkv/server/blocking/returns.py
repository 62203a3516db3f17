"""Has the pops undone whose replies this node has withheld, by whichever node leads now.

A POP_RETURN is not idempotent. So each attempt carries a marker into the log, and is bound to one
term. Another attempt begins only if this one was refused, or if this node has applied an entry of a
later term without having seen the marker. If a snapshot may hide the marker, the node gives up.

A follower sends one return at a time, and repeats the frame until the log shows the outcome. The
leader ignores the copies, for which it needs only the highest number of each process.

A leader proposes returns before any later pop, and a follower owes one only for a client that it
has lost. Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Final

import msgspec

from raftkv.config.schema import Limits
from raftkv.kv.apply.returned_pops import return_command
from raftkv.kv.catalog.cluster_version import RETURNED_POPS
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.seams import Clock, Failure, Observer
from raftkv.server.ports import PeerLinks, Replica
from raftkv.types import NodeId, NullArray
from raftkv.types.peer_frames import PEER_RETURN

_POP_RETURN: Final = int(Opcode.POP_RETURN)
_RESEND_MS: Final = 500
# The higher bits of an attempt's number tell the processes of a node apart.
_COUNT_BITS: Final = 20
# The position of the first element in a POP_RETURN.
_ELEMENTS_AT: Final = 7

# The term and number of an attempt, the origin of the pop, and the operands of the push.
_FRAME: Final = msgspec.msgpack.Decoder(
    tuple[
        int,
        int,
        tuple[int, int, bytes, int, int, int],
        Annotated[list[bytes], msgspec.Meta(min_length=1)],
    ]
)

# A node, and the higher bits of the numbers of one of its processes.
type _Process = tuple[NodeId, int]


def encode_return(term: int, number: int, command: Command) -> bytes:
    """Return the body of the frame that asks the leader of `term` to propose a POP_RETURN."""
    return msgspec.msgpack.encode((term, number, command[1:_ELEMENTS_AT], command[_ELEMENTS_AT:]))


def _marker(node: NodeId, number: int) -> bytes:
    return b"%b return %d" % (node.encode(), number)


@dataclass(slots=True)
class _Callbacks:
    """A `Completion` made of two functions."""

    resolve: Callable[[Sequence[object]], None]
    fail: Callable[[Failure], None]


@dataclass(slots=True)
class _Attempt:
    """A return that may be in the log.

    Attributes:
        term: The only term in which it may be proposed.
        store: This node's store when it began; installing a snapshot replaces that.
        leader: The node that is asked to propose it; None for this one.
        resend_ms: When to send it to that node again.
    """

    command: Command
    number: int
    term: int
    store: object
    leader: NodeId | None
    resend_ms: int = 0


class Returns:
    """The returns that this node owes, and those that it proposes for others as the leader.

    As a `Completion`, it takes the late result of any POP_TRACED whose client was told UNKNOWN.

    Attributes:
        due: The returns to begin, oldest first. Always the same list.
    """

    def __init__(
        self, replica: Replica, network: PeerLinks, limits: Limits, clock: Clock, observer: Observer
    ) -> None:
        self.due: list[Command] = []
        self._replica = replica
        self._network = network
        self._limits = limits
        self._clock = clock
        self._observer = observer
        # An earlier process on this node has used other numbers: higher ones, if the clock was set.
        self._number = clock.wall_ms() << _COUNT_BITS
        self._attempts: dict[bytes, _Attempt] = {}  # by marker
        self._refused: list[Command] = []  # due again at the next tick
        # For each process of a node, the number up to which this term has proposed its attempts.
        self._proposed: dict[_Process, int] = {}
        self._proposed_term = 0

    # ------------------------------------------------------------ late results of pops

    def resolve(self, results: Sequence[object]) -> None:
        """Undo a pop that has committed after all."""
        (result,) = results
        if isinstance(result, list) and not isinstance(result, NullArray):
            self.due.append(return_command(result[1], result[0]))

    def fail(self, failure: Failure) -> None:
        """Note that a pop will not commit, or that this node will never know."""
        if not failure.definite:
            self._give_up("the outcome of the pop is unknown")

    # ------------------------------------------------------------ this node's returns

    def begin(self) -> None:
        """Start the returns that are due. The newest goes first, so that a list keeps its order."""
        replica, leader = self._replica, self._replica.leader
        while self.due and replica.is_leader:
            marker, attempt = self._new_attempt(None)
            completion = _Callbacks(partial(self._end, marker), partial(self._failed, marker))
            replica.writes.propose([(_POP_RETURN, marker, *attempt.command[1:])], completion)
        if self.due and not self._attempts and replica.has_leader and leader is not None:
            self._send(*self._new_attempt(leader.id))

    def _new_attempt(self, leader: NodeId | None) -> tuple[bytes, _Attempt]:
        replica = self._replica
        self._number += 1
        marker = _marker(replica.node_id, self._number)
        attempt = _Attempt(self.due.pop(), self._number, replica.term, replica.store, leader)
        self._attempts[marker] = attempt
        return marker, attempt

    def _send(self, marker: bytes, attempt: _Attempt) -> None:
        assert attempt.leader is not None
        attempt.resend_ms = self._clock.now_ms() + _RESEND_MS
        body = encode_return(attempt.term, attempt.number, attempt.command)
        room = self._limits.peer_queue_bytes_max // 2
        if len(body) > min(room, self._limits.peer_frame_bytes_max):
            del self._attempts[marker]
            self._give_up("the elements do not fit in a frame")
        elif self._network.queued_bytes(attempt.leader) + len(body) <= room:
            self._network.send(attempt.leader, PEER_RETURN, body)
            self._network.flush()

    def on_applied(self, markers: Sequence[bytes]) -> None:
        """End the attempts whose markers are in an applied entry."""
        if self._attempts:
            for marker in markers:
                self._attempts.pop(marker, None)

    def _end(self, marker: bytes, results: Sequence[object]) -> None:
        self._attempts.pop(marker, None)
        if isinstance(results[0], ErrorReply):
            self._give_up(results[0].message)

    def _failed(self, marker: bytes, failure: Failure) -> None:
        if failure.definite and marker in self._attempts:
            self._refused.append(self._attempts.pop(marker).command)

    def tick(self, now_ms: int) -> None:
        """Make the attempts due again that will never commit, and repeat an unanswered frame."""
        replica = self._replica
        for marker, attempt in list(self._attempts.items()):
            if attempt.store is not replica.store:
                del self._attempts[marker]
                self._give_up("a snapshot has replaced the log")
            elif replica.applied_term > attempt.term:
                self._refused.append(self._attempts.pop(marker).command)
            elif attempt.leader is not None and now_ms >= attempt.resend_ms:
                self._send(marker, attempt)
        while self._refused:
            self.due.append(self._refused.pop())

    @property
    def are_owed(self) -> bool:
        """Whether any return of this node has yet to commit."""
        return bool(self.due or self._refused or self._attempts)

    def stop(self) -> None:
        """Report the returns that end with this process."""
        if self.are_owed:
            self._give_up("shutting down")

    def _give_up(self, reason: str) -> None:
        self._observer.event("pop_not_returned", reason=reason)

    # ------------------------------------------------------------ the returns of other nodes

    def received(self, node: NodeId, body: bytes | memoryview) -> None:
        """Propose another node's return, unless it is a copy or is meant for another leader."""
        try:
            term, number, origin, operands = _FRAME.decode(body)
        except msgspec.DecodeError as error:
            self._observer.event("forward_malformed", peer=node, error=str(error))
            return
        replica = self._replica
        if term != replica.term or replica.store.cluster_version < RETURNED_POPS:
            return
        if term != self._proposed_term:
            self._proposed, self._proposed_term = {}, term
        process = node, number >> _COUNT_BITS
        if self._proposed.get(process, 0) < number:
            self._proposed[process] = number
            commands = [(_POP_RETURN, _marker(node, number), *origin, *operands)]
            failed = partial(self._accept_copy, process, number)
            replica.writes.propose(commands, _Callbacks(lambda _results: None, failed))

    def _accept_copy(self, process: _Process, number: int, failure: Failure) -> None:
        if failure.definite and self._proposed.get(process) == number:
            self._proposed[process] = number - 1
