"""Tells whether input has arrived on a connection, without reading it."""

from __future__ import annotations

import asyncio
import select
from typing import Any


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


def has_hung_up(opened: Any) -> bool:
    """Whether a socket's input has ended or was reset, although nobody has read that yet."""
    if opened is None:
        return False
    poll = select.poll()
    try:
        poll.register(opened.fileno(), getattr(select, "POLLRDHUP", select.POLLHUP))
    except OSError, ValueError:
        # It is closed, and its transport says so.
        return False
    return bool(poll.poll(0))
