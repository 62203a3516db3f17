"""Refuses what the user of a request may not do, and takes note of it.

On a node that does not lead, a refusal could come from rights that have been extended meanwhile. So
the node asks the leader how far the log is, and judges once more by what it has applied then. Where
no leader answers, it goes by what it knows.

Owner: the dispatcher. Called only on the thread that owns the state.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AUTH
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.seams import NOT_LEADER, Failure
from raftkv.server.auth.acl_log import DeniedError
from raftkv.server.clients.runs import Run
from raftkv.server.clients.session import Session
from raftkv.server.pipeline.context import Context
from raftkv.server.pipeline.request_pipeline import RequestStream

_ANY_READ: Final = (int(Opcode.ACL_USERS),)


class _Confirmation:
    """The slot of the question how far the log is."""

    __slots__ = ("_run", "_stream")

    def __init__(self, stream: RequestStream, run: Run) -> None:
        self._stream = stream
        self._run = run

    def resolve(self, _results: Sequence[object]) -> None:
        self._stream.refresh_rights()
        self._stream.judged_again = self._run.requests[0]
        # It was certainly not carried out: it is routed anew, in its place.
        self._run.fail(NOT_LEADER)

    def fail(self, _failure: Failure) -> None:
        self.resolve(())


class Judgement:
    """Of all requests of a node that are in no run."""

    def __init__(self, context: Context) -> None:
        """Take the surroundings of the streams."""
        self._context = context

    def check(self, session: Session, arguments: list[bytes]) -> None:
        """Let pass what the user of a request may do.

        Raises:
            DeniedError: He may not.
        """
        judge = session.judge
        if judge is not None and (refusal := judge.refusal(arguments)) is not None:
            raise DeniedError(refusal)

    def begins_again(
        self, stream: RequestStream, error: CommandError, arguments: list[bytes]
    ) -> bool:
        """Whether a refused request comes again, because this node may have been behind."""
        replica = self._context.replica
        if (
            not isinstance(error, DeniedError)
            or error.refusal.reason == AUTH
            or stream.session.is_relayed
            or replica.is_leader
            or not replica.can_read_by_index
            or stream.judged_again is arguments
        ):
            stream.judged_again = None
            return False
        run = Run(stream, [arguments], 0, 1)
        stream.begin_alone(run)
        replica.read_by_index((_ANY_READ,), _Confirmation(stream, run))
        return True

    def note(self, stream: RequestStream, error: CommandError, context: str) -> None:
        """Take note of a refusal on the node of the client.

        Not of those who have not logged in yet: every client begins so, and some just try.
        """
        session = stream.session
        if not isinstance(error, DeniedError) or session.is_relayed:
            return
        if error.refusal.reason != AUTH:
            self._context.denials.add(
                error.refusal, user=session.user, context=context, describe=stream.client.describe
            )
