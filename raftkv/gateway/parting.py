"""Closes the connection of a client that may still be sending.

A request to a closed socket fails, and Node.js then drops the replies that it has not read yet.
ioredis would send those requests again, although they have been executed.
"""

from __future__ import annotations

import asyncio
from typing import Final

_PATIENCE_S: Final = 10.0
# TLS cannot end one direction alone, so the client gets this long to read its replies.
_TLS_S: Final = 0.3


class _Parting(asyncio.Protocol):
    """Discards the input of a connection until it ends, and then tells its earlier protocol."""

    def __init__(self, earlier: asyncio.BaseProtocol, timer: asyncio.TimerHandle) -> None:
        self._earlier, self._timer = earlier, timer

    def connection_lost(self, error: Exception | None) -> None:
        self._timer.cancel()
        self._earlier.connection_lost(error)


def part(transport: asyncio.Transport) -> None:
    """End the output after what has been written, and close once the client has noticed."""
    if transport.is_closing() or isinstance(transport.get_protocol(), _Parting):
        return
    call_later = asyncio.get_running_loop().call_later
    if transport.can_write_eof():
        transport.write_eof()
        timer = call_later(_PATIENCE_S, transport.abort)
    else:
        timer = call_later(_TLS_S, transport.close)
    transport.set_protocol(_Parting(transport.get_protocol(), timer))
    transport.resume_reading()
