"""The frames of a trunk, which is one connection that carries many streams.

A connection carries them after `RAFT GATEWAY TRUNK`; see docs/internals/trunks.md. Gateways and
nodes are upgraded separately, so the two sizes below never change, and frames are only added.
"""

from __future__ import annotations

import struct
from typing import Final

# The kind, the number of the stream, and a value whose meaning depends on the kind.
HEADER: Final = struct.Struct("<BQI")
HEADER_BYTES: Final = HEADER.size

# The largest body of a DATA frame.
CHUNK_BYTES: Final = 64 * 1024
# What each end of a new stream may send before it gets credit.
FIRST_WINDOW_BYTES: Final = 256 * 1024

# Frames of one stream. Of these, only DATA has a body.
DATA: Final = 1  # the value is the size of the body
OPEN: Final = 2  # from the gateway, with a higher number than any before
END: Final = 3  # the sender sends no more DATA, but still reads
CLOSE: Final = 4  # the sender neither sends nor reads any more
CREDIT: Final = 5  # the receiver of this frame may send as many more bytes as the value says
STARVED: Final = 6  # the sender has more data, but no credit

# Frames of the whole trunk. Their stream is 0.
PING: Final = 7
PONG: Final = 8
RETIRE: Final = 9  # from the node: it refuses new streams, and closes the trunk after the last
MESSAGE: Final = 10  # has a body like DATA; see `term_messages`. From cluster version 9 on.
