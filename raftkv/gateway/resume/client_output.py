"""What a client is sent: the leader's replies, and the gateway's own messages about outages.

Those are maintenance notices, which keep it from timing out, and invalidations of its whole cache.
"""

from __future__ import annotations

from typing import Final

from raftkv.gateway.resume.client_socket import ClientSocket
from raftkv.gateway.resume.command_names import may_block
from raftkv.gateway.resume.conversation import Conversation
from raftkv.gateway.resume.notices import Notices
from raftkv.resp.gateway_frames import WANTS_NOTICES

# After this time, a request that does not block waits for a leader that is ill.
_OVERDUE_S: Final = 2.0


class ClientOutput:
    """Writes to one client, and ends an open notice before any reply."""

    def __init__(self, client: ClientSocket, notice_count: int) -> None:
        self._socket = client
        self.notices = Notices(notice_count)
        self._is_cache_empty = False

    def write(self, data: bytes) -> None:
        """Pass on replies or messages."""
        if data:
            if self.notices.is_open:
                self.end_notice()
            self._is_cache_empty = False
            self._socket.write(data)

    def end_notice(self) -> None:
        self._socket.write(self.notices.failed_over())

    def empty_cache(self, conversation: Conversation) -> None:
        if not self._is_cache_empty:
            self._is_cache_empty = True
            self._socket.write(conversation.invalidation())

    def report(
        self, conversation: Conversation, now_s: float, *, is_leader_silent: bool,
        is_linked: bool, is_stalled: bool, is_paused: bool,
    ) -> None:  # fmt: skip
        """Send what is due, unless the client has a part of an answer; call it regularly.

        `is_paused` says that a search waits at the gateway.
        """
        batch = conversation.batch
        if batch is not None and batch.is_passed_on:
            return
        if is_leader_silent:
            self.empty_cache(conversation)
        elif is_linked:
            # Other connections may fill its cache, without any output on this one.
            self._is_cache_empty = False
        if conversation.flags & WANTS_NOTICES and self._socket.is_writable:
            is_asked = batch is not None or is_paused
            if is_stalled or (is_asked and (is_leader_silent or _is_overdue(conversation, now_s))):
                self._socket.write(self.notices.failing_over(now_s))
            else:
                self.end_notice()

    def announce_restart(self, conversation: Conversation, now_s: float) -> None:
        self.empty_cache(conversation)
        if conversation.flags & WANTS_NOTICES and not conversation.subscriptions:
            # Even if it is idle: until the next process runs, nobody would see its request.
            self._socket.write(self.notices.failing_over(now_s))


def _is_overdue(conversation: Conversation, now_s: float) -> bool:
    waited_s = now_s - (conversation.sent_s or now_s)
    return waited_s >= _OVERDUE_S and not may_block(conversation.queue.requests[0])
