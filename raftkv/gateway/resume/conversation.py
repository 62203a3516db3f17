"""One client's requests and connection state, kept to resume it on a new leader. Does no I/O.

Invariants:
* At most one batch is in flight. Its replies and its changes of state take effect together, when
  its answer is complete.
* A batch whose answer was lost is only ever resent under the same session and numbers.
* A blocking pop is returned only if no byte of its reply has been passed on, or ever will be.
* A subscriber's position is saved exactly when the messages up to it are passed on.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.errors import ProtocolError
from raftkv.gateway.resume.command_names import (
    is_blocking_pop,
    is_returnable,
    may_block,
    may_close,
    seem_to_read,
)
from raftkv.gateway.resume.reply_counter import ReplyCounter
from raftkv.gateway.resume.request_queue import RequestQueue
from raftkv.gateway.resume.saved_login import DEFAULT_USER, login_in
from raftkv.gateway.resume.saved_state import SavedBatch, SavedConversation
from raftkv.gateway.resume.session_pool import NO_SESSION, Session, SessionPool
from raftkv.resp import gateway_frames as frames
from raftkv.resp.gateway_frames import Frame, FrameReader, encode_batch, encode_frame

# A larger answer is passed on as it arrives, and the connection closes if it breaks off.
ANSWER_BYTES_MAX: Final = 16 * 1024 * 1024
_JOINED_BYTES_MAX: Final = 2 * 1024 * 1024
# A request may be what breaks its link or stops its leader, so it is not sent for ever.
LOSSES_MAX: Final = 16
LEADERS_MAX: Final = 4
# How the only replies begin that a client can get without a login, other than that to QUIT.
_WITHOUT_LOGIN: Final = (b"-", b"+RESET")
_STATE: Final = frozenset(
    (frames.SETTINGS, frames.TRANSACTION, frames.OPTIONS, frames.SUBSCRIPTION, frames.POSITION)
)
_SUBSCRIPTION_BYTES: Final = 100


class RequestBatch:
    """Requests that were sent together.

    Attributes:
        first: Its first request.
        is_in_doubt: Its link was lost, so it may have been executed.
        is_passed_on: The client has got a part of its answer.
        passed: Counts the replies in that part, if the answer may still break off.
        may_return: It begins with a blocking pop that can be undone, and the client has got nothing
            of its reply. The leader executes such a pop without the requests behind it.
    """

    __slots__ = (
        "body", "count", "first", "is_in_doubt", "is_passed_on", "may_return", "passed", "session",
    )  # fmt: skip

    def __init__(self, session: Session, count: int, body: bytes, first: Sequence[bytes]) -> None:
        self.may_return = is_returnable(first) and session is not NO_SESSION
        self.first = first
        self.session = session
        self.count = count
        self.body = body
        self.is_in_doubt = self.is_passed_on = False
        self.passed: ReplyCounter | None = None

    def pass_on(self, part: bytes) -> bytes:
        """Record that the client gets this part of an incomplete answer, and return it."""
        passed = self.passed = self.passed or ReplyCounter()
        passed.add(part)
        self.is_passed_on = True
        self.may_return = self.may_return and not part
        return part


class Conversation:
    """One client's requests, batch and saved state.

    Attributes:
        batch: The batch that has no answer yet.
        losses: Links lost since the last progress.
        follows_others: The first request arrived before the previous reply left.
        has_logged_in: A reply has shown that the client has logged in, or needs no login.
        login: The user in the saved state; empty if the client has not logged in.
        flags: Those of the last OPTIONS frame.
        subscriptions: The bodies of the SUBSCRIPTION frames in force.
        sent_s: When the first unanswered request was first sent.
    """

    def __init__(self, pool: SessionPool) -> None:
        self.queue = RequestQueue()
        self.batch: RequestBatch | None = None
        self._ended: RequestBatch | None = None  # by the node's close, with some replies or none
        self._is_settled = False
        self.follows_others = False
        self.losses = 0
        self.has_logged_in = False
        self.login = b""
        self._pool = pool
        self.flags = self._subscription_bytes = 0
        self.subscriptions: dict[bytes, None] = {}
        self._settings = self._options = self._position = b""
        self._transaction = bytearray()
        # Of the first request: when it was sent, its BLOCKED frame, and the terms it was lost in.
        self.sent_s: float | None = None
        self._blocked = b""
        self._terms: set[int] = set()
        # The incomplete answer.
        self._changes: list[Frame] = []
        self._replies: list[bytes] = []
        self._reply_bytes = 0

    def held_bytes(self) -> int:
        held = len(self._settings) + len(self._transaction) + self._reply_bytes
        held += len(self._options) + self._subscription_bytes
        return held + self.queue.held_bytes() + (len(self.batch.body) if self.batch else 0)

    def saved_state(self) -> bytes:
        """Return the frames that restore the connection; empty if it has no state."""
        if not self._settings:
            return b""
        names = [encode_frame(frames.SUBSCRIPTION, 1, body) for body in self.subscriptions]
        return b"".join((self._options, *names, self._position, self._transaction, self._settings))

    def begin(self, session: Session) -> RequestBatch:
        count, body = self.queue.next_batch()
        batch = self.batch = RequestBatch(session, count, body, self.queue.requests[0])
        return batch

    def may_be_confirmed(self, batch: RequestBatch) -> bool:
        """Whether a batch seems only to read, and its answer could be withheld and fetched anew."""
        is_new = not batch.is_in_doubt
        return is_new and seem_to_read(self.queue.requests, batch.count) and self.is_protected

    def frames_of(self, batch: RequestBatch, now_s: float, new_kind: int = frames.BATCH) -> bytes:
        if self.sent_s is None:
            self.sent_s, waited_ms = now_s, 0
        else:
            waited_ms = max(int((now_s - self.sent_s) * 1000), 1)
        kind, session = frames.RESENT if batch.is_in_doubt else new_kind, batch.session
        frame = encode_batch(kind, batch.count, session.id, session.first, waited_ms, batch.body)
        return self._blocked + frame if self._blocked else frame

    def receive(self, kind: int, count: int, body: bytes) -> bytes:
        """Take a frame of replies, messages or state, and return what the client may get now.

        Raises:
            ProtocolError: No such frame is expected.
        """
        batch = self.batch
        if kind in _STATE:
            self._changes.append((kind, count, body))
            return b""
        if kind == frames.PUSHES:
            self._save_changes()
            if batch is not None:
                # It blocks, so only messages were passed on.
                batch.is_passed_on, batch.passed = False, None
            return self._take_replies(body) if self._replies else body
        if batch is None or count > batch.count:
            raise ProtocolError("the node answered requests that were not sent")
        if not self.has_logged_in and kind in (frames.ANSWER, frames.REPLIES):
            is_first = bool(body) and not (self._replies or batch.is_passed_on)
            self.has_logged_in = is_first and not body.startswith(_WITHOUT_LOGIN)
        if kind == frames.ANSWER:
            return self._complete(batch, count, self._take_replies(body) if self._replies else body)
        if kind == frames.REPLIES:
            is_large = batch.is_passed_on or self._reply_bytes + len(body) > ANSWER_BYTES_MAX
            if is_large and not batch.is_in_doubt:
                return batch.pass_on(self._take_replies(body))
            if body:
                self._replies.append(body)
                self._reply_bytes += len(body)
        elif kind == frames.BLOCKED:
            self._blocked = encode_frame(kind, 0, body)
            self._note_progress()
        else:
            raise ProtocolError(f"unknown gateway frame {kind}")
        return b""

    def release_before(self, kind: int, body: bytes) -> Sequence[bytes]:
        """Return the parts of a long answer that `receive` would join, delaying other clients."""
        batch = self.batch
        if self._reply_bytes <= _JOINED_BYTES_MAX or batch is None or batch.is_in_doubt:
            return ()
        if kind == frames.ANSWER:
            batch.is_passed_on, batch.may_return = True, False
            return self._take_parts()
        if kind == frames.REPLIES and self._reply_bytes + len(body) > ANSWER_BYTES_MAX:
            return [batch.pass_on(part) for part in self._take_parts()]
        return ()

    def may_hold_element(self, body: bytes) -> bool:
        """Whether a pop's answer, up to this frame, is more than a null, an error or QUEUED."""
        return bool(self._replies) or body.find(b"\n") < len(body) - 1

    def _take_parts(self) -> list[bytes]:
        parts, self._replies, self._reply_bytes = self._replies, [], 0
        return parts

    def _take_replies(self, rest: bytes) -> bytes:
        return b"".join((*self._take_parts(), rest))

    def _complete(self, batch: RequestBatch, answered: int, replies: bytes) -> bytes:
        if self._changes:
            self._save_changes()
        self.batch = None
        size = ANSWER_BYTES_MAX if batch.is_passed_on else len(replies)
        self._pool.give_back(batch.session, batch.count, size)
        if answered:
            queue = self.queue
            queue.remove(answered, batch.count)
            has_more = bool(queue.requests or queue.unparsed)
            self.follows_others = has_more or queue.has_partial_request
            self.sent_s, self._blocked = None, b""
            if self.losses:
                self._note_progress()
        return replies

    def _save_changes(self) -> None:
        for kind, count, body in self._changes:
            if kind == frames.SETTINGS:
                self._settings, self.login = encode_frame(kind, 0, body), login_in(body)
            elif kind == frames.POSITION:
                self._position = encode_frame(kind, 0, body)
            elif kind == frames.OPTIONS:
                self._options, self.flags = encode_frame(kind, 0, body), count
            elif kind == frames.SUBSCRIPTION:
                self._save_subscription(body, is_added=count > 0)
            else:
                if not count:
                    self._transaction.clear()
                self._transaction += encode_frame(kind, 1, body)
        self._changes.clear()

    def _save_subscription(self, body: bytes, *, is_added: bool) -> None:
        before = len(self.subscriptions)
        if is_added:
            self.subscriptions[body] = None
        else:
            self.subscriptions.pop(body, None)
        growth = len(self.subscriptions) - before
        self._subscription_bytes += growth * (len(body) + _SUBSCRIPTION_BYTES)

    @property
    def takes_part_in_tracking(self) -> bool:
        return bool(self.flags & (frames.HAS_CACHE | frames.HAS_CACHE_CHANNEL | frames.REDIRECTS))

    @property
    def awaits_pushes(self) -> bool:
        return bool(self.subscriptions) or self.takes_part_in_tracking

    def invalidation(self) -> bytes:
        """Return the message that empties the client's cache, if it has one."""
        if self.flags & frames.HAS_CACHE_CHANNEL:
            return frames.INVALIDATE_ALL_ON_CHANNEL
        return frames.INVALIDATE_ALL if self.flags & frames.HAS_CACHE else b""

    def _note_progress(self) -> None:
        self.losses = 0
        self._terms.clear()

    def last_replies(
        self, rest: bytes, *, has_ended: bool, has_no_input: bool = False, may_resend: bool = True
    ) -> bytes:
        """Return the replies that the client gets when the node closes it.

        There are none for a batch in doubt: an error could deny a write that was executed.
        `has_no_input` says that the node was told of the end of the client's input, and
        `may_resend` is false if the client has ended it by itself.
        """
        batch = self.batch
        if batch is None:
            return self._take_replies(rest)
        if batch.is_in_doubt:
            return b""
        replies = self._take_replies(rest)
        if has_ended:
            if batch.may_return and not replies and self._pool.can_return:
                # The node may have dropped a reply that was ready.
                self._pool.return_pop(batch.session)
            # Otherwise each QUIT would cost a session.
            self._complete(batch, 0, replies)
            first = self.queue.requests[0]
            if replies and may_close(first, replies):
                self._is_settled = True
                return replies
            if not replies and may_block(first):
                # Its wait has ended. An error would stop most workers, but a silent close would
                # have a library resend the whole pipeline, with the writes before the wait.
                is_harmless = not (may_resend and self.follows_others)
                self._is_settled = is_harmless and (has_no_input or batch.count == 1)
                if self._is_settled or has_no_input:
                    return replies
            self._ended = batch
        return batch.pass_on(replies)

    def has_only_harmless_pop(self) -> bool:
        """Whether all that a client could resend is a pop that was not sent, or will be undone."""
        queue, batch = self.queue, self.batch or self._ended
        if self.follows_others or not (self._pool.can_return and queue.has_request()):
            return False
        if len(queue.requests) > 1 or queue.unparsed or queue.has_partial_request:
            return False
        return is_blocking_pop(queue.requests[0]) if batch is None else batch.may_return

    def give_up(self) -> int | None:
        """Drop the batch's requests from the queue, and return how many of them lack a reply.

        Returns None if no error may follow: the client may have got only a part of a reply, or
        the node has closed it in order.
        """
        if self._is_settled:
            return None
        batch = self.batch or self._ended
        if batch is None:
            return 0
        self.queue.remove(batch.count, batch.count)
        passed = batch.passed
        if passed is None:
            return batch.count
        return max(batch.count - passed.count, 0) if passed.is_between_replies else None

    @property
    def is_protected(self) -> bool:
        """Whether it could continue on another link, if this one were lost now."""
        batch = self.batch
        if self.flags & frames.NOT_RESUMABLE:
            return False
        return batch is None or not (batch.session is NO_SESSION or batch.is_passed_on)

    def link_lost(self, term: int) -> str:
        """Drop the incomplete answer; return why the client cannot be resumed, or ""."""
        self._changes.clear()
        self._take_parts()
        batch = self.batch
        if not self.is_protected:
            return "unprotected"
        if batch is None:
            return ""
        if not batch.is_in_doubt:
            self._terms.add(term)
        batch.is_in_doubt = True
        self.losses += 1
        return "resends" if self.losses > LOSSES_MAX or len(self._terms) >= LEADERS_MAX else ""

    def hand_over(self) -> SavedConversation:
        """Return all that the next process needs. Call it without a link, and use this no more."""
        batch, saved = self.batch, None
        if batch is not None:
            session = batch.session
            self._pool.hand_over(session)
            saved = SavedBatch(session.id, session.renewed_s, session.first, batch.count)
        return SavedConversation(
            self.saved_state(), self.flags, self.has_logged_in, self.queue.requests,
            self.queue.take_unparsed(), saved, self.sent_s, self._blocked, self.follows_others,
        )  # fmt: skip

    def take_over(self, saved: SavedConversation) -> None:
        """Continue where the previous process has stopped.

        Raises:
            ProtocolError: The state is damaged.
        """
        self._changes = FrameReader().read(saved.state)
        self._save_changes()
        self.flags, self.has_logged_in = saved.flags, saved.has_logged_in
        self.sent_s, self._blocked = saved.sent_s, saved.blocked
        self.queue.requests, self.follows_others = saved.requests, saved.follows_others
        for block in saved.unparsed:
            self.queue.ahead.add(block)
        if (batch := saved.batch) is not None:
            session = Session(batch.session, batch.renewed_s, batch.first)
            self._pool.take_over(session, user=self.login or DEFAULT_USER)
            body = self.queue.encode_first(batch.count)
            self.batch = RequestBatch(session, batch.count, body, saved.requests[0])
            self.batch.is_in_doubt = True

    def abandon(self) -> None:
        """End it for good. Nothing more of the batch's answer may reach the client."""
        batch = self.batch
        if batch is not None and batch.may_return:
            self._pool.return_pop(batch.session)
        elif batch is not None:
            self._pool.discard(batch.session)
