"""The audit trail of administrative commands: changes of members, users or settings, flushes.

Each such request from a client of this node produces one log event with its outcome. The command
catalog marks them as `audited`; they are executed individually, so other requests have no overhead.
Commands called by a script are logged by the leader, the only node that knows them. Passwords are
never logged.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.audited_commands import (
    AuditedScriptCommand,
    NestedAuditedCommand,
    nested_audited_commands,
)
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.resp.parser import Request
from raftkv.seams import NOT_LEADER, Failure, Observer
from raftkv.server.clients.multi import AuditedRequest
from raftkv.server.clients.redaction import (
    HIDDEN,
    cut,
    inside,
    rules_without_secrets,
    without_secrets,
)
from raftkv.server.clients.runs import Run
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.types import NullArray

_ARGUMENTS_MAX: Final = 64
# Outcome of a command in the branch of KV TXN that was not taken.
_OTHER_BRANCH: Final = "not executed: the compares decided for the other branch"
# Start of the KV TXN reply for each branch.
_BRANCHES: Final = (b"*3\r\n:0\r\n", b"*3\r\n:1\r\n")
_QUOTED: Final = re.compile(r"'(.*)'", re.DOTALL)
_NULLS: Final = (b"*-1\r\n", b"_\r\n")

# Called with a request's result.
Note = Callable[[object], None]


def shown(args: Sequence[bytes]) -> str:
    """Format a request for the log, truncated and with secrets redacted."""
    args = inside(list(args[:_ARGUMENTS_MAX]))
    if [arg.upper() for arg in args[:2]] == [b"ACL", b"SETUSER"]:
        args = rules_without_secrets(args)
    else:
        args = without_secrets(args)
    return b" ".join(cut(args)).decode("utf-8", "backslashreplace")


def note_for(observer: Observer, pipeline: RequestPipeline, args: Request) -> Note:
    """Return a callback that logs a request once its result is known."""
    settings = pipeline.settings
    if isinstance(args, AuditedRequest):
        acts = [NestedAuditedCommand(inner, None) for inner in args.noted]
    else:
        acts = nested_audited_commands(inside(args)) or [NestedAuditedCommand(args, None)]
    actions = [(shown(act.words), act.branch) for act in acts]
    client_fields = _client_fields(pipeline)

    def note(result: object) -> None:
        if settings.is_forwarded:
            return  # The client's own node logs it.
        for action, branch in actions:
            is_taken = branch is None or _branch_of(result) in (None, branch)
            outcome = _outcome(result) if is_taken else _OTHER_BRANCH
            observer.event(
                "audit", **client_fields, action=action, result=_redact_outcome(action, outcome)
            )

    return note


def note_script(observer: Observer, act: AuditedScriptCommand) -> None:
    """Log an audited command that a script executed and that has taken effect."""
    client_fields = _client_fields(act.asker) if isinstance(act.asker, RequestPipeline) else {}
    observer.event("audit", **client_fields, action=f"{shown(act)} (by a script)", result="OK")


def _client_fields(pipeline: RequestPipeline) -> dict[str, str]:
    settings = pipeline.settings
    return {
        "user": settings.user.decode("utf-8", "backslashreplace"),
        "client": pipeline.client.origin,
        "name": settings.name.decode("utf-8", "backslashreplace"),
    }


def _redact_outcome(action: str, outcome: str) -> str:
    """Redact secret arguments that an error message quotes from the request."""
    hidden = HIDDEN.decode()
    if hidden not in action:
        return outcome
    return _QUOTED.sub(lambda quoted: quoted[0] if quoted[1] in action else f"'{hidden}'", outcome)


def _branch_of(result: object) -> int | None:
    """Return the branch of KV TXN that was executed; None if neither was."""
    if isinstance(result, list) and result:
        return int(result[0])
    if isinstance(result, bytes) and result.startswith(_BRANCHES):
        return int(result.startswith(_BRANCHES[1]))
    return None


def _outcome(result: object) -> str:
    """Return a request's error message, or `OK`."""
    if isinstance(result, CommandError | ErrorReply):
        return result.message
    if isinstance(result, bytes) and result.startswith(b"-"):
        return result[1:].partition(b"\r\n")[0].decode("utf-8", "backslashreplace")
    if isinstance(result, NullArray) or (isinstance(result, bytes) and result in _NULLS):
        return "not executed: a watched key has changed"
    return "OK"


class AuditedRun(Run):
    """A single pending request whose result goes to the audit log."""

    def __init__(
        self, pipeline: RequestPipeline, requests: list[Request], at: int, note: Note
    ) -> None:
        super().__init__(pipeline, requests, at, at + 1)
        self._note = note

    def resolve(self, results: Sequence[object]) -> None:
        self._note(results[0])
        super().resolve(results)

    def resolve_encoded(self, replies: list[bytes]) -> None:
        self._note(b"".join(replies))
        super().resolve_encoded(replies)

    def fail(self, failure: Failure) -> None:
        """Log the failure, unless the request will be rerouted."""
        if failure.reason != NOT_LEADER.reason:
            code = "NOTAPPLIED" if failure.definite else "UNKNOWN"
            self._note(CommandError(f"{code} {failure.reason}"))
        super().fail(failure)
