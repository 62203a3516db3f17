"""Tells whether input has arrived on a connection, without reading it."""

from __future__ import annotations

import asyncio
import select


def has_unread_input(transport: asyncio.Transport) -> bool:
    """Whether a stream or a TLS layer holds input, or the socket has input or its end."""
    buffered = getattr(transport, "get_read_buffer_size", None)
    if buffered is not None and buffered():
        return True
    opened = transport.get_extra_info("socket")
    if opened is None or opened.fileno() < 0:
        return False
    poll = select.poll()
    poll.register(opened.fileno(), select.POLLIN)
    return bool(poll.poll(0))
