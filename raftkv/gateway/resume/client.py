"""A client connection that outlives its links to the nodes.

It sends its `Conversation` over one link at a time. Where that cannot continue safely, it closes,
after the errors of `dismissal`. `client_state` has its states, and it leaves these jobs to others:

* `client_route` finds the leader that may serve it, and opens links.
* `client_output` passes on replies, and tells it of outages.
* `read_pacer` decides when its socket is read.
* `input_end` judges whether it still waits once it sends no more, and may get an element.
* `client_restart` has the steps by which it passes to the next process.
"""

from __future__ import annotations

import asyncio
import math
import socket
from typing import Final, Protocol, cast

from raftkv.gateway.clock import Timer
from raftkv.gateway.discovery import WatchedNode
from raftkv.gateway.parting import part
from raftkv.gateway.resume import client_restart
from raftkv.gateway.resume.client_output import ClientOutput
from raftkv.gateway.resume.client_route import ClientRoute, Refusal, RouteHost
from raftkv.gateway.resume.client_socket import ClientSocket
from raftkv.gateway.resume.client_state import (
    CLOSED,
    LEAVING,
    SERVING,
    ClientEvent,
    ClientState,
    state_after,
)
from raftkv.gateway.resume.command_names import is_returnable, logged_name
from raftkv.gateway.resume.conversation import Conversation
from raftkv.gateway.resume.dismissal import Dismissal, errors_for
from raftkv.gateway.resume.input_end import InputEnd, may_have_left
from raftkv.gateway.resume.leader_watch import Leader
from raftkv.gateway.resume.memory_limit import MemoryLimit
from raftkv.gateway.resume.node_link import NodeLink
from raftkv.gateway.resume.outage_setup import PendingSetup, pending_in, take_answer
from raftkv.gateway.resume.read_pacer import BUFFER_BYTES, ReadPacer
from raftkv.gateway.resume.saved_login import DEFAULT_USER
from raftkv.gateway.resume.saved_state import SavedClient
from raftkv.gateway.resume.session_pool import NO_SESSION
from raftkv.gateway.statistics import CLOSE_REASONS, Counters
from raftkv.resp import gateway_frames as frames
from raftkv.resp.encoder import encode_error
from raftkv.resp.gateway_frames import encode_frame
from raftkv.resp.setup_requests import is_setup
from raftkv.system.fair_share import Budget

# A search that waits for its index is sent again after this share of its wait, up to a limit.
_PAUSE_SHARE: Final = 0.1
_PAUSE_S_MAX: Final = 0.5
_WITH_REPLIES: Final = frozenset((frames.ANSWER, frames.REPLIES, frames.CLOSE))
STOPPING: Final = "it is stopping or restarting"
FULL: Final = "ERR max number of clients reached"
# How a TLS handshake begins, and no request.
_TLS_HELLO: Final = b"\x16\x03"
_NO_TLS: Final = (
    "ERR this port of the gateway has no TLS: give it --listen-cert and --listen-key, or pass TLS "
    "through to the nodes with --no-resume"
)


class ClientHost(RouteHost, Protocol):
    """What the clients of a gateway share; see `resumer.Resumer`."""

    connections: Budget[bytes]
    counters: Counters
    memory: MemoryLimit
    read_ahead_bytes_max: int

    def opened(self, client: ResumedClient) -> None: ...

    def closed(self, client: ResumedClient) -> None: ...

    def note_closing(self, reason: str, error: str) -> None: ...

    def note_unprotected(self) -> None: ...

    def note_not_resumable(self, client: str, command: str) -> None: ...


class ResumedClient(asyncio.Protocol):
    """The asyncio protocol of an accepted socket.

    Attributes:
        user: The user whom its memory and its sessions count for.
        is_relayed: It closes with its node.
        stalled_since_s: Since when it is known to wait for a leader.
        excused_s: For how much of that time the leader was busy with a long command.
        issuer: Name of the CA that signed its certificate; None without a certificate.
    """

    issuer: object

    def __init__(self, host: ClientHost, saved: SavedClient | None = None) -> None:
        """Prepare for a new client, or for one of the previous process.

        Raises:
            ProtocolError: `saved` is damaged.
        """
        self._host = host
        self._clock = host.clock
        self._state: ClientState = SERVING
        self._socket = ClientSocket(host.memory.shared_parts)
        self._pool = host.watch.pool
        self._confirmer = host.linker.trunks.confirmer
        self._conversation = Conversation(self._pool)
        self._memory = host.memory
        self.route = ClientRoute(host, saved.cluster_id if saved else None)
        self._output = ClientOutput(self._socket, saved.notices if saved else 0)
        self._pacer = ReadPacer(
            self._socket, self._output.notices, host.memory, host.read_ahead_bytes_max
        )
        self._input_end = InputEnd()
        self.stalled_since_s: float | None = None
        self.excused_s = 0.0
        self._link: NodeLink | None = None
        self._linking: asyncio.Task[None] | None = None
        self._pause: Timer | None = None  # until a search is sent again
        self.is_relayed = self._is_relayed_subscriber = self._awaits_node = False
        self._is_unblocking = False  # see `leave`
        self._is_sent_away = self._ends_at_pop = False
        self._inherited_output: list[bytes] | None = None
        self._dismissal: Dismissal | None = None
        self._has_sent_nothing = saved is None
        self.user = DEFAULT_USER
        self._login = b""  # the user whom its connection counts for, if any
        if saved is not None:
            self._conversation.take_over(saved.conversation)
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
        leader = self.route.leader
        return leader.node if leader and self._is_relayed_subscriber else None

    @property
    def is_resumable_subscriber(self) -> bool:
        return bool(self._conversation.subscriptions) and not self.is_relayed

    @property
    def is_dismissed(self) -> bool:
        """Whether its socket is open only for its last errors."""
        return self._dismissal is not None and self._socket.is_open

    def held_bytes(self) -> int:
        held = self._conversation.held_bytes() + self._socket.held_bytes()
        if (link := self._link) is not None:
            held += link.held_bytes()
        if (dismissal := self._dismissal) is not None:
            held += dismissal.held_bytes()
        return held

    # ------------------------------------------------------------ the client's socket

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket.attach(cast(asyncio.Transport, transport), BUFFER_BYTES)
        self._socket.keep_alive(self._host.watch.keepalive_seconds)
        self.issuer = (transport.get_extra_info("peercert") or {}).get("issuer")
        self.route.attach(transport)
        inherited, self._inherited_output = self._inherited_output, None
        for data in inherited or ():
            self._socket.write(data)
        self._count_for(self._conversation.login)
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
        if not self._input_end.is_reached:
            self._input_end.reach(self._waited_s())
        batch = self._conversation.batch
        if not self.is_relayed:
            if self._host.watch.leader is None or (batch is not None and batch.is_in_doubt):
                self._close_unless_waiting()
            if self._link is not None:
                self._link.send(encode_frame(frames.END_OF_INPUT))
        self.advance()

    def _waited_s(self) -> float:
        """How long its requests may have waited, also in the previous process."""
        if self.route.leader is None and self.route.cluster_id is not None:
            return math.inf
        now_s = self._clock.now_s()
        return now_s - min(self.stalled_since_s or now_s, self._conversation.sent_s or now_s)

    @property
    def _waits_for_replies(self) -> bool:
        is_served = self._state is SERVING
        return is_served and self._input_end.is_half_close(self._socket, self._conversation.queue)

    def _close_unless_waiting(self) -> None:
        self._input_end.is_in_doubt = True
        if (leader := self.route.leader) is not None:
            self._conversation.queue.set_limits(*leader.limits)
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
        if self._socket.stall is None or self._state is CLOSED:
            return
        deadlock = self._pacer.look(self._conversation, elapsed_ms)
        has_read_ahead = self._socket.take_has_read_ahead()
        if has_read_ahead and self._link is not None and self._conversation.batch is not None:
            # The node cannot see that the client is still sending, and would find it too slow.
            self._link.read_once()
        if deadlock:
            self._host.note_closing("stuck", deadlock)
            self.abort(CLOSE_REASONS["stuck"])
            # Others may be stuck only for lack of the memory that this has freed.
            self._memory.measure()

    def write(self, data: bytes) -> None:
        self._output.write(data)

    def report_outage(self, now_s: float, *, is_leader_silent: bool) -> None:
        """Keep a waiting client from timing out, and a cache from serving stale values."""
        if self._conversation.flags and not self.is_relayed:
            self._output.report(
                self._conversation, now_s, is_leader_silent=is_leader_silent,
                is_linked=self._link is not None, is_stalled=self.is_stalled,
                is_paused=self._pause is not None,
            )  # fmt: skip
            self._pacer.update(self._conversation)

    def connection_lost(self, error: Exception | None) -> None:
        """Go on with the requests of a client that did not wait for replies, as a node would."""
        self._socket.note_gone()
        queue = self._conversation.queue
        # What was read ahead is dropped: its client waited for replies, and may send it again.
        is_short = self._socket.is_writable and queue.unparsed_bytes < 2 * BUFFER_BYTES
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
            if self._input_end.is_reached and not (queue.requests or queue.unparsed):
                link.end_output()
        elif not self._awaits_node and self._socket.is_writable:
            self._send_batch(link)
        if queue.unparsed or not self._socket.is_reading:
            self._pacer.update(self._conversation)

    def _send_batch(self, link: NodeLink) -> None:
        conversation = self._conversation
        batch, is_serving = conversation.batch, self._state is SERVING
        if batch is None and not (is_serving and conversation.queue.fill()):
            error = conversation.queue.error if is_serving else None
            if error or self._input_end.is_reached:
                self.close(error=f"ERR {error}" if error else "")
            return
        if link.is_cut_off:
            # A batch would be in doubt, although it cannot leave the gateway.
            return
        now_s = self._clock.now_s()
        if batch is None:
            if self._ends_at_pop and is_returnable(conversation.queue.requests[0]):
                self.send_away()
                return
            if conversation.follows_others and self._holds_back_pop():
                return
            session = self._pool.lend(now_s, self.advance, self.user)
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
        if self._confirmer.is_quick and conversation.may_be_confirmed(batch):
            link.send_reads(conversation.frames_of(batch, now_s, frames.READS), self._confirmer)
        else:
            link.send(conversation.frames_of(batch, now_s))

    def _holds_back_pop(self) -> bool:
        """Let a pop wait for the output before it. Behind that, it could not be returned."""
        is_pop = self._pool.can_return and is_returnable(self._conversation.queue.requests[0])
        return is_pop and self._socket.drain()

    def _withholds_element(self, kind: int, body: bytes) -> bool:
        """Whether a frame may bring an element for a worker that may have left."""
        conversation = self._conversation
        if kind not in _WITH_REPLIES or not self._pool.can_return:
            return False
        waited_s = self._clock.now_s() - (conversation.sent_s or 0.0)
        return conversation.may_hold_element(body) and may_have_left(self._socket, waited_s)

    def frame_received(self, kind: int, count: int, body: bytes) -> None:
        conversation = self._conversation
        batch = conversation.batch
        if batch is not None and batch.may_return and self._withholds_element(kind, body):
            self.close()
        elif kind == frames.CLOSE and self._is_unblocking:
            reply = client_restart.reply_to_wait(conversation, body, has_ended=count > 0)
            self._output.write(reply)
            self.link_lost()
        elif kind == frames.CLOSE:
            is_over = self._input_end.is_reached
            last = conversation.last_replies(
                body, has_ended=count > 0, has_no_input=is_over,
                may_resend=not self._socket.has_ended,
            )  # fmt: skip
            self._output.write(last)
            self.close("" if is_over else "by_node")
        elif kind == frames.RELAY:
            conversation.receive(frames.ANSWER, 0, b"")
            self._note_relayed(conversation.queue.requests[0])
            self._output.end_notice()
            self._output.write(body)
            self._relay()
        elif kind == frames.RESTORED:
            self._host.counters.resumed += 1
            self._host.counters.subscribers_resumed += bool(conversation.subscriptions)
            self._awaits_node, self.route.restores = False, 0
            self._host.watch.restore_report.settle(self)
            # With BCAST, other connections may have filled its cache since the link was lost.
            self._output.write(conversation.invalidation())
            self.advance()
        else:
            for piece in conversation.release_before(kind, body):
                self._output.write(piece)
            replies = conversation.receive(kind, count, body)
            if conversation.login == self._login:
                self._output.write(replies)
            elif not self._log_in(
                replies, count == 1 and batch is not None and is_setup(batch.first)
            ):
                return
            if kind == frames.ANSWER:
                self._awaits_node = False
                if count:
                    self.stalled_since_s = None
                elif batch is not None and not batch.is_in_doubt:
                    self._wait_for_index()
                self.advance()
            elif kind == frames.OPTIONS and count & frames.NOT_RESUMABLE and body:
                self._host.note_not_resumable(self.route.origin, "CLIENT TRACKING with REDIRECT")

    def _log_in(self, replies: bytes, is_only_login: bool) -> bool:
        """Pass on replies that may have changed its user; close it if that user has no room."""
        login = self._conversation.login
        if not login or login == self._login or self._host.connections.admits(login, 1):
            self._count_for(login)
            self._output.write(replies)
            return True
        self._output.write(encode_error(FULL) if is_only_login else replies)
        needs_error = not is_only_login or self._conversation.queue.has_request()
        self.close("clients_max", FULL if needs_error else "")
        return False

    def _count_for(self, login: bytes) -> None:
        if self._login:
            self._host.connections.add(self._login, -1)
        if login:
            self._host.connections.add(login, 1)
        self._login, self.user = login, login or DEFAULT_USER
        if (link := self._link) is not None:
            link.lane = self.user

    def _wait_for_index(self) -> None:
        """Pause before resending a search. The leader ends its wait at the gateway's deadline."""
        waited_s = self._clock.now_s() - (self._conversation.sent_s or 0.0)
        pause_s = min(waited_s * _PAUSE_SHARE, _PAUSE_S_MAX)
        self._pause = self._clock.call_later(pause_s, self._end_pause)
        self._awaits_node, self.stalled_since_s = True, None

    def _end_pause(self) -> None:
        self._pause, self._awaits_node = None, False
        self.advance()

    def _note_relayed(self, request: list[bytes]) -> None:
        self._is_relayed_subscriber = request[0].upper().endswith(b"SUBSCRIBE") or bool(
            self._conversation.subscriptions
        )
        self._host.note_not_resumable(self.route.origin, logged_name(request))

    def _relay(self) -> None:
        link, leader = self._link, self.route.leader
        assert link is not None
        assert leader is not None
        self.is_relayed = link.is_relay = True
        self._host.counters.relayed["command"] += 1
        leader.node.clients.add(self)
        link.send(encode_frame(frames.RELAY))
        self.advance()

    def pending_setup(self, leader: Leader) -> PendingSetup | None:
        """Return a request that any node may answer, if this latest leader would admit it."""
        is_ending = self._state is not SERVING or self._input_end.is_reached
        if is_ending or self.is_relayed or not self._socket.is_writable:
            return None
        if self._host.linker.refusal(leader, self.route.verified_by):
            return None
        return pending_in(self._conversation, leader, self.route.addresses)

    def setup_answered(self, leader: Leader, answer: list[frames.Frame]) -> bytes:
        """Take the answer to `pending_setup`; return the saved state after it."""
        if self._link is not None:
            self._drop_link()
        self.route.leader, self.stalled_since_s = leader, None
        self._log_in(take_answer(self._conversation, answer), is_only_login=True)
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
        route = self.route
        is_resumed = route.cluster_id is not None
        link = await route.open_link(self._conversation.losses)
        self._linking = None
        if isinstance(link, Refusal):
            self.close(link.reason, link.error)
            return
        self._link, link.lane = link, self.user
        if self._input_end.is_in_doubt:
            self._close_unless_waiting()
            if self._state is CLOSED:
                return
        leader = route.leader
        assert leader is not None
        self._conversation.queue.set_limits(*leader.limits)
        state = self._conversation.saved_state()
        self._awaits_node = bool(state)
        route.restores += bool(state)
        if is_resumed and not state:
            self._host.counters.resumed += 1
        end = encode_frame(frames.END_OF_INPUT) if self._input_end.is_reached else b""
        link.send(state + end)
        if not self._socket.is_writable:
            link.set_reading(is_wanted=False)
        link.serve(self, self._memory)
        self.advance()

    def leader_changed(self, leader: Leader) -> None:
        """Move to a new leader, even if the previous one has not closed the link."""
        if self._state is CLOSED:
            return
        if (refusal := self.route.refusal(leader)) is not None:
            self.close(refusal.reason, refusal.error)
        elif not self.is_relayed:
            if self._link is not None:
                self.link_lost()
            elif self._linking is not None:
                self._drop_link()
                self.start_link()
            self.route.lost_s = 0.0

    @property
    def needs_this_link(self) -> bool:
        is_resumable = self._conversation.is_protected and not (
            self.is_relayed or (self._input_end.is_reached and not self._waits_for_replies)
        )
        return not (is_resumable or self._socket.is_gone)

    def link_lost(self) -> None:
        leader = self.route.leader
        assert leader is not None
        self._drop_link()
        self.route.lost_s = self._clock.now_s()
        if self._input_end.is_reached and not self.is_relayed:
            self._close_unless_waiting()
        if self._state is CLOSED:
            return
        if self.is_relayed:
            self.close("" if self._input_end.is_reached else "relay_lost")
        elif reason := self._conversation.link_lost(leader.term):
            self.close(reason)
        else:
            self._output.empty_cache(self._conversation)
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
        return self._state is CLOSED or self._input_end.is_reached or has_error

    @property
    def can_be_handed_over(self) -> bool:
        """Whether it could continue in another process. The state of TLS cannot leave this one."""
        return not (self.is_ending or self.is_relayed or self.route.verified_by is not None)

    def leave(self) -> None:
        """Take no more requests, and get the answer in flight: no process may follow this one."""
        if not self.can_be_handed_over:
            self.finish()
            return
        self._state = state_after(self._state, ClientEvent.LEAVE)
        self._pacer.stop()
        if self._link is not None:
            self._is_unblocking = client_restart.tell_leader(self._link, self._conversation)

    def has_left(self, elapsed_ms: int) -> bool:
        """Whether waiting after `leave` would deliver nothing more; call it at this interval."""
        has_leader = self._link is not None and self._host.watch.leader is not None
        return self.can_be_handed_over and not client_restart.is_delivering(
            self._socket, self._conversation, elapsed_ms, has_leader=has_leader
        )

    def hand_over(self) -> tuple[socket.socket, SavedClient] | None:
        """Stop serving it, and return its socket and state; None if it cannot continue.

        The state lacks the unsent output until the host is told that the client has closed.
        """
        if self._link is not None and self.can_be_handed_over:
            self.link_lost()
        if not self.can_be_handed_over or not self._socket.is_open:
            return None
        conversation, output = self._conversation, self._output
        output.announce_restart(conversation, self._clock.now_s())
        kept = client_restart.detach(self._socket, conversation, output, self.route.cluster_id)
        if kept is not None:
            self._release()
        return kept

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

    def end_at_pop(self, *, is_wanted: bool) -> None:
        """Have it sent away when it waits for a job; see `move_routes.DRAIN_S`."""
        self._ends_at_pop, requests = is_wanted, self._conversation.queue.requests
        if is_wanted and requests and is_returnable(requests[0]):
            self.send_away()

    def send_away(self) -> None:
        """Like `finish`, but unsent requests get no error, so the client sends them elsewhere."""
        if self._state is SERVING:
            self._is_sent_away = True
            self.finish()

    def close(self, reason: str = "", error: str = "") -> None:
        """Close after the replies so far. `error` is sent only if no request is in doubt."""
        if self._state is CLOSED:
            return
        if reason:
            self._host.note_closing(reason, error)
            # Otherwise the node has ended it for a reason of its own, such as QUIT.
            if reason != "by_node" or self.route.restores:
                is_subscriber = self._is_relayed_subscriber or self._conversation.subscriptions
                self._host.counters.subscribers_closed += bool(is_subscriber)
        why = CLOSE_REASONS.get(reason, "")
        if self._dismiss(why, error):
            return
        if error and self._conversation.batch is None and not self.is_relayed:
            self._output.write(encode_error(error))
        self._release()
        self._close_socket()

    def _close_socket(self) -> None:
        if self._is_sent_away and self._socket.is_open and not self._socket.has_ended:
            part(self._socket.transport)
        else:
            self._socket.close(self._clock)

    def abort(self, why: str = "") -> None:
        """Close without waiting for a client that reads no replies, or at once if it is closing."""
        may_read = self._socket.unsent_bytes <= max(self.held_bytes() // 2, BUFFER_BYTES)
        if self._state is CLOSED or not (may_read and self._dismiss(why, "")):
            self._release()
            self._socket.abort()

    def _dismiss(self, why: str, error: str) -> bool:
        """Close after the errors that unanswered requests need; False if there can be none."""
        if self.is_relayed or not self._socket.is_open:
            return False
        is_refused = bool(error) and not error.startswith("CLUSTERDOWN")
        if not is_refused and self._conversation.has_only_harmless_pop():
            # An error would stop most workers. Now they reconnect, and ask again.
            self._release()
            self._close_socket()
            return True
        in_doubt, queue = self._conversation.give_up(), self._conversation.queue
        if in_doubt is None or not (in_doubt or (queue.has_request() and not self._is_sent_away)):
            return False
        self._release()
        unknown, refusal = errors_for(in_doubt, why, error)
        self._output.end_notice()
        self._socket.write(unknown)
        self._dismissal = Dismissal(self._socket, queue, refusal, self._clock)
        return True

    def _release(self) -> None:
        self._state = state_after(self._state, ClientEvent.CLOSE)
        link, is_unannounced = self._link, not (self.is_relayed or self._input_end.is_reached)
        if link is not None and is_unannounced and self._conversation.takes_part_in_tracking:
            # Otherwise the leader would expect this end of a redirect to return.
            link.send(encode_frame(frames.END_OF_INPUT))
        self._drop_link()
        self._pool.waiting.pop(self.advance, None)
        self._host.watch.restore_report.settle(self)
        self._conversation.abandon()
        self._conversation = Conversation(self._pool)
        if self.route.leader is not None:
            self.route.leader.node.clients.discard(self)
        if self._socket.is_gone:
            self._dismissal = None
            self._count_for(b"")
            self._host.closed(self)
