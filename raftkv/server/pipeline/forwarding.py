"""Forwarding: the leader executes requests on behalf of another node's client.

A forward is a group of consecutive requests. `Forwarder` sends it over the peer link (frame kinds
16 and 17), once and over one hop, and relays the leader's encoded replies. The leader runs the
requests through an ordinary pipeline whose client is a `RelayedClient`.

A blocking command waits on the leader until the link is lost or the client's node cancels it, by
sending an empty forward with the same number.

A forward ends in exactly one of three ways:
* It is answered.
* It is rejected by a node that is not the leader. Nothing was executed, so it is rerouted.
* It is lost with the link or times out. Writes get `UNKNOWN`, and reads `NOTAPPLIED`.

A forward is never resent once its outcome is uncertain. Frame bodies: docs/reference/forwards.md.

Runs only on the event loop thread.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from functools import partial

from raftkv.config.limits import OLD_REQUEST_ARGUMENTS_MAX, Limits
from raftkv.config.schema import ARGUMENT_OVERHEAD_BYTES
from raftkv.kv.acl.users import DEFAULT
from raftkv.kv.apply.forward_markers import name_of
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import DATABASES
from raftkv.resp.encoder import encode_error
from raftkv.resp.parser import RequestParser
from raftkv.seams import LEADERSHIP_LOST, NOT_LEADER, Failure, Network
from raftkv.server.blocking.blocked_clients import BlockedRun
from raftkv.server.clients.reply_queue import NOT_LEADER_REPLY
from raftkv.server.clients.reply_sink import ReplySink
from raftkv.server.clients.runs import Run
from raftkv.server.clients.session import ClientSession, relayed_session
from raftkv.server.command_table import Kind
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.pipeline.forward_recovery import LostForwards, propose_marked
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.types import NodeId

PEER_FORWARD = 16
PEER_FORWARD_REPLY = 17

# Body of a forward: version, RESP version of the replies, the client's database or 0
# (see `_head`), a zero byte, forward number; then the requests as RESP arrays of bulk strings.
_FORWARD = struct.Struct("<BBBxQ")
# Precedes the requests in version 2: the user's number (`_ANONYMOUS` if the client has not logged
# in) and the only term in which they may be executed.
_ORIGIN = struct.Struct("<QQ")
_ANONYMOUS = (1 << 64) - 1
# Body of a reply: version, outcome, 1 if more frames follow, a zero byte, forward number; then a
# piece of the replies.
_REPLY = struct.Struct("<BBBxQ")
_VERSION = 1
_WITH_ORIGIN = 2

_ANSWERED = 0
_REFUSED = 1  # nothing was executed: the receiver is not the leader
_ANSWERED_UNKNOWN = 2  # like _ANSWERED, but one of the replies is UNKNOWN
_TOO_LARGE = 3  # executed, but the replies exceed REPLIES_BYTES_MAX

# Limits for a forward of several requests, so that one client cannot hold up the peer link, which
# also carries the log.
FORWARD_COMMANDS_MAX = 64
FORWARD_BYTES_MAX = 1024 * 1024
REPLY_PIECE_BYTES = 1024 * 1024
REPLIES_BYTES_MAX = 16 * 1024 * 1024
# Limit: forwards in flight to one node use at most a quarter of the peer queue, so that they never
# overflow it and close the link.
_QUEUE_SHARE = 4
_WRITES = (int(Kind.WRITE), int(Kind.BLOCKING))
_TOO_LARGE_REASON = "reply too large to be proxied"
_OLD_REQUEST_BYTES_MIN = OLD_REQUEST_ARGUMENTS_MAX * ARGUMENT_OVERHEAD_BYTES
_TOO_MANY_ARGUMENTS = Failure(
    f"more than {OLD_REQUEST_ARGUMENTS_MAX} arguments cannot be proxied until all members have "
    "been upgraded",
    definite=True,
)
_LINK_LOST = "link to the leader lost"
# The reply of a leader that stepped down while the commands were in flight.
_DEPOSED = encode_error(f"UNKNOWN {LEADERSHIP_LOST.reason}")


def forward_bytes(request: Sequence[bytes]) -> int:
    """Return an upper bound on a request's encoded size when it is forwarded."""
    return sum(map(len, request)) + ARGUMENT_OVERHEAD_BYTES * len(request)


class _Forward:
    """A group of forwarded requests that awaits the leader's replies."""

    __slots__ = ("deadline_ms", "node", "pieces", "run", "size")

    def __init__(self, run: Run, node: NodeId, size: int, deadline_ms: int) -> None:
        self.run = run
        self.node = node
        self.size = size
        self.deadline_ms = deadline_ms
        self.pieces: list[bytes] = []


class Forwarder:
    """Forwards requests to the leader, and executes those that other nodes forward here.

    Attributes:
        pending_bytes: Size of the forwards in flight, by destination node.
    """

    def __init__(
        self,
        context: PipelineContext,
        network: Network,
        open_pipeline: Callable[[ReplySink, ClientSession], RequestPipeline],
    ) -> None:
        """Create the forwarder; links count as up until they are reported down.

        Args:
            context: Dependencies shared by all pipelines.
            network: Carries the frames.
            open_pipeline: Creates a pipeline for the requests of another node's client.
        """
        self._context = context
        self._network = network
        self._open_pipeline = open_pipeline
        # Greater than any number used by an earlier process on this node.
        self._number = context.clock.wall_ms() << 20
        self._forwards: dict[int, _Forward] = {}
        # Forwards that this node is executing, by origin node and number.
        self._relayed: dict[tuple[NodeId, int], RelayedClient] = {}
        # Forwards received after this node became leader, but before it had applied its log.
        self._early: list[tuple[NodeId, bytes]] = []
        self._busy_ms = 0
        self._down: set[NodeId] = set()
        self.pending_bytes: dict[NodeId, int] = {}
        self.lost = LostForwards(context.replica, lambda run: self._give_up(run, _LINK_LOST))

    # ----------------------------------------------------------- sending

    def forward(self, run: Run, node: NodeId) -> bool:
        """Send a group of requests to the leader.

        Returns:
            False, with nothing sent, if the link is down or full.
        """
        context = self._context
        size = sum(map(forward_bytes, run.requests[run.first : run.end]))
        pending = self.pending_bytes.get(node, 0)
        room = context.config.limits.peer_queue_bytes_max // _QUEUE_SHARE - pending
        if node in self._down or (pending and size > room):
            return False
        if size > _OLD_REQUEST_BYTES_MIN and self._is_too_long_for_older(run):
            run.fail(_TOO_MANY_ARGUMENTS)
            return True
        self._number += 1
        forward = _Forward(run, node, size, self._deadline_ms(run))
        self._forwards[self._number] = forward
        self.pending_bytes[node] = pending + size
        run.forwarded = True
        parts = self._head(run)
        for request in run.requests[run.first : run.end]:
            parts.append(b"*%d\r\n" % len(request))
            parts += [b"$%d\r\n%b\r\n" % (len(arg), arg) for arg in request]
        # A witness applies no data commands, so it would mistake them for never executed.
        if type(run) is Run and not self._has_older() and not context.leader_tracker.is_witness:
            self.lost.expect(self._number, run)
        context.statistics.forwards_sent += 1
        self._network.send(node, PEER_FORWARD, b"".join(parts))
        self._network.flush()
        return True

    def _is_too_long_for_older(self, run: Run) -> bool:
        """Whether a request has more arguments than a release 0.2.0 leader accepts by default."""
        context = self._context
        return (
            context.replica.store.cluster_version < cluster_version.VERSION_4
            and context.config.limits.request_arguments_max == Limits().request_arguments_max
            and max(map(len, run.requests[run.first : run.end])) > OLD_REQUEST_ARGUMENTS_MAX
        )

    def _head(self, run: Run) -> list[bytes]:
        """Return the header of the frame that forwards `run`.

        Members that predate ACL users accept only version 1. While such members may exist there is
        only one user, and only the client's node checks permissions.

        From cluster version 4 on, the header names the database, and the leader removes key
        prefixes from the results. An older leader may be unable to, so this node does it instead.
        """
        if self._has_older():
            return [_FORWARD.pack(_VERSION, run.protocol, 0, self._number)]
        session = run.asker.session
        user = session.user_number if session.is_logged_in else _ANONYMOUS
        run.has_stored_names = (
            self._context.replica.store.cluster_version < cluster_version.VERSION_4
        )
        database = 0 if run.has_stored_names else run.database
        head = _FORWARD.pack(_WITH_ORIGIN, run.protocol, database, self._number)
        return [head, _ORIGIN.pack(user, self._context.replica.term)]

    def _has_older(self) -> bool:
        """Whether some members may run a release older than 0.2.0."""
        return self._context.replica.store.cluster_version < cluster_version.VERSION_3

    def _deadline_ms(self, run: Run) -> int:
        """Return when forwarded requests time out; 0 for a blocking command without a timeout."""
        end_ms = run.arrived_ms + self._context.config.timing.request_timeout_ms
        if not isinstance(run, BlockedRun):
            return end_ms
        return end_ms + run.pop.timeout_ms if run.pop.timeout_ms else 0

    def cancel(self, run: Run) -> None:
        """Cancel a forwarded blocking command on the leader."""
        for number, forward in self._forwards.items():
            if forward.run is run:
                body = _FORWARD.pack(_VERSION, run.protocol, 0, number)
                self._network.send(forward.node, PEER_FORWARD, body)
                self._network.flush()
                break

    def peer_up(self, node: NodeId) -> None:
        """Allow forwarding to a node whose link is now up."""
        self._down.discard(node)

    def peer_down(self, node: NodeId) -> None:
        """Handle a lost link: forwarded requests in flight may or may not have been executed."""
        self._down.add(node)
        for number, forward in list(self._forwards.items()):
            if forward.node == node:
                self._lose(number, _LINK_LOST)
        self._early = [(origin, body) for origin, body in self._early if origin != node]
        for origin, number in list(self._relayed):
            if origin == node:
                self._relayed.pop((origin, number)).stop_waiting()
        self._context.flush_queue.end_turn()

    def expire(self, now_ms: int) -> None:
        """Time out overdue forwarded requests; time spent in long commands does not count."""
        busy_ms = self._context.replica.busy_ms
        paused_ms, self._busy_ms = busy_ms - self._busy_ms, busy_ms
        # Deadlines are not in order: a forward that waited for a leader has less time left.
        for number, forward in list(self._forwards.items()):
            if forward.deadline_ms:
                forward.deadline_ms += paused_ms
            if 0 < forward.deadline_ms <= now_ms:
                self._lose(number, "timeout")
        if self.lost:
            self.settle()

    def _finish(self, number: int) -> _Forward:
        forward = self._forwards.pop(number)
        self.pending_bytes[forward.node] -= forward.size
        return forward

    def settle(self) -> None:
        """Complete forwarded requests whose replies were lost but whose outcome is in the log."""
        context = self._context
        self.lost.settle(context.clock.now_ms(), context.config.timing.request_timeout_ms)

    def _lose(self, number: int, reason: str) -> None:
        """Handle forwarded requests whose replies will not arrive."""
        run = self._finish(number).run
        if isinstance(run, BlockedRun) and reason != _TOO_LARGE_REASON:
            # Disconnect, as if a single Redis server had crashed: the client may have lost an
            # element, and its library reconnects. An error reply would terminate most workers.
            run.drop()
            run.asker.quit()
            return
        if reason == _LINK_LOST and self.lost.lose(number):
            return
        self.lost.answered(number)
        self._give_up(run, reason)

    def _give_up(self, run: Run, reason: str) -> None:
        """Reply UNKNOWN to the forwarded writes and NOTAPPLIED to the reads."""
        replies: list[bytes] = []
        for request in run.requests[run.first : run.end]:
            spec = self._context.table.find(request)
            if spec is not None and spec.kind in _WRITES:
                run.asker.poison()
                replies.append(encode_error(f"UNKNOWN {reason}"))
            else:
                replies.append(encode_error(f"NOTAPPLIED {reason}"))
        run.relay(replies)

    # ------------------------------------------------------- receiving

    def received(self, node: NodeId, kind: int, body: bytes | memoryview) -> None:
        """Handle a frame of forwarded requests or replies; log and drop a malformed one."""
        try:
            if kind == PEER_FORWARD:
                self._execute_forward(node, bytes(body))
            elif kind == PEER_FORWARD_REPLY:
                self._take_reply(node, bytes(body))
        except (struct.error, ValueError) as error:
            self._context.observer.event("forward_malformed", peer=node, error=str(error))

    def _take_reply(self, node: NodeId, body: bytes) -> None:
        version, outcome, more, number = _REPLY.unpack_from(body)
        if version != _VERSION:
            raise ValueError(f"unsupported forward reply version {version}")
        forward = self._forwards.get(number)
        if forward is None or forward.node != node:
            return  # The forward has already timed out.
        forward.pieces.append(body[_REPLY.size :])
        if more:
            return
        if outcome == _TOO_LARGE:
            self._lose(number, _TOO_LARGE_REASON)
        elif outcome == _REFUSED:
            self.lost.answered(number)
            self._finish(number).run.fail(NOT_LEADER)
        elif (
            outcome == _ANSWERED_UNKNOWN
            and any(_DEPOSED in piece for piece in forward.pieces)
            and self.lost.lose(number)
        ):
            # A deposed leader does not know the outcome, but the log will show it.
            self._finish(number)
        else:
            self.lost.answered(number)
            run = self._finish(number).run
            if outcome == _ANSWERED_UNKNOWN:
                run.asker.poison()
            run.relay(forward.pieces)
        self._context.flush_queue.end_turn()

    # ------------------------------------------- executing on the leader

    def take_early(self) -> None:
        """Execute or reject the requests forwarded while this new leader was catching up."""
        early, self._early = self._early, []
        for node, body in early:
            self.received(node, PEER_FORWARD, body)

    def _execute_forward(self, node: NodeId, body: bytes) -> None:
        if self._context.leader_tracker.is_catching_up and self._context.replica.is_leader:
            self._early.append((node, body))
            return
        version, protocol, database, number = _FORWARD.unpack_from(body)
        if version not in (_VERSION, _WITH_ORIGIN) or protocol not in (2, 3):
            raise ValueError(f"unsupported forward version {version} or RESP version {protocol}")
        if database >= DATABASES:
            raise ValueError(f"forward database must be below {DATABASES}, got {database}")
        if len(body) == _FORWARD.size:
            self._cancelled(node, number)
            return
        start = _FORWARD.size
        config = self._context.config
        session = relayed_session(config, protocol)
        session.database = database
        accounts = self._context.accounts
        user_number, term, mark = _ANONYMOUS, 0, b""
        if version == _WITH_ORIGIN:
            user_number, term = _ORIGIN.unpack_from(body, start)
            start += _ORIGIN.size
            mark = name_of(node, number)
        if user_number != _ANONYMOUS:
            accounts.log_in(session, accounts.name_of(user_number) or b"", user_number)
        elif self._context.replica.store.cluster_version < cluster_version.VERSION_3:
            accounts.log_in(session, DEFAULT, 0)
        elif accounts.is_open:
            accounts.admit(session)
        else:
            # The sender does not know yet that a password is required.
            self.reply(node, number, _REFUSED, ())
            return
        limits = config.limits
        parser = RequestParser(
            request_bytes_max=limits.request_bytes_max,
            request_arguments_max=limits.request_arguments_max,
        )
        requests = parser.parse(body[start:])
        if parser.error is not None or not requests:
            raise ValueError(parser.error or "forward contains no complete request")
        self._context.statistics.forwards_received += 1
        if not self._context.leader_tracker.leads or (mark and term != self._context.replica.term):
            # The sender reroutes a forward once it applies an entry of a later term, so the forward
            # must not execute in any other term.
            self.reply(node, number, _REFUSED, ())
            return
        client = RelayedClient(self, node, number, len(requests))
        self._relayed[node, number] = client
        pipeline = self._open_pipeline(client, session)
        if mark:
            pipeline.propose = partial(
                propose_marked, self._context.replica, term, mark, len(requests)
            )
        client.execute(pipeline, requests)

    def _cancelled(self, node: NodeId, number: int) -> None:
        client = self._relayed.get((node, number))
        if client is not None:
            client.stop_waiting()
            self._context.flush_queue.end_turn()

    def forget(self, node: NodeId, number: int) -> None:
        """Stop tracking requests that another node forwarded here."""
        self._relayed.pop((node, number), None)

    def reply(self, node: NodeId, number: int, outcome: int, parts: Sequence[bytes]) -> None:
        """Send encoded replies back to the forwarding node, in frames of bounded size."""
        self.forget(node, number)
        data = b"".join(parts)
        frame_bytes_max = self._context.config.limits.peer_frame_bytes_max
        piece_bytes = min(REPLY_PIECE_BYTES, frame_bytes_max - _REPLY.size)
        position = 0
        while True:
            end = position + piece_bytes
            header = _REPLY.pack(_VERSION, outcome, end < len(data), number)
            self._network.send(node, PEER_FORWARD_REPLY, header + data[position:end])
            if end >= len(data):
                break
            position = end
        self._network.flush()


class RelayedClient:
    """The leader's stand-in for another node's client; implements `reply_sink.ReplySink`.

    Attributes:
        writable: Always true.
    """

    __slots__ = (
        "_count",
        "_forwarder",
        "_node",
        "_number",
        "_parts",
        "_pipeline",
        "_size",
        "writable",
    )

    def __init__(self, forwarder: Forwarder, node: NodeId, number: int, count: int) -> None:
        """Collect the replies to `count` requests that `node` forwarded under id `number`."""
        self.writable = True
        self._forwarder = forwarder
        self._node = node
        self._number = number
        self._count = count
        self._parts: list[bytes] = []
        self._size = 0
        # Cleared at the end, to break the reference cycle with the pipeline.
        self._pipeline: RequestPipeline | None = None

    def execute(self, pipeline: RequestPipeline, requests: list[list[bytes]]) -> None:
        """Execute the requests; the replies are sent when the last one finishes."""
        self._pipeline = pipeline
        pipeline.ending = True
        pipeline.take(requests)
        if pipeline.replies.ready or pipeline.dirty or not pipeline.replies.queue:
            pipeline.flush()

    def stop_waiting(self) -> None:
        """Cancel a pending blocking command, because its client is gone."""
        if self._pipeline is not None and self._pipeline.blocked is not None:
            self._pipeline.quit()

    @property
    def origin(self) -> str:
        """Name of the forwarding node, for the log."""
        return self._node

    def describe(self) -> bytes:
        """Return the forwarding node's name; only that node knows the client."""
        return self._node.encode()

    def send(self, parts: Sequence[bytes]) -> None:
        """Collect replies, or discard them if they exceed `REPLIES_BYTES_MAX`."""
        self._size += sum(map(len, parts))
        if self._size > REPLIES_BYTES_MAX:
            self._parts = []
        else:
            self._parts += parts

    def all_answered(self) -> None:
        """Send the collected replies back to the forwarding node."""
        pipeline, self._pipeline = self._pipeline, None
        if pipeline is None:
            return
        if self._size > REPLIES_BYTES_MAX:
            outcome = _TOO_LARGE
        elif self._is_refused():
            # Nothing was executed, so the sender may reroute the whole forward.
            outcome, self._parts = _REFUSED, []
        else:
            outcome = _ANSWERED_UNKNOWN if pipeline.replies.has_unknown else _ANSWERED
        self._forwarder.reply(self._node, self._number, outcome, self._parts)

    def _is_refused(self) -> bool:
        """Whether every reply says that this node is not the leader."""
        refusals = NOT_LEADER_REPLY * self._count
        return self._size == len(refusals) and b"".join(self._parts) == refusals

    def fail(self) -> None:
        """Send no reply, so that the sender times out: the outcome is unknown."""
        self._pipeline = None
        self._forwarder.forget(self._node, self._number)

    def messages_taken(self) -> None:
        """Do nothing: this client receives no push messages."""

    def intake_changed(self) -> None:
        """Do nothing: this client has sent all its requests."""
