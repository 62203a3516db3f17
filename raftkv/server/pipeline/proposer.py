"""Passes a pipeline's commands to the replica, in the form that its kind of client needs.

Each pipeline has one `Proposer` for its whole life. Only the methods here change its mode:

    PLAIN     --start_numbering-->  NUMBERED  --stop_numbering-->  PLAIN or CLOSED
    PLAIN     --start_forward---->  MARKED    --start_forward--->  MARKED
    PLAIN     --start_receipt---->  RECEIPT

The attempts of a blocking command begin when a key changes, so `blocking.blocked_clients`
proposes them itself; `Numbering.number_attempts` gives them their number.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from raftkv.kv.apply.forward_markers import PART, name_of
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.seams import NOT_LEADER, SHUTTING_DOWN, Completion, Failure, PartialCompletion
from raftkv.server.clients.leader_refusals import NOT_LEADER_REPLY
from raftkv.server.clients.runs import Run, RunOwner
from raftkv.server.pipeline.numbering import BatchSource, Numbering
from raftkv.server.ports import Replica
from raftkv.types import NodeId

# The commands are logged as they are.
_PLAIN: Final = 0
# They come from a gateway, and get its session and their numbers.
_NUMBERED: Final = 1
# The gateway's link has closed. The rest of its batch is refused, because no fence would stop it.
_CLOSED: Final = 2
# They come from a follower, and get a marker by which it finds their results in the log.
_MARKED: Final = 3
# The node changes settings for a gateway's client, and a receipt takes the request's number.
_RECEIPT: Final = 4

_MARK: Final = int(Opcode.MARK)


class Proposer:
    """Proposes the runs of one pipeline.

    Attributes:
        numbering: The numbers of the current batch, while a gateway can resume the client.
    """

    __slots__ = (
        "_forward_number",
        "_forward_requests",
        "_forward_term",
        "_mode",
        "_origin",
        "_receipt_for",
        "_replica",
        "_writes",
        "numbering",
    )

    def __init__(self, replica: Replica) -> None:
        self.numbering: Numbering | None = None
        self._replica = replica
        self._writes = replica.writes
        self._mode = _PLAIN
        self._origin = NodeId("")
        self._forward_number = self._forward_term = self._forward_requests = 0
        self._receipt_for: Numbering | None = None

    # ------------------------------------------------------------ changes of the mode

    def start_numbering(self, source: BatchSource) -> None:
        """Number all further requests, which come in the batches of a gateway."""
        self._mode, self.numbering = _NUMBERED, Numbering(source)

    def stop_numbering(self, *, is_closed: bool) -> None:
        """End that, because the link has closed or is only relayed from now on."""
        self._mode, self.numbering = _CLOSED if is_closed else _PLAIN, None

    def start_forward(self, origin: NodeId, number: int, term: int, request_count: int) -> None:
        """Mark all further commands as those of this forward, and propose them only in its term."""
        self._mode = _MARKED
        self._origin = origin
        self._forward_number = number
        self._forward_term = term
        self._forward_requests = request_count

    def start_receipt(self, numbering: Numbering) -> None:
        """Propose a change of settings as the only request of another pipeline's batch."""
        self._mode, self._receipt_for = _RECEIPT, numbering

    def leaves_round_to_gateway(self) -> bool:
        """Whether a read that starts now needs no round, because a gateway will confirm it."""
        return self.numbering is not None and self.numbering.source.leaves_round_to_gateway()

    # ------------------------------------------------------------ proposing

    def propose(self, run: Run, commands: Sequence[Command], completion: Completion) -> None:
        """Propose one command for each request of a run; `completion` is the run or wraps it."""
        mode = self._mode
        if mode == _PLAIN:
            self._writes.propose(commands, completion)
        elif mode == _NUMBERED:
            assert self.numbering is not None
            self._writes.propose(self.numbering.numbered(run, commands), completion)
        elif mode == _MARKED:
            self._propose_marked(run.asker, commands, completion)
        elif mode == _RECEIPT:
            numbering = self._receipt_for
            assert numbering is not None
            commands = numbering.with_receipt(commands)
            self._writes.propose(commands, _WithoutReceipt(numbering, completion))
        else:
            completion.fail(SHUTTING_DOWN)

    def fence(self, request_count: int, completion: Completion) -> None:
        """Stop all copies of the current batch; complete with the positions that were executed."""
        assert self.numbering is not None
        self._writes.propose([self.numbering.fence(request_count)], completion)

    def _propose_marked(
        self, asker: RunOwner, commands: Sequence[Command], completion: Completion
    ) -> None:
        if self._forward_term != self._replica.term:
            # The sender resends them once it has seen a later term.
            asker.refuse_rest(NOT_LEADER_REPLY)
            completion.fail(NOT_LEADER)
            return
        mark = name_of(self._origin, self._forward_number)
        if len(commands) != self._forward_requests:
            # Requests rejected here, for example by the ACL check, have no result in the log.
            mark += PART
        self._writes.propose([(_MARK, mark), *commands], _WithoutMarker(completion, asker))


class _WithoutMarker(msgspec.Struct, eq=False):
    """Receives the results of forwarded commands, and drops that of their marker."""

    completion: Completion
    asker: RunOwner
    markers: int = 1

    def resolve(self, results: Sequence[object]) -> None:
        self.completion.resolve(results[self.markers :])

    def resolve_first(self, results: Sequence[object]) -> bool:
        assert isinstance(self.completion, PartialCompletion)
        results, self.markers = results[self.markers :], 0
        return bool(results) and self.completion.resolve_first(results)

    def fail(self, failure: Failure) -> None:
        self.completion.fail(failure)


class _WithoutReceipt:
    """Completes a change of settings without its receipt, and keeps it from being forwarded."""

    def __init__(self, numbering: Numbering, completion: Completion) -> None:
        self._numbering = numbering
        self._completion = completion

    def resolve(self, results: Sequence[object]) -> None:
        self._numbering.check_session(results[0])
        self._completion.resolve(results[:1])

    def fail(self, failure: Failure) -> None:
        if not self._numbering.may_report(failure):
            self._numbering.source.hand_back()
            failure = SHUTTING_DOWN if failure.definite else failure
        self._completion.fail(failure)
