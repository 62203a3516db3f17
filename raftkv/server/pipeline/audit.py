"""The audit trail: who changed members, users or settings, emptied the store, and the like.

Each such request of a client of this node becomes one line of the log, with what came of it. The
catalogue says which they are (`audited`); they are in no run, so that others cost nothing. What a
script did is noted by the leader, which alone knows it. No password gets here.

Owner: the dispatcher.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.audited_commands import ActInside, ScriptAct, acts_inside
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
from raftkv.server.pipeline.request_pipeline import RequestStream
from raftkv.types import NoList

_WORDS_MAX: Final = 64
# What EXEC answers where a watched key has changed, in both versions of the protocol.
_OTHER_BRANCH: Final = "not executed: the compares decided for the other branch"
# How the reply to KV TXN begins, for either branch.
_BRANCHES: Final = (b"*3\r\n:0\r\n", b"*3\r\n:1\r\n")
_QUOTED: Final = re.compile(r"'(.*)'", re.DOTALL)
_NULLS: Final = (b"*-1\r\n", b"_\r\n")

# Takes what came of a request.
Note = Callable[[object], None]


def shown(words: Sequence[bytes]) -> str:
    """Return a request for the log, cut, and without what may be a secret."""
    words = inside(list(words[:_WORDS_MAX]))
    if [word.upper() for word in words[:2]] == [b"ACL", b"SETUSER"]:
        words = rules_without_secrets(words)
    else:
        words = without_secrets(words)
    return b" ".join(cut(words)).decode("utf-8", "backslashreplace")


def note_for(observer: Observer, stream: RequestStream, words: Request) -> Note:
    """Return what writes the line for a request, once it is known what came of it."""
    session = stream.session
    if isinstance(words, AuditedRequest):
        acts = [ActInside(inner, None) for inner in words.noted]
    else:
        acts = acts_inside(inside(words)) or [ActInside(words, None)]
    actions = [(shown(act.words), act.branch) for act in acts]
    who = _who(stream)

    def note(result: object) -> None:
        if session.is_relayed:
            return  # The node of the client does it.
        for action, branch in actions:
            is_taken = branch is None or _branch_of(result) in (None, branch)
            outcome = _outcome(result) if is_taken else _OTHER_BRANCH
            observer.event("audit", **who, action=action, result=_as_private_as(action, outcome))

    return note


def note_script(observer: Observer, act: ScriptAct) -> None:
    """Write the line for what a script did that has taken effect."""
    who = _who(act.asker) if isinstance(act.asker, RequestStream) else {}
    observer.event("audit", **who, action=f"{shown(act)} (by a script)", result="OK")


def _who(stream: RequestStream) -> dict[str, str]:
    session = stream.session
    return {
        "user": session.user.decode("utf-8", "backslashreplace"),
        "client": stream.client.origin,
        "name": session.name.decode("utf-8", "backslashreplace"),
    }


def _as_private_as(action: str, outcome: str) -> str:
    """Keep an error from quoting a word that the action hides."""
    hidden = HIDDEN.decode()
    if hidden not in action:
        return outcome
    return _QUOTED.sub(lambda quoted: quoted[0] if quoted[1] in action else f"'{hidden}'", outcome)


def _branch_of(result: object) -> int | None:
    """Return which branch of KV TXN was carried out; None if neither was."""
    if isinstance(result, list) and result:
        return int(result[0])
    if isinstance(result, bytes) and result.startswith(_BRANCHES):
        return int(result.startswith(_BRANCHES[1]))
    return None


def _outcome(result: object) -> str:
    """Return the error that a request ended with, or `OK`."""
    if isinstance(result, CommandError | ErrorReply):
        return result.message
    if isinstance(result, bytes) and result.startswith(b"-"):
        return result[1:].partition(b"\r\n")[0].decode("utf-8", "backslashreplace")
    if isinstance(result, NoList) or (isinstance(result, bytes) and result in _NULLS):
        return "not executed: a watched key has changed"
    return "OK"


class AuditedRun(Run):
    """The run of one request whose result is noted."""

    def __init__(self, stream: RequestStream, requests: list[Request], at: int, note: Note) -> None:
        """Wait for the answer to `requests[at]`."""
        super().__init__(stream, requests, at, at + 1)
        self._note = note

    def resolve(self, results: Sequence[object]) -> None:
        """Take the result."""
        self._note(results[0])
        super().resolve(results)

    def relay(self, replies: list[bytes]) -> None:
        """Take the reply of another node."""
        self._note(b"".join(replies))
        super().relay(replies)

    def fail(self, failure: Failure) -> None:
        """Take the reason why there is no result; a request that finds another way comes again."""
        if failure.reason != NOT_LEADER.reason:
            code = "NOTAPPLIED" if failure.definite else "UNKNOWN"
            self._note(CommandError(f"{code} {failure.reason}"))
        super().fail(failure)
