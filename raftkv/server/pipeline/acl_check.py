"""Checks requests against the user's ACL, and records denials in the ACL log.

A follower may deny a request only because it has not yet applied a grant. So before it reports a
denial, it catches up to the leader's read index and checks again. If no leader responds, the local
ACL state decides. It also catches up after a client has changed its own user.

A request that is denied only because the login is provisional waits as it would for a leader.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AUTH
from raftkv.kv.apply.exactly_once import ONCE_HEAD
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands.acl import ANY_READ
from raftkv.seams import NOT_LEADER, Failure
from raftkv.server.auth.acl_log import DeniedError
from raftkv.server.auth.provisional import UNCONFIRMED
from raftkv.server.clients.multi import is_allowed_by
from raftkv.server.clients.runs import Run
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.pipeline.request_pipeline import RequestPipeline

_ONCE: Final = int(Opcode.ONCE)
_USER_CHANGES: Final = (int(Opcode.ACL_SETUSER), int(Opcode.ACL_DELUSER))


def changes_users(command: Command) -> bool:
    """Whether a command changes the ACL, so that later requests cannot be checked before it."""
    return command[ONCE_HEAD if command[0] == _ONCE else 0] in _USER_CHANGES


class _Confirmation:
    """Receives the result of the read-index request that precedes the second ACL check."""

    __slots__ = ("_is_required", "_pipeline", "_run")

    def __init__(self, pipeline: RequestPipeline, run: Run, is_required: bool) -> None:
        self._is_required = is_required
        self._pipeline = pipeline
        self._run = run

    def resolve(self, _results: Sequence[object]) -> None:
        self._pipeline.refresh_permissions()
        self._pipeline.rechecked_request = self._run.requests[0]
        # The request was definitely not executed; NOT_LEADER reroutes it in order.
        self._run.fail(NOT_LEADER)

    def fail(self, failure: Failure) -> None:
        if self._is_required:
            self._run.forwarded = True
            self._run.fail(failure)
        else:
            self.resolve(())


class AclCheck:
    """ACL checks for the requests that the dispatcher executes individually."""

    def __init__(self, context: PipelineContext) -> None:
        self._context = context

    def check(self, settings: ConnectionSettings, arguments: list[bytes]) -> None:
        """Check a request against the permissions of the client's user.

        Raises:
            DeniedError: The request is not allowed.
        """
        acl_checker = settings.acl_checker
        if acl_checker is None or is_allowed_by(acl_checker, arguments):
            return
        if (refusal := acl_checker.refusal(arguments)) is not None:
            raise DeniedError(refusal)

    def begins_again(
        self,
        pipeline: RequestPipeline,
        error: CommandError,
        requests: list[list[bytes]],
        position: int,
    ) -> bool:
        """Retry a denied request if this node's ACLs may be stale; return True if it is retried.

        The requests after it then wait.
        """
        replica, arguments = self._context.replica, requests[position]
        if isinstance(error, DeniedError) and error.refusal is UNCONFIRMED:
            if pipeline.is_patient and not self._context.leader_tracker.draining:
                pipeline.hold(requests, position)
                return True
            return False
        if (
            not isinstance(error, DeniedError)
            or error.refusal.reason == AUTH
            or pipeline.settings.is_forwarded
            or replica.is_leader
            or not replica.reads.can_read_by_index
            or pipeline.rechecked_request is arguments
        ):
            pipeline.rechecked_request = None
            return False
        self.catch_up(pipeline, requests, position)
        return True

    def catch_up(
        self,
        pipeline: RequestPipeline,
        requests: list[list[bytes]],
        position: int,
        *,
        is_required: bool = False,
    ) -> None:
        """Continue at `position` once this follower has applied the leader's read index.

        If it cannot, the request goes on nonetheless, or with `is_required` fails as a read would.
        """
        run = Run(pipeline, [requests[position]], 0, 1)
        pipeline.begin_alone(run)
        self._context.replica.reads.read_by_index(
            (ANY_READ,), _Confirmation(pipeline, run, is_required)
        )
        pipeline.wait(requests, position + 1)

    def note(self, pipeline: RequestPipeline, error: CommandError, context: str) -> None:
        """Record a denial in the ACL log of the client's own node.

        Missing authentication is not recorded: every client starts that way, and some probe.
        """
        settings = pipeline.settings
        if not isinstance(error, DeniedError) or settings.is_forwarded:
            return
        if error.refusal.reason != AUTH and error.refusal is not UNCONFIRMED:
            self._context.denials.add(
                error.refusal,
                user=settings.user,
                context=context,
                describe=pipeline.client.describe,
            )
