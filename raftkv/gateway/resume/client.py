"""A client connection that outlives its links to the nodes.

It sends its `Conversation` over one link at a time. Where that cannot continue safely, it closes,
after the errors of `dismissal`. `client_state` has its states.

Like a node, it reads ahead for a client that reads no reply until it has sent its whole pipeline.
"""

from __future__ import annotations

import asyncio
import socket
import time
from typing import Final, Protocol, cast

from raftkv.gateway.discovery import WatchedNode
from raftkv.gateway.resume.client_socket import ClientSocket
from raftkv.gateway.resume.client_state import (
    CLOSED,
    LEAVING,
    SERVING,
    ClientEvent,
    ClientState,
    state_after,
)
from raftkv.gateway.resume.command_names import is_blocking_pop, logged_name, may_block
from raftkv.gateway.resume.conversation import Conversation
from raftkv.gateway.resume.departure import has_departed
from raftkv.gateway.resume.dismissal import Dismissal, errors_for
from raftkv.gateway.resume.leader_watch import Leader, LeaderWatch
from raftkv.gateway.resume.linker import Linker, addresses_of
from raftkv.gateway.resume.memory_limit import MemoryLimit
from raftkv.gateway.resume.node_link import NodeLink
from raftkv.gateway.resume.notices import Notices
from raftkv.gateway.resume.outage_setup import PendingSetup, pending_in, take_answer
from raftkv.gateway.resume.saved_state import SavedClient
from raftkv.gateway.resume.session_pool import NO_SESSION
from raftkv.gateway.statistics import CLOSE_REASONS, Counters
from raftkv.resp import gateway_frames as frames
from raftkv.resp.encoder import encode_error
from raftkv.resp.gateway_frames import encode_frame
from raftkv.transport.output_stall import DEADLOCKED_MS

# Reading pauses beyond this much unparsed input; no batch starts beyond this much unread output.
_BUFFER_BYTES: Final = 1024 * 1024
_RETRY_S: Final = 0.02
_RETRY_S_MAX: Final = 1.0
# After this time, a request that does not block waits for a leader that is ill.
_OVERDUE_S: Final = 2.0
# A search that waits for its index is sent again after this share of its wait, up to a limit.
_PAUSE_SHARE: Final = 0.1
_PAUSE_S_MAX: Final = 0.5
# An input that ends after so long a wait probably belongs to a client that has timed out.
_PROMPT_S: Final = 0.25
STOPPING: Final = "it is stopping or restarting"
# How a TLS handshake begins, and no request.
_TLS_HELLO: Final = b"\x16\x03"
_NO_TLS: Final = (
    "ERR this port of the gateway has no TLS: give it --listen-cert and --listen-key, or pass TLS "
    "through to the nodes with --no-resume"
)


class ClientHost(Protocol):
    """What the clients of a gateway share; see `resumer.Resumer`."""

    watch: LeaderWatch
    linker: Linker
    counters: Counters
    memory: MemoryLimit
    read_ahead_bytes_max: int
    link_turns: asyncio.Semaphore

    def refusal(self, leader: Leader) -> str: ...

    def opened(self, client: ResumedClient) -> None: ...

    def closed(self, client: ResumedClient) -> None: ...

    def note_closing(self, reason: str, error: str) -> None: ...

    def note_unprotected(self) -> None: ...

    def note_not_resumable(self, client: str, command: str) -> None: ...


class ResumedClient(asyncio.Protocol):
    """The asyncio protocol of an accepted socket.

    Attributes:
        is_relayed: It closes with its node.
        stalled_since_s: Since when it is known to wait for a leader.
        issuer: Name of the CA that signed its certificate; None without a certificate.
        failure: Why the last attempt to open a link failed.
    """

    _addresses: tuple[bytes, ...]
    issuer: object

    def __init__(self, host: ClientHost, saved: SavedClient | None = None) -> None:
        """Prepare for a new client, or for one of the previous process.

        Raises:
            ProtocolError: `saved` is damaged.
        """
        self._host = host
        self._state: ClientState = SERVING
        self._socket = ClientSocket()
        self._pool = host.watch.pool
        self._conversation = Conversation(self._pool)
        self._memory = host.memory
        self.is_relayed = False
        self.stalled_since_s: float | None = None
        self.failure = ""
        self._link: NodeLink | None = None
        self._linking: asyncio.Task[None] | None = None
        self._pause: asyncio.TimerHandle | None = None  # until a search is sent again
        self._leader: Leader | None = None  # that of the latest link
        self._notices = Notices()
        self._is_relayed_subscriber = self._is_cache_empty = False
        self._restores = 0  # attempts since the last that succeeded
        self._lost_s = 0.0
        self._awaits_node = self._input_has_ended = False
        self._has_ended_late = self._has_ended_in_outage = False
        self._inherited_cluster_id: str | None = None
        self._is_unblocking = False  # see `leave`
        self._inherited_output: list[bytes] | None = None
        self._dismissal: Dismissal | None = None
        self._has_sent_nothing = saved is None
        if saved is not None:
            self._conversation.take_over(saved.conversation)
            self._inherited_cluster_id, self._notices = saved.cluster_id, Notices(saved.notices)
            self._inherited_output = saved.unsent

    @property
    def is_stalled(self) -> bool:
        """Whether a request waits for a leader, a link, a session or a fence."""
        queue, batch = self._conversation.queue, self._conversation.batch
        if (
            self.is_relayed
            or not self._socket.is_writable
            or not (queue.requests or queue.unparsed)
        ):
            return False
        is_unsent = self._pause is None if batch is None else batch.is_in_doubt
        return is_unsent or self._host.watch.leader is None

    @property
    def subscribed_node(self) -> WatchedNode | None:
        """The node of a subscriber that cannot be resumed."""
        return self._leader.node if self._leader and self._is_relayed_subscriber else None

    @property
    def is_resumable_subscriber(self) -> bool:
        return bool(self._conversation.subscriptions) and not self.is_relayed

    @property
    def is_dismissed(self) -> bool:
        """Whether its socket is open only for its last errors."""
        return self._dismissal is not None and self._socket.is_open

    def held_bytes(self) -> int:
        held = self._conversation.held_bytes() + self._socket.unsent_bytes
        if (link := self._link) is not None:
            held += link.held_bytes()
        if (dismissal := self._dismissal) is not None:
            held += dismissal.held_bytes()
        return held

    # ------------------------------------------------------------ the client's socket

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket.attach(cast(asyncio.Transport, transport), _BUFFER_BYTES)
        self._socket.keep_alive(self._host.watch.keepalive_seconds)
        self.issuer = (transport.get_extra_info("peercert") or {}).get("issuer")
        self._verified_by = transport.get_extra_info("sslcontext")
        self._addresses = addresses_of(transport)
        inherited, self._inherited_output = self._inherited_output, None
        for data in inherited or ():
            self._socket.write(data)
        self._host.opened(self)
        if inherited is None or self._needs_link:
            self.start_link()

    def data_received(self, data: bytes) -> None:
        if self._has_sent_nothing:
            self._has_sent_nothing = False
            if data.startswith(_TLS_HELLO):
                self.close("refused", _NO_TLS)
                return
        queue = self._conversation.queue
        must_wait = self._awaits_node or self._state is not SERVING or not self._socket.is_writable
        if self._link is None or self.is_relayed or must_wait:
            if (dismissal := self._dismissal) is not None:
                dismissal.receive(data)
                self._memory.note_growth(len(data))
                return
            queue.ahead.add(data)
        else:
            queue.add_due(data)
        if not self._socket.is_writable:
            self._socket.note_input()
        self.advance()
        self._memory.note_growth(len(data))

    def eof_received(self) -> bool:
        self._socket.has_ended = True
        self._end_input()
        return self._socket.transport.can_write_eof()

    def _end_input(self) -> None:
        """Answer what has arrived."""
        if not self._input_has_ended:
            self._input_has_ended, self._has_ended_late = True, self._has_waited()
        batch = self._conversation.batch
        if not self.is_relayed:
            if self._host.watch.leader is None or (batch is not None and batch.is_in_doubt):
                self._close_unless_waiting()
            if self._link is not None:
                self._link.send(encode_frame(frames.END_OF_INPUT))
        self.advance()

    def _has_waited(self) -> bool:
        """Whether its requests may have waited for a while, also in the previous process."""
        now_s = time.monotonic()
        since_s = min(self.stalled_since_s or now_s, self._conversation.sent_s or now_s)
        is_inherited = self._leader is None and self._inherited_cluster_id is not None
        return is_inherited or now_s - since_s >= _PROMPT_S

    @property
    def _waits_for_replies(self) -> bool:
        """Whether a client whose input has ended is to be served after an outage.

        One that has timed out may send its requests again, so these must not run as well. And an
        element must not be popped for a worker that may be gone.
        """
        queue = self._conversation.queue
        if self._state is not SERVING or self._socket.is_gone:
            return False
        if is_blocking_pop(queue.requests[0]) if queue.requests else not queue.unparsed:
            return False
        is_gone = has_departed(self._socket.transport.get_extra_info("socket"))
        return not (self._has_ended_late if is_gone is None else is_gone)

    def _close_unless_waiting(self) -> None:
        self._has_ended_in_outage = True
        if self._leader is not None:
            self._conversation.queue.set_limits(*self._leader.limits)
            self._conversation.queue.fill()
        if not self._waits_for_replies:
            self.close()

    def pause_writing(self) -> None:
        self._socket.set_writable(is_writable=False)
        if self._link is not None:
            self._link.set_reading(is_wanted=False)

    def resume_writing(self) -> None:
        self._socket.set_writable(is_writable=True)
        if self._link is not None:
            self._link.set_reading(is_wanted=True)
        self.advance()

    def check_output(self, elapsed_ms: int) -> None:
        """Look after the socket. Read ahead if the client reads nothing, or else close it."""
        self._socket.forget_sent_output()
        self._socket.keep_alive(self._host.watch.keepalive_seconds)
        stall = self._socket.stall
        if stall is None or self._state is CLOSED:
            return
        stall.look(elapsed_ms)
        idle_ms = stall.count_idle(elapsed_ms)
        self._update_reading()
        has_read_ahead = self._socket.take_has_read_ahead()
        if has_read_ahead and self._link is not None and self._conversation.batch is not None:
            # The node cannot see that the client is still sending, and would find it too slow.
            self._link.read_once()
        if idle_ms > DEADLOCKED_MS and not self._socket.is_reading and stall.may_wait_to_send:
            why = self._read_ahead_obstacle()
            self._host.note_closing("stuck", f"it sends without reading its replies, and {why}")
            self.abort(CLOSE_REASONS["stuck"])
            # Others may be stuck only for lack of the memory that this has freed.
            self._memory.measure()

    def _read_ahead_obstacle(self) -> str:
        """Return why no more input may be read ahead, or ""."""
        host = self._host
        if self._conversation.queue.unparsed_bytes >= host.read_ahead_bytes_max:
            return f"has reached --read-ahead ({host.read_ahead_bytes_max} bytes)"
        if not self._conversation.has_logged_in:
            return "has not logged in"
        has_room = self._memory.has_room
        return "" if has_room else "the memory that clients share is full; see --read-ahead"

    def _update_reading(self) -> None:
        stall = self._socket.stall
        # A client reads no notice either, until it has sent all.
        is_stuck = self._notices.is_open or (stall is not None and stall.is_stuck)
        is_wanted = self._state is not LEAVING and (
            self._conversation.queue.unparsed_bytes < _BUFFER_BYTES
            or (is_stuck and not self._read_ahead_obstacle())
        )
        self._socket.set_reading(is_wanted=is_wanted)

    def write(self, data: bytes) -> None:
        """Pass on replies or messages."""
        if data:
            if self._notices.is_open:
                self._socket.write(self._notices.failed_over())
            self._is_cache_empty = False
            self._socket.write(data)

    def report_outage(self, now_s: float, *, is_leader_silent: bool) -> None:
        """Keep a waiting client from timing out, and a cache from serving stale values."""
        conversation, batch = self._conversation, self._conversation.batch
        if not conversation.flags or self.is_relayed or (batch is not None and batch.is_passed_on):
            return
        if is_leader_silent:
            self._empty_cache()
        elif self._link is not None:
            # Other connections may fill its cache, without any output on this one.
            self._is_cache_empty = False
        if conversation.flags & frames.WANTS_NOTICES and self._socket.is_writable:
            is_asked = batch is not None or self._pause is not None
            waits = self.is_stalled or (is_asked and (is_leader_silent or self._is_overdue(now_s)))
            self._socket.write(
                self._notices.failing_over(now_s) if waits else self._notices.failed_over()
            )
            self._update_reading()

    def _is_overdue(self, now_s: float) -> bool:
        conversation = self._conversation
        waited_s = now_s - (conversation.sent_s or now_s)
        return waited_s >= _OVERDUE_S and not may_block(conversation.queue.requests[0])

    def _empty_cache(self) -> None:
        if not self._is_cache_empty:
            self._is_cache_empty = True
            self._socket.write(self._conversation.invalidation())

    def connection_lost(self, error: Exception | None) -> None:
        """Go on with the requests of a client that did not wait for replies, as a node would."""
        self._socket.note_gone()
        queue = self._conversation.queue
        # What was read ahead is dropped: its client waited for replies, and may send it again.
        is_short = self._socket.is_writable and queue.unparsed_bytes < 2 * _BUFFER_BYTES
        if (queue.requests or queue.unparsed) and is_short:
            self._end_input()
            return
        if self.is_relayed and is_short and (link := self._link) is not None:
            # The link may still hold the client's last requests.
            self._link = None
            link.close()
        self._release()

    # ------------------------------------------------------------ requests and answers

    def advance(self) -> None:
        """Send what can be sent, and read from the client if there is room."""
        if self._state is CLOSED:
            if (dismissal := self._dismissal) is not None:
                dismissal.advance()
            return
        link, queue = self._link, self._conversation.queue
        if link is None:
            self.start_link()
        elif self.is_relayed:
            while link.is_writable and (queue.requests or queue.unparsed):
                link.send(queue.take_relayed())
            if self._input_has_ended and not (queue.requests or queue.unparsed):
                link.end_output()
        elif not self._awaits_node and self._socket.is_writable:
            self._send_batch(link)
        if queue.unparsed or not self._socket.is_reading:
            self._update_reading()

    def _send_batch(self, link: NodeLink) -> None:
        conversation = self._conversation
        batch, is_serving = conversation.batch, self._state is SERVING
        if batch is None and not (is_serving and conversation.queue.fill()):
            error = conversation.queue.error if is_serving else None
            if error or self._input_has_ended:
                self.close(error=f"ERR {error}" if error else "")
            return
        if link.is_cut_off:
            # A batch would be in doubt, although it cannot leave the gateway.
            return
        now_s = time.monotonic()
        if batch is None:
            session = self._pool.lend(now_s, self.advance)
            if session is None:
                return
            if session is NO_SESSION:
                if self._host.watch.leader is None:
                    # It would be lost with a node that has probably failed.
                    self._pool.waiting[self.advance] = None
                    return
                self._host.note_unprotected()
            batch = conversation.begin(session)
        self._awaits_node = True
        link.send(conversation.frames_of(batch, now_s))

    def frame_received(self, kind: int, count: int, body: bytes) -> None:
        conversation = self._conversation
        if kind == frames.CLOSE and self._is_unblocking:
            self._unblocked(body, has_ended=count > 0)
        elif kind == frames.CLOSE:
            is_over = self._input_has_ended
            last = conversation.last_replies(
                body, has_ended=count > 0, has_no_input=is_over,
                may_resend=not self._socket.has_ended,
            )  # fmt: skip
            self.write(last)
            self.close("" if is_over else "by_node")
        elif kind == frames.RELAY:
            conversation.receive(frames.ANSWER, 0, b"")
            self._note_relayed(conversation.queue.requests[0])
            self._socket.write(self._notices.failed_over())
            self.write(body)
            self._relay()
        elif kind == frames.RESTORED:
            self._host.counters.resumed += 1
            self._host.counters.subscribers_resumed += bool(conversation.subscriptions)
            self._awaits_node, self._restores = False, 0
            self._host.watch.restore_report.settle(self)
            # With BCAST, other connections may have filled its cache since the link was lost.
            self.write(conversation.invalidation())
            self.advance()
        else:
            for part in conversation.release_before(kind, body):
                self.write(part)
            batch = conversation.batch
            self.write(conversation.receive(kind, count, body))
            if kind == frames.ANSWER:
                self._awaits_node = False
                if count:
                    self.stalled_since_s = None
                elif batch is not None and not batch.is_in_doubt:
                    self._wait_for_index()
                self.advance()
            elif kind == frames.OPTIONS and count & frames.NOT_RESUMABLE and body:
                self._host.note_not_resumable(self._origin, "CLIENT TRACKING with REDIRECT")

    def _wait_for_index(self) -> None:
        """Pause before resending a search. The leader ends its wait at the gateway's deadline."""
        waited_s = time.monotonic() - (self._conversation.sent_s or 0.0)
        pause_s = min(waited_s * _PAUSE_SHARE, _PAUSE_S_MAX)
        self._pause = asyncio.get_running_loop().call_later(pause_s, self._end_pause)
        self._awaits_node, self.stalled_since_s = True, None

    def _end_pause(self) -> None:
        self._pause, self._awaits_node = None, False
        self.advance()

    def _note_relayed(self, request: list[bytes]) -> None:
        self._is_relayed_subscriber = request[0].upper().endswith(b"SUBSCRIBE") or bool(
            self._conversation.subscriptions
        )
        self._host.note_not_resumable(self._origin, logged_name(request))

    @property
    def _origin(self) -> str:
        _, ip, port = self._addresses
        return f"{ip.decode() or 'localhost'}:{port.decode()}"

    def _relay(self) -> None:
        assert self._link is not None
        assert self._leader is not None
        self.is_relayed = self._link.is_relay = True
        self._host.counters.relayed["command"] += 1
        self._leader.node.clients.add(self)
        self._link.send(encode_frame(frames.RELAY))
        self.advance()

    def pending_setup(self, leader: Leader) -> PendingSetup | None:
        """Return a request that any node may answer, if this latest leader would admit it."""
        is_ending = self._state is not SERVING or self._input_has_ended
        if is_ending or self.is_relayed or not self._socket.is_writable:
            return None
        if self._host.linker.refusal(leader, self._verified_by):
            return None
        return pending_in(self._conversation, leader, self._addresses)

    def setup_answered(self, leader: Leader, answer: list[frames.Frame]) -> bytes:
        """Take the answer to `pending_setup`; return the saved state after it."""
        if self._link is not None:
            self._drop_link()
        self._leader, self.stalled_since_s = leader, None
        self.write(take_answer(self._conversation, answer))
        self.advance()
        return self._conversation.saved_state()

    # ------------------------------------------------------------ links

    def start_link(self) -> bool:
        """Begin to open a link; return False if none is needed."""
        if self._link or self._linking or self._state is CLOSED or self._state is LEAVING:
            return False
        self._linking = asyncio.create_task(self._open_link())
        return True

    async def _open_link(self) -> None:
        host, failures = self._host, max(self._conversation.losses, self._restores)
        is_resumed = self._cluster_id is not None
        while True:
            if failures > 2:
                await asyncio.sleep(min(_RETRY_S * (failures - 2) ** 2, _RETRY_S_MAX))
            leader = await host.watch.confirmed(self._lost_s)
            if not self._may_use(leader):
                return
            try:
                async with host.link_turns:
                    link = await host.linker.open(leader, self._addresses, is_resumed=is_resumed)
                break
            except OSError as error:
                self.failure = f"{leader.node.address}: {str(error) or 'no answer in time'}"
                self._lost_s, failures = time.monotonic(), failures + 1
        self._linking = None
        if isinstance(link, str):
            self.close("refused", link)
            return
        self._link, self._leader = link, leader
        if self._has_ended_in_outage or self._has_ended_late:
            self._close_unless_waiting()
            if self._state is CLOSED:
                return
        self._conversation.queue.set_limits(*leader.limits)
        state = self._conversation.saved_state()
        self._awaits_node = bool(state)
        self._restores += bool(state)
        if is_resumed and not state:
            host.counters.resumed += 1
        link.send(state + (encode_frame(frames.END_OF_INPUT) if self._input_has_ended else b""))
        if not self._socket.is_writable:
            link.set_reading(is_wanted=False)
        link.serve(self, self._memory)
        self.advance()

    @property
    def _cluster_id(self) -> str | None:
        """That of its latest leader, also in an earlier process; None if it has had none."""
        return self._leader.cluster_id if self._leader else self._inherited_cluster_id

    def _may_use(self, leader: Leader) -> bool:
        """Whether the client may be served by this leader; if not, it is closed."""
        previous = self._cluster_id
        refusal = self._host.refusal(leader)
        if previous is None and not refusal:
            # The files may have changed since its handshake.
            refusal = self._host.linker.refusal(leader, self._verified_by)
        if refusal:
            self.close("refused", f"ERR the gateway cannot serve clients: {refusal}")
        elif previous not in (None, leader.cluster_id):
            self.close("cluster_changed")
        return self._state is not CLOSED

    def leader_changed(self, leader: Leader) -> None:
        """Move to a new leader, even if the previous one has not closed the link."""
        if self._state is CLOSED or not self._may_use(leader) or self.is_relayed:
            return
        if self._link is not None:
            self.link_lost()
        elif self._linking is not None:
            self._drop_link()
            self.start_link()
        self._lost_s = 0.0

    @property
    def needs_this_link(self) -> bool:
        is_resumable = self._conversation.is_protected and not (
            self.is_relayed or (self._input_has_ended and not self._waits_for_replies)
        )
        return not (is_resumable or self._socket.is_gone)

    def link_lost(self) -> None:
        assert self._leader is not None
        self._drop_link()
        self._lost_s = time.monotonic()
        if self._input_has_ended and not self.is_relayed:
            self._close_unless_waiting()
        if self._state is CLOSED:
            return
        if self.is_relayed:
            self.close("" if self._input_has_ended else "relay_lost")
        elif reason := self._conversation.link_lost(self._leader.term):
            self.close(reason)
        else:
            self._empty_cache()
            if self._needs_link:
                self.start_link()

    @property
    def _needs_link(self) -> bool:
        """False for an idle client, which follows later so that it does not delay the others."""
        queue = self._conversation.queue
        return bool(queue.requests or queue.unparsed or self._conversation.awaits_pushes)

    def _drop_link(self) -> None:
        if self._link is not None:
            self._link.abort()
        if self._linking is not None:
            self._linking.cancel()
        if self._pause is not None:
            self._pause.cancel()
        self._link = self._linking = self._pause = None
        self._is_unblocking = False

    # ------------------------------------------------------------ restarts

    @property
    def is_ending(self) -> bool:
        """Whether it would close soon, even without a restart."""
        has_error = bool(self._conversation.queue.error)
        return self._state is CLOSED or self._input_has_ended or has_error

    @property
    def can_be_handed_over(self) -> bool:
        """Whether it could continue in another process. The state of TLS cannot leave this one."""
        return not (self.is_ending or self.is_relayed or self._verified_by is not None)

    def leave(self) -> None:
        """Take no more requests, and get the answer in flight: no process may follow this one."""
        if not self.can_be_handed_over:
            self.finish()
            return
        self._state = state_after(self._state, ClientEvent.LEAVE)
        self._update_reading()
        link, conversation = self._link, self._conversation
        if link and (conversation.subscriptions or conversation.batch):
            link.send(encode_frame(frames.AWAY))
        if link and conversation.batch and may_block(conversation.queue.requests[0]):
            self._is_unblocking = True
            link.send(encode_frame(frames.END_OF_INPUT))

    def _unblocked(self, rest: bytes, *, has_ended: bool) -> None:
        """The node has ended a wait. If it had just popped something, `rest` is that reply."""
        conversation, batch = self._conversation, self._conversation.batch
        is_alone = batch is not None and batch.count == 1 and not batch.is_in_doubt
        if rest and has_ended and is_alone and not conversation.awaits_pushes:
            self.write(conversation.receive(frames.ANSWER, 1, rest))
        self.link_lost()

    def has_left(self, elapsed_ms: int) -> bool:
        """Whether waiting after `leave` would deliver nothing more; call it at this interval."""
        if not self.can_be_handed_over:
            return False
        if not self._socket.is_writable:
            return True
        if self._link and self._conversation.batch and self._host.watch.leader:
            return False
        # Unsent output is handed over. Messages may never end, so only replies are awaited.
        return bool(self._conversation.subscriptions) or not self._socket.is_sending(elapsed_ms)

    def hand_over(self) -> tuple[socket.socket, SavedClient] | None:
        """Stop serving it, and return its socket and state; None if it cannot continue.

        The state lacks the unsent output until the host is told that the client has closed.
        """
        if self._link is not None and self.can_be_handed_over:
            self.link_lost()
        if not self.can_be_handed_over or not self._socket.is_open:
            return None
        self._empty_cache()
        if self._conversation.flags & frames.WANTS_NOTICES and not self._conversation.subscriptions:
            # Even if it is idle: until the next process runs, nobody would see its request.
            self._socket.write(self._notices.failing_over(time.monotonic()))
        try:
            connection, unsent = self._socket.detach()
        except OSError:
            return None
        conversation = self._conversation.hand_over()
        self._release()
        return connection, SavedClient(self._cluster_id, conversation, unsent, self._notices.count)

    def discard(self) -> None:
        """Give up an inherited client whose socket could not be used."""
        self._socket.note_gone()
        self._release()

    # ------------------------------------------------------------ closing

    def finish(self) -> None:
        """Close after the answer to the batch in flight."""
        self._state = state_after(self._state, ClientEvent.FINISH)
        if self._conversation.batch is None:
            self.close()
        else:
            self._end_input()

    def close(self, reason: str = "", error: str = "") -> None:
        """Close after the replies so far. `error` is sent only if no request is in doubt."""
        if self._state is CLOSED:
            return
        if reason:
            self._host.note_closing(reason, error)
            # Otherwise the node has ended it for a reason of its own, such as QUIT.
            if reason != "by_node" or self._restores:
                is_subscriber = self._is_relayed_subscriber or self._conversation.subscriptions
                self._host.counters.subscribers_closed += bool(is_subscriber)
        why = CLOSE_REASONS.get(reason, "")
        if self._dismiss(why, error):
            return
        if error and self._conversation.batch is None and not self.is_relayed:
            self.write(encode_error(error))
        self._release()
        self._socket.close()

    def abort(self, why: str = "") -> None:
        """Close without waiting for a client that reads no replies, or at once if it is closing."""
        may_read = self._socket.unsent_bytes <= max(self.held_bytes() // 2, _BUFFER_BYTES)
        if self._state is CLOSED or not (may_read and self._dismiss(why, "")):
            self._release()
            self._socket.abort()

    def _dismiss(self, why: str, error: str) -> bool:
        """Close after an error for each unanswered request; return False if there can be none."""
        if self.is_relayed or not self._socket.is_open:
            return False
        in_doubt, queue = self._conversation.give_up(), self._conversation.queue
        if in_doubt is None or not (in_doubt or queue.has_request()):
            return False
        self._release()
        unknown, refusal = errors_for(in_doubt, why, error)
        self._socket.write(self._notices.failed_over() + unknown)
        self._dismissal = Dismissal(self._socket, queue, refusal)
        return True

    def _release(self) -> None:
        self._state = state_after(self._state, ClientEvent.CLOSE)
        link, is_unannounced = self._link, not (self.is_relayed or self._input_has_ended)
        if link is not None and is_unannounced and self._conversation.takes_part_in_tracking:
            # Otherwise the leader would expect this end of a redirect to return.
            link.send(encode_frame(frames.END_OF_INPUT))
        self._drop_link()
        self._pool.waiting.pop(self.advance, None)
        self._host.watch.restore_report.settle(self)
        self._conversation.abandon()
        self._conversation = Conversation(self._pool)
        if self._leader is not None:
            self._leader.node.clients.discard(self)
        if self._socket.is_gone:
            self._dismissal = None
            self._host.closed(self)
