"""Checks the replies to one case of the sweep."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from raftkv.kv.catalog.databases import MARK
from tests.support.differential.compare import same, with_plain_zeros
from tests.support.differential.replies import Failed, Simple
from tests.support.sweep.cases import Case
from tests.support.sweep.client import Outcome
from tests.support.sweep.contexts import Context

# These errors mean a bug or an outage, and the sweep injects no faults.
_NEVER = re.compile(
    r"internal error|^(UNKNOWN (?!session expired)|CLUSTERDOWN|MOVED|NOTAPPLIED not)"
)
_QUOTE_EARLIER_REQUESTS = ("SLOWLOG|GET", "ACL|LOG", "RAFT|TOP")
# The two servers may reply up to a whole pipeline apart.
_TOLERANCE_MS = 60_000


def leaves(reply: Any) -> Iterator[Any]:
    """Yield the non-array values of a nested reply."""
    if isinstance(reply, list):
        for one in reply:
            yield from leaves(one)
    else:
        yield reply


def faults(case: Case, context: Context, outcome: Outcome) -> Iterator[str]:
    """Yield the problems in our replies that need no comparison with Redis."""
    if outcome.failure and not _closes(case, outcome.replies):
        yield outcome.failure
    has_prefix = any(MARK in word for word in case.words)
    for one in leaves([outcome.setup, outcome.replies, [reply for _, reply in outcome.contents]]):
        if isinstance(one, Failed) and _NEVER.search(one.text):
            if not (context.at_follower and _needs_leader(case, one)):
                yield f"the error {one.text!r}"
    if not has_prefix and case.row.name not in _QUOTE_EARLIER_REQUESTS:
        for one in leaves(outcome.replies):
            text = one if isinstance(one, bytes) else getattr(one, "text", b"")
            if MARK in (
                text if isinstance(text, bytes) else text.encode("utf-8", "surrogateescape")
            ):
                yield f"a database prefix in {text!r}"
    if not context.is_restricted and any(isinstance(one, Failed) for one in outcome.setup):
        yield f"its keys were not created: {outcome.setup}"
    if context.wrapper == "once" and outcome.replies[:1] != outcome.replies[1:2]:
        if not outcome.failure:
            yield f"the repeated request got {outcome.replies[1:2]}"


def _needs_leader(case: Case, reply: Failed) -> bool:
    """Whether a reply is the refusal of a command that followers never forward."""
    if case.row.name == "RAFT|GATEWAY":
        return reply.text == "NOTAPPLIED not leader"
    return case.row.name in ("RAFT|MEMBER", "RAFT|TRANSFER") and reply.text.startswith("MOVED")


def _closes(case: Case, replies: list[Any]) -> bool:
    """Whether the connection is documented to close after these replies."""
    if case.row.name == "SELECT":
        return any(isinstance(reply, Failed) for reply in replies)
    return case.row.name == "QUIT" and Simple("OK") in replies


def agree(name: str, theirs: Any, ours: Any) -> bool:
    """Whether our reply to a command matches that of Redis, as far as Redis specifies it."""
    if name.endswith("SCAN") and type(theirs) is type(ours) is list:
        theirs, ours = ([cursor, sorted(page)] for cursor, page in (theirs, ours))
    if name.startswith(("Z", "BZ")):
        theirs, ours = with_plain_zeros(theirs), with_plain_zeros(ours)
    return same(name.lower(), theirs, ours, _TOLERANCE_MS)


def without_numbers(reply: Any) -> Any:
    """Return a reply without the revisions, ids and times that differ from run to run."""
    if isinstance(reply, list):
        return [without_numbers(one) for one in reply]
    if isinstance(reply, Failed):
        return Failed(re.sub(r"\d+", "N", reply.text))
    return min(reply, 2) if type(reply) is int else reply
