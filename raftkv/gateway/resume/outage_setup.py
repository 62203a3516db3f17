"""Sends new clients' setup requests, such as HELLO, to another node while no leader answers.

Clients ask for maintenance notices at the end of their setup, and would time out before.

Invariants:
* A conversation changes only when an answer is complete, and then into ordinary saved state. So
  the work here can be dropped at any moment.
* Only a batch that consists of setup is taken back from the leader: it has no effect beyond its
  link.
* Whatever the node declines waits for the leader.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from raftkv.client.protocol import encode_request
from raftkv.gateway.clock import Clock
from raftkv.gateway.probe import REPLY_S
from raftkv.gateway.resume.conversation import Conversation
from raftkv.gateway.resume.leader_watch import Leader
from raftkv.gateway.resume.linker import Linker
from raftkv.gateway.resume.node_link import NodeLink
from raftkv.gateway.resume.session_pool import NO_SESSION
from raftkv.gateway.routing import ProbeAnswer, nodes_for_setup
from raftkv.resp import gateway_frames as frames
from raftkv.resp.gateway_frames import BATCH_HEAD, Frame, encode_frame
from raftkv.resp.setup_requests import is_setup

_LINKS_MAX: Final = 64
_FAILURES_MAX: Final = 4
# A client that has no setup pending at this age, under a leader that answers, is no longer new.
_NEW_S: Final = 2.0
# A failover that is over within this time is better waited out.
_PATIENCE_S: Final = 0.2
# A link waits this long for the client's next request.
_LINGER_S: Final = 0.1
_POLL_S: Final = 0.005


class PendingSetup(NamedTuple):
    """A client's first unanswered request, and what a node needs to answer it."""

    addresses: tuple[bytes, ...]
    state: bytes
    request: bytes


class NewClient(Protocol):
    """See `client.ResumedClient`."""

    def pending_setup(self, leader: Leader) -> PendingSetup | None: ...

    def setup_answered(self, leader: Leader, answer: list[Frame]) -> bytes: ...


def pending_in(
    conversation: Conversation, leader: Leader, addresses: tuple[bytes, ...]
) -> PendingSetup | None:
    """Return the next request, if a node other than the leader may answer it."""
    queue, batch = conversation.queue, conversation.batch
    if conversation.awaits_pushes or conversation.flags & frames.NOT_RESUMABLE:
        return None
    queue.set_limits(*leader.limits)
    if not (queue.requests or queue.fill()):
        return None
    if not all(map(is_setup, queue.requests[: batch.count if batch else 1])):
        return None
    return PendingSetup(addresses, conversation.saved_state(), encode_request(queue.requests[0]))


def take_answer(conversation: Conversation, answer: list[Frame]) -> bytes:
    """Complete the pending request in a conversation that has no link; return its reply."""
    conversation.link_lost(0)
    conversation.abandon()
    conversation.begin(NO_SESSION)
    return b"".join([conversation.receive(*frame) for frame in answer])


@dataclass(slots=True)
class _Newcomer:
    opened_s: float
    failures: int = 0
    task: asyncio.Task[None] | None = None

    def task_ended(self, _task: asyncio.Task[None]) -> None:
        self.task = None  # The traceback of a cancelled task refers to this object.


class OutageSetup:
    """The new clients of one gateway."""

    def __init__(
        self, linker: Linker, reports: Callable[[], list[ProbeAnswer]], clock: Clock
    ) -> None:
        """Use the nodes for which `reports` returns a recent answer."""
        self._linker = linker
        self._reports = reports
        self._clock = clock
        self._leader: Leader | None = None  # the latest; it sets the terms of admission
        self._clients: dict[NewClient, _Newcomer] = {}
        self._links = asyncio.Semaphore(_LINKS_MAX)
        self._outage_s: float | None = None

    def opened(self, client: NewClient) -> None:
        self._clients[client] = _Newcomer(self._clock.now_s())

    def forget(self, client: NewClient) -> None:
        if (newcomer := self._clients.pop(client, None)) and newcomer.task:
            newcomer.task.cancel()

    def leader_changed(self, leader: Leader) -> None:
        self._leader = leader
        self.stop()

    def stop(self) -> None:
        """Close the links, whose places the leader's node may need."""
        self._outage_s = None
        for newcomer in self._clients.values():
            if newcomer.task:
                newcomer.task.cancel()

    def look(self, now_s: float, *, is_leader_silent: bool) -> None:
        """Begin to serve the clients that wait in their setup; call it several times a second."""
        leader = self._leader
        self._outage_s = (self._outage_s or now_s) if is_leader_silent else None
        is_outage = self._outage_s is not None and now_s - self._outage_s >= _PATIENCE_S
        has_nodes = leader is not None and bool(self._nodes(leader))
        for client, one in tuple(self._clients.items()):
            # A leader may answer probes and still serve nobody, as when no disk syncs.
            is_due = is_outage or now_s - one.opened_s >= _NEW_S
            if not is_due or one.task:
                continue
            if (
                leader
                and has_nodes
                and one.failures < _FAILURES_MAX
                and client.pending_setup(leader)
            ):
                one.task = asyncio.create_task(self._serve(client, one, leader))
                one.task.add_done_callback(one.task_ended)
            elif not is_leader_silent:
                del self._clients[client]

    def _nodes(self, leader: Leader) -> list[ProbeAnswer]:
        return nodes_for_setup(self._reports(), leader.cluster_id)

    async def _serve(self, client: NewClient, newcomer: _Newcomer, leader: Leader) -> None:
        async with self._links:
            nodes, pending = self._nodes(leader), client.pending_setup(leader)
            if not nodes or pending is None:
                return
            node = nodes[newcomer.failures % len(nodes)]
            try:
                link = await self._linker.open_for_setup(node, pending.addresses)
                with contextlib.closing(_Exchange(link, self._clock)) as exchange:
                    await _converse(client, leader, exchange, self._clock)
            except _DeclinedError:
                newcomer.failures = _FAILURES_MAX
            except OSError:
                newcomer.failures += 1


async def _converse(client: NewClient, leader: Leader, exchange: _Exchange, clock: Clock) -> None:
    """Pass on requests and answers, for as long as the node has the client's present state."""
    pending = client.pending_setup(leader)
    if pending and pending.state:
        await exchange.ask(pending.state, frames.RESTORED)
    while pending:
        batch = encode_frame(frames.BATCH, 1, BATCH_HEAD.pack(0, 1, 0) + pending.request)
        answer = await exchange.ask(batch, frames.ANSWER)
        if client.pending_setup(leader) != pending:
            return
        state = client.setup_answered(leader, answer)
        end_s = clock.now_s() + _LINGER_S
        while not (pending := client.pending_setup(leader)) and clock.now_s() < end_s:
            await clock.sleep(_POLL_S)
        if pending and pending.state != state:
            return


class _DeclinedError(Exception):
    """The node leaves the request to the leader."""


class _Exchange:
    """Owns a link, and waits for its frames."""

    needs_this_link = False

    def __init__(self, link: NodeLink, clock: Clock) -> None:
        self._link = link
        self._clock = clock
        self._frames: asyncio.Queue[Frame | None] = asyncio.Queue()
        link.serve(self)

    async def ask(self, data: bytes, last_kind: int) -> list[Frame]:
        """Send frames, and return the node's, up to one of this kind."""
        self._link.send(data)
        answer = []
        async with self._clock.timeout(REPLY_S):
            while frame := await self._frames.get():
                if frame[0] not in (last_kind, frames.SETTINGS, frames.OPTIONS):
                    raise _DeclinedError
                answer.append(frame)
                if frame[0] == last_kind:
                    return answer
        raise ConnectionError("closed by the server")

    def close(self) -> None:
        self._link.abort()

    def frame_received(self, kind: int, count: int, body: bytes) -> None:
        self._frames.put_nowait((kind, count, body))

    def link_lost(self) -> None:
        self._frames.put_nowait(None)

    def write(self, data: bytes) -> None:
        """Never called: the link is no relay."""

    def advance(self) -> None:
        """Nothing waits for room: setup requests are small."""
