"""Planted bugs in exactly-once sessions."""

from __future__ import annotations

from typing import Any

from raftkv.kv.apply import exactly_once
from raftkv.kv.snapshot import writer
from raftkv.kv.state.system.sessions import FENCED, OnceSession, Sessions
from tests.support.sim.planted.registry import patch_bug

_FREE_BELOW = Sessions.free_below
_KEEP = Sessions.keep
_PARTS = writer._session_parts

# Results that a session keeps in the mutant that evicts them.
_KEPT = 1


def _parts_without_answers(session: OnceSession) -> Any:
    empty = OnceSession(
        session.id, session.ttl_ms, session.deadline_ms, session.lowest, session.owner
    )
    return _PARTS(empty)


def _always_new(session: OnceSession, number: int) -> tuple[object, int] | None:
    """Treat every copy of a write as the first."""
    kept = session.answers.get(number)
    return kept if kept is not None and kept[0] is FENCED else None


def _keep_few(
    self: Sessions, session: OnceSession, number: int, result: object, size: int = 0
) -> None:
    """Forget the oldest results of a live session."""
    _KEEP(self, session, number, result, size)
    while len(session.answers) > _KEPT:
        session.answers.pop(next(iter(session.answers)))


def _free_to_newest(self: Sessions, session: OnceSession, lowest: int) -> None:
    """Free all results below the newest one, even if the client still needs them."""
    _FREE_BELOW(self, session, max(session.answers, default=lowest))


def _keep_no_fence(
    self: Sessions, session: OnceSession, number: int, result: object, size: int = 0
) -> None:
    if result is not FENCED:
        _KEEP(self, session, number, result, size)


def _renew_never(_self: Sessions, _session: OnceSession, _lease_time_ms: int) -> None:
    """Never renew, so a session expires one TTL after it was opened."""


patch_bug("session image", "snapshots include the results stored in sessions",
          writer, _session_parts=_parts_without_answers)  # fmt: skip
patch_bug("session copies", "a duplicate gets the stored result and is not executed",
          exactly_once, _answer_of=_always_new)  # fmt: skip
patch_bug("session evicts", "stored results are not evicted while their session exists",
          Sessions, keep=_keep_few)  # fmt: skip
patch_bug("session frees", "only results that the client has finished with are freed",
          Sessions, free_below=_free_to_newest)  # fmt: skip
patch_bug("session fence", "a fenced write is never executed",
          Sessions, keep=_keep_no_fence)  # fmt: skip
patch_bug("session time", "a session lives for its TTL after the last command",
          Sessions, renew=_renew_never)  # fmt: skip
