"""Recognizes the errors which say that a request was not executed for lack of a leader.

A leader may be found a moment later. The requests that were pipelined behind such an error must
then not be executed without it; `pipeline.request_pipeline` sees to that.
"""

from __future__ import annotations

from typing import Final

from raftkv.errors import ProtocolError
from raftkv.resp.elements import split_values
from raftkv.resp.encoder import encode_error
from raftkv.seams import DISCARDED, NO_LEADER, NOT_LEADER, READ_TIMEOUT, SHUTTING_DOWN, Failure

LINK_LOST: Final = "link to the leader lost"
NO_LEADER_REPLY: Final = encode_error("CLUSTERDOWN no leader elected")
NOT_LEADER_REPLY: Final = encode_error("NOTAPPLIED not leader")

_NOT_APPLIED: Final = b"-NOTAPPLIED "
_BY_REASON: Final = {
    NO_LEADER.reason: NO_LEADER_REPLY,
    NOT_LEADER.reason: NOT_LEADER_REPLY,
    **{
        reason: encode_error(f"NOTAPPLIED {reason}")
        for reason in (DISCARDED.reason, READ_TIMEOUT.reason, SHUTTING_DOWN.reason, LINK_LOST)
    },
}
_REPLIES: Final = frozenset(_BY_REASON.values())


def refusal_for(failure: Failure) -> bytes:
    """Return the reply for a failure if it is such an error; otherwise b""."""
    return _BY_REASON.get(failure.reason, b"") if failure.definite else b""


def refusal_among(pieces: list[bytes]) -> bytes:
    """Return the first such error among encoded replies, or b""."""
    data = b"".join(pieces)
    if _NOT_APPLIED in data:
        try:
            for reply in split_values(data):
                if reply in _REPLIES:
                    return reply
        except ProtocolError:
            pass
    return b""
