"""Decides when a client's socket is read.

Like a node, it reads ahead for a client that reads no reply until it has sent its whole pipeline.
"""

from __future__ import annotations

from typing import Final

from raftkv.gateway.resume.client_socket import ClientSocket
from raftkv.gateway.resume.conversation import Conversation
from raftkv.gateway.resume.memory_limit import MemoryLimit
from raftkv.gateway.resume.notices import Notices
from raftkv.gateway.resume.saved_login import DEFAULT_USER
from raftkv.transport.output_stall import DEADLOCKED_MS

# Reading pauses beyond this much unparsed input; no batch starts beyond this much unread output.
BUFFER_BYTES: Final = 1024 * 1024


class ReadPacer:
    """Pauses and resumes the reading of one socket."""

    def __init__(
        self, client: ClientSocket, notices: Notices, memory: MemoryLimit, ahead_bytes_max: int
    ) -> None:
        self._socket = client
        self._notices = notices
        self._memory = memory
        self._ahead_bytes_max = ahead_bytes_max
        self._is_stopped = False

    def update(self, conversation: Conversation) -> None:
        stall = self._socket.stall
        # A client reads no notice either, until it has sent all.
        is_stuck = self._notices.is_open or (stall is not None and stall.is_stuck)
        is_wanted = not self._is_stopped and (
            conversation.queue.unparsed_bytes < BUFFER_BYTES
            or (is_stuck and not self._obstacle(conversation))
        )
        self._socket.set_reading(is_wanted=is_wanted)

    def stop(self) -> None:
        """Leave all further input to the gateway's next process."""
        self._is_stopped = True
        self._socket.set_reading(is_wanted=False)

    def look(self, conversation: Conversation, elapsed_ms: int) -> str:
        """Watch a socket that is not writable; return why the client must be closed, or ""."""
        stall = self._socket.stall
        assert stall is not None
        stall.look(elapsed_ms)
        idle_ms = stall.count_idle(elapsed_ms)
        self.update(conversation)
        if idle_ms > DEADLOCKED_MS and not self._socket.is_reading and stall.may_wait_to_send:
            return f"it sends without reading its replies, and {self._obstacle(conversation)}"
        return ""

    def _obstacle(self, conversation: Conversation) -> str:
        """Return why no more input may be read ahead, or ""."""
        if conversation.queue.unparsed_bytes >= self._ahead_bytes_max:
            return f"has reached --read-ahead ({self._ahead_bytes_max} bytes)"
        if not conversation.has_logged_in:
            return "has not logged in"
        has_room = self._memory.has_room_for(conversation.login or DEFAULT_USER)
        return "" if has_room else "the memory that clients share is full; see --read-ahead"
