"""The one request that a node answers in the middle of a long command, and its reply.

It needs neither TLS nor a login, so the reply says nothing about the command or its client.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

# To any other server, this is a PING. The argument also ends the headers of an HTTP request.
BUSY_PROBE: Final = b"*2\r\n$4\r\nPING\r\n$7\r\nbusy?\r\n\r\n"
_REPLY: Final = re.compile(rb"-BUSY (\d{1,15}) (running|applying)\b")


class Busy(NamedTuple):
    """What may be known about a long command without the permission to see it.

    Attributes:
        stop_id: Its id for RAFT KILL, if another node has reported that it can be stopped.
    """

    duration_ms: int
    is_applying: bool
    stop_id: str = ""


def encode_busy_reply(busy: Busy) -> bytes:
    return b"-BUSY %d %b\r\n" % (busy.duration_ms, b"applying" if busy.is_applying else b"running")


def decode_busy_reply(data: bytes) -> Busy | None:
    """Decode the reply to `BUSY_PROBE`; None for that of a node that is not busy."""
    found = _REPLY.match(data)
    return None if found is None else Busy(int(found[1]), found[2] == b"applying")
